//! Tests of the report's content in all three formats.

use super::{html, markdown, sections, text};
use crate::cli::commands::compare::baseline::{Comparison, compare_reports};
use crate::cli::commands::compare::report::{GOLDEN, HotKeyResults, Report, Violations};

fn golden() -> Report {
    serde_json::from_str(GOLDEN).unwrap()
}

/// The golden report, extended with the results of a lock that starves some clients.
fn with_hot_key(faults: Violations) -> Report {
    let mut report = golden();
    report.services[0].workloads.hot_key = Some(HotKeyResults {
        hold_ms: 5,
        timeout_ms: 1500,
        count: 500,
        per_second: 167.0,
        longest_wait_us: 1_400_000,
        timeouts: 12,
        fairness: 0.63,
        faults,
    });
    report
}

fn pages(report: &Report, comparisons: &[Comparison]) -> [String; 3] {
    let sections = sections(report, comparisons, 0.25);
    [text::page(&sections), markdown::page(&sections), html::page(report, &sections)]
}

/// Asserts that every page contains `parts` in this order, ignoring line wrapping.
#[track_caller]
fn assert_in_order(pages: &[String], parts: &[&str]) {
    for page in pages {
        let unwrapped = page.split_whitespace().collect::<Vec<_>>().join(" ");
        parts.iter().fold(unwrapped.as_str(), |rest, part| {
            rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is missing from:\n{page}")).1
        });
    }
}

#[test]
fn the_summary_comes_first() {
    let parts = ["Summary", "No safety violation", "4151/s", "3397/s", "1.7 ms", "2.0 s", "Safety"];
    assert_in_order(&pages(&golden(), &[]), &parts);
}

#[test]
fn a_clean_run_states_its_sample_size_and_the_limits_of_the_backend() {
    let report = golden();
    let parts = [
        "0 in 1085 grants, no server faults injected",
        "0 in 2334 grants",
        "When two holders are possible",
        &report.services[0].capabilities.two_holders,
    ];
    assert_in_order(&pages(&report, &[]), &parts);
}

#[test]
fn a_check_that_did_not_run_is_not_reported_as_passed() {
    let mut report = golden();
    let service = &mut report.services[0];
    (service.workloads.contended, service.workloads.crash) = (None, None);
    service.capabilities.fence = "none".to_owned();
    let pages = pages(&report, &[]);
    assert_in_order(&pages, &["not tested", "no fencing tokens"]);
    for absent in ["0 in ", "Contended:", "Hot key:", "Crash recovery", "baseline"] {
        assert!(pages.iter().all(|page| !page.contains(absent)), "{absent}");
    }
}

#[test]
fn a_violation_is_summarized_and_highlighted() {
    let mut report = golden();
    report.services[0].workloads.contended.as_mut().unwrap().faults.two_holders = 2;
    let pages = pages(&report, &[]);
    assert_in_order(&pages, &["SAFETY VIOLATION on sqlite", "2 in 1085 grants"]);
    let [_, markdown, html] = pages;
    assert!(markdown.contains("| **2 in 1085 grants"), "{markdown}");
    assert!(html.contains(r#"<td class="alert">2 in 1085 grants"#), "{html}");
}

#[test]
fn starvation_is_reported_but_is_not_a_violation() {
    let title = "Hot key: 2 clients, 5 ms hold, 1.5 s timeout";
    let parts = ["No safety violation", "0 in 1585 grants", title, "167", "1.4 s", "12", "0.63"];
    assert_in_order(&pages(&with_hot_key(Violations::default()), &[]), &parts);
}

#[test]
fn two_holders_of_the_hot_key_are_a_violation() {
    let report = with_hot_key(Violations { two_holders: 1, fences_out_of_order: 0 });
    assert_in_order(&pages(&report, &[]), &["SAFETY VIOLATION on sqlite", "1 in 1585 grants"]);
}

#[test]
fn the_summary_includes_the_baseline_result() {
    for (factor, result) in [(1.0, "No regression"), (10.0, "SLOWER than the baseline: sqlite")] {
        let mut report = golden();
        report.services[0].workloads.uncontended.as_mut().unwrap().cost.ratio *= factor;
        let comparisons = compare_reports(&golden(), &report).unwrap();
        assert_in_order(&pages(&report, &comparisons), &[result, "Against the baseline"]);
    }
}

#[test]
fn every_column_is_explained() {
    let report = with_hot_key(Violations::default());
    let comparisons = compare_reports(&report, &report).unwrap();
    for section in sections(&report, &comparisons, 0.25) {
        let mut explained = vec!["service", "workload"];
        explained.extend(section.notes.iter().flat_map(|(terms, _)| terms.split(", ")));
        for column in &section.columns {
            assert!(explained.contains(&column.trim_end_matches(" p50")), "{column}");
        }
        assert!(section.rows.iter().all(|row| row.len() == section.columns.len()));
        let explanations: Vec<_> = section.notes.iter().map(|(_, text)| text.as_str()).collect();
        assert_in_order(&pages(&report, &comparisons), &explanations);
    }
}

#[test]
fn the_longest_capability_values_fit_in_120_columns() {
    let mut report = golden();
    let service = &mut report.services[0];
    service.name = "postgres?strategy=for-update".to_owned();
    service.capabilities.lease = "connection".to_owned();
    service.capabilities.fence = "unless a clock steps back".to_owned();
    service.capabilities.failover = Some("safe if synchronous".to_owned());
    let [text, ..] = pages(&report, &[]);
    let (_, tables) = text.split_once("Capabilities: guarantees").unwrap();
    assert!(tables.lines().all(|line| line.chars().count() <= 120), "{tables}");
}

#[test]
fn service_names_are_escaped() {
    let mut report = golden();
    report.services[0].name = "<b>a|b".to_owned();
    let [_, markdown, html] = pages(&report, &[]);
    assert!(markdown.contains(r"a\|b |"), "{markdown}");
    assert!(html.contains("&lt;b&gt;") && !html.contains("<b>"), "{html}");
}
