//! The differences from the baseline.

use super::owned;
use crate::cli::commands::compare::baseline::{Comparison, NOTABLE_SLOWDOWN};
use crate::cli::commands::compare::render::{Section, Text};

/// The sentences for the summary. There are none without a baseline.
pub(super) fn verdicts(
    comparisons: &[Comparison],
    less_safe: &[String],
    failures: &[String],
    limit: f64,
) -> Vec<Text> {
    let less_safe =
        less_safe.iter().map(|change| format!("LESS SAFE than the baseline: {change}."));
    let mut verdicts: Vec<_> = less_safe.map(Text::alert).collect();
    let slower = comparisons.iter().filter(|comparison| comparison.exceeds(limit));
    let slower: Vec<_> = slower.map(ToString::to_string).collect();
    if !slower.is_empty() {
        verdicts.push(Text::alert(format!("SLOWER than the baseline: {}.", slower.join("; "))));
    }
    let slowdowns = comparisons.iter().filter_map(|each| each.slower_than(NOTABLE_SLOWDOWN));
    verdicts
        .extend(slowdowns.map(|slowdown| Text::caution(format!("{slowdown} than the baseline."))));
    verdicts.extend(failures.iter().map(|failure| Text::alert(format!("FAILED: {failure}."))));
    if verdicts.is_empty() && !comparisons.is_empty() {
        verdicts.push("No regression against the baseline.".into());
    }
    let moves: Vec<_> = comparisons.iter().filter_map(Comparison::describe_move).collect();
    if !moves.is_empty() {
        let moves = moves.join("; ");
        verdicts.push(format!("On another backend than in the baseline: {moves}.").into());
    }
    verdicts
}

pub(super) fn costs(comparisons: &[Comparison], limit: f64) -> Option<Section> {
    let comparisons: Vec<_> = comparisons.iter().filter(|each| each.has_same_backend).collect();
    let rows = comparisons.iter().map(|comparison| {
        let alert = comparison.exceeds(limit);
        vec![
            comparison.service.as_str().into(),
            comparison.workload.into(),
            format!("{:.2}", comparison.before.ratio).into(),
            format!("{:.2}", comparison.now.ratio).into(),
            format!("{:+.0} %", comparison.change() * 100.0).into(),
            format!("± {:.0} %", comparison.noise() * 100.0).into(),
            Text::alert_if(alert, if alert { "SLOWER" } else { "ok" }),
        ]
    });
    (!comparisons.is_empty()).then(|| Section {
        title: format!("Against the baseline: limit {:+.0} %", limit * 100.0),
        columns: vec!["store", "workload", "old cost", "new cost", "change", "noise", "result"],
        rows: rows.collect(),
        notes: owned(&[
            ("old cost, new cost", "the duration of a cycle divided by that of the store's raw lock and unlock commands. \
                 A contended cycle includes waking the next holder, but the raw commands run \
                 without contention: that cost only compares two runs, and is not lockkit's overhead"),
            ("change, noise", "the relative change in cost, and its uncertainty"),
            ("result", "whether the change exceeds the limit after allowing for noise"),
        ]),
        ..Section::default()
    })
}
