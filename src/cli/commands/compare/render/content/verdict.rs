//! The opening table: what each service can be relied on for.

use super::{or_dash, table};
use crate::cli::commands::compare::render::{Section, Text};
use crate::cli::commands::compare::report::Report;
use crate::cli::commands::doctor::Rating;

pub(super) fn section(report: &Report) -> Option<Section> {
    let notes = [
        (
            "verdict",
            "\"correctness\" means that neither a check nor a fault found a way to two holders. \
             With \"efficiency only\", a fault can admit two, so the lock can only avoid duplicate \
             work. \"unknown\" means that a check could not be made",
        ),
        ("reason", "the main cause and its remedy, followed by any other obstacles"),
        ("speed", "uncontended cycles per second"),
    ];
    let section = table("Verdict", &notes.map(|(name, _)| name), &notes, report, |service| {
        let verdict = service.verdict.as_ref()?;
        let rating = verdict.rating.to_string();
        let rating = match verdict.rating {
            Rating::Correctness => rating.into(),
            Rating::Unsafe => Text::alert(rating),
            Rating::EfficiencyOnly | Rating::Unknown => Text::caution(rating),
        };
        let cycles = service.workloads.uncontended.as_ref();
        let speed = or_dash(cycles.map(|cycles| format!("{:.0}/s", cycles.per_second)));
        Some(vec![rating, verdict.explanation().into(), speed])
    })?;
    Some(Section { prose: true, is_headline: true, ..section })
}
