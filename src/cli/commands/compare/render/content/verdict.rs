//! The opening table: what each store can be relied on for.

use super::table;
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
        ("reason", "the most important cause"),
    ];
    let mut section = table("Verdict", &notes.map(|(name, _)| name), &notes, report, |service| {
        let verdict = service.verdict.as_ref()?;
        let rating = verdict.rating.to_string();
        let rating = match verdict.rating {
            Rating::Correctness => rating.into(),
            Rating::Unsafe => Text::alert(rating),
            Rating::EfficiencyOnly | Rating::Unknown => Text::caution(rating),
        };
        Some(vec![rating, verdict.sentence().into()])
    })?;

    for service in &report.services {
        if let Some(verdict) = &service.verdict
            && verdict.explanation() != verdict.sentence()
        {
            section.notes.push((service.name.clone(), verdict.explanation()));
        }
    }
    Some(Section { prose: true, is_headline: true, ..section })
}
