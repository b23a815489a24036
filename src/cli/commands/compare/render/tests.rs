//! Tests of the report's content in all three formats.

use super::{html, markdown, sections, text};
use crate::cli::commands::compare::baseline::{Comparison, compare_reports};
use crate::cli::commands::compare::deployment::{Deployment, Server, Setting, Warning};
use crate::cli::commands::compare::fault_report::{Hold, Observed, Outcome, Timeline, Trial};
use crate::cli::commands::compare::report::{
    FlashSaleResults, GOLDEN, HotKeyResults, Report, Violations,
};
use crate::cli::commands::doctor::{Rating, Verdict};
use crate::cli::output::table::Width;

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

fn pages(report: &Report, comparisons: &[Comparison]) -> [String; 2] {
    let sections = sections(report, comparisons, &[], &[], 0.25);
    [markdown::page(&sections), html::page(report, &sections)]
}

fn summary(report: &Report) -> String {
    text::summary(&sections(report, &[], &[], &[], 0.25), Width::Columns(80))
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
    let parts = [
        "Summary",
        "No safety violation",
        "sqlite (CP)",
        "none in 1085",
        "no faults",
        "4151/s",
        "3397/s",
        "1.7 ms",
        "2.0 s",
    ];
    assert_in_order(&[summary(&golden())], &parts);
    assert_in_order(&pages(&golden(), &[]), &[&parts[..], &["Safety without faults"]].concat());
}

#[test]
fn the_summary_of_a_clean_run_states_the_risk_of_a_failover() {
    use crate::Failover::{IfSynchronous, Safe, Unsafe};
    let pages = |failover| {
        let mut capabilities = crate::open("memory:").unwrap().core().capabilities().clone();
        capabilities.failover = failover;
        let mut report = golden();
        report.services.truncate(1);
        report.services[0].capabilities = (&capabilities).into();
        pages(&report, &[])
    };
    let risk = "A failover can admit two holders on sqlite";
    assert_in_order(&pages(Unsafe), &["Summary", risk, ". A clean run", "sqlite (CP)"]);
    assert_in_order(&pages(IfSynchronous), &["Summary", risk, " unless", "sqlite (CP)"]);
    assert!(pages(Safe).iter().all(|page| !page.contains(risk)));
}

#[test]
fn a_clean_run_states_its_sample_size_and_the_limits_of_the_backend() {
    let report = golden();
    let parts = [
        "0 in 1085 grants",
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
    service.workloads.contended = None;
    service.workloads.crash = None;
    service.capabilities.fence = "none".to_owned();
    let pages = pages(&report, &[]);
    assert_in_order(&pages, &["not tested", "no fencing tokens"]);
    for absent in ["0 in ", "none in", "Contended:", "Hot key:", "Crash recovery", "baseline"] {
        assert!(pages.iter().all(|page| !page.contains(absent)), "{absent}");
    }
}

#[test]
fn a_violation_is_summarized_and_highlighted() {
    let mut report = golden();
    report.services[0].workloads.contended.as_mut().unwrap().faults.two_holders = 2;
    let pages = pages(&report, &[]);
    assert_in_order(&pages, &["SAFETY VIOLATION on sqlite", "2 in 1085 grants"]);
    let [markdown, html] = pages;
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
fn a_flash_sale_is_reported_and_checked_for_two_holders() {
    for (two_holders, summary) in [(0, "No safety violation"), (1, "SAFETY VIOLATION on sqlite")] {
        let mut report = golden();
        report.services[0].workloads.flash_sale = Some(FlashSaleResults {
            requests_per_second: 400,
            hold_ms: 5,
            timeout_ms: 1000,
            count: 400,
            per_second: 133.3,
            timeouts: 812,
            fairness: 0.8,
            shares: vec![300, 100],
            faults: Violations { two_holders, fences_out_of_order: 0 },
        });

        let checked = format!("{two_holders} in 1485 grants");
        let title = "Flash sale: 400 requests/s from 2 clients, 5 ms hold, 1.0 s timeout";
        assert_in_order(&pages(&report, &[]), &[summary, &checked, title, "133", "812", "0.80"]);
    }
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
    let mut report = with_hot_key(Violations::default());
    report.services[0].injected_faults = vec![tested("pause", |_| {})];
    let comparisons = compare_reports(&report, &report).unwrap();
    let sections = sections(&report, &comparisons, &[], &[], 0.25);
    let faults = sections.iter().find(|section| section.title == "Faults").unwrap();
    for section in &sections {
        let mut explained = vec!["store", "workload"];
        let notes = if section.title.starts_with("Fault: ") { faults } else { section };
        explained.extend(notes.notes.iter().flat_map(|(terms, _)| terms.split(", ")));
        for column in &section.columns {
            assert!(explained.contains(&column.trim_end_matches(" p50")), "{column}");
        }
        assert!(section.rows.iter().all(|row| row.len() == section.columns.len()));
        let explanations: Vec<_> = section.notes.iter().map(|(_, text)| text.as_str()).collect();
        let pages = pages(&report, &comparisons).map(|page| page.replace("&quot;", "\""));
        assert_in_order(&pages, &explanations);
    }
}

#[test]
fn the_summary_of_two_stores_fits_on_one_screen() {
    let mut report = with_hot_key(Violations::default());
    report.services.extend(with_hot_key(Violations::default()).services);
    report.services[0].name = "postgres".to_owned();
    for service in &mut report.services {
        let reason = "the backend favours mutual exclusion (CP), and no check found a risk to it";
        service.verdict = Some(Verdict::plain(Rating::Correctness, reason));
        service.injected_faults = vec![tested("pause", |_| {}), tested("partition", |_| {})];
    }
    let text = summary(&report);
    assert!(text.lines().count() <= 22, "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
}

#[test]
fn the_contended_cost_appears_only_against_a_baseline() {
    let report = golden();
    assert!(pages(&report, &[]).iter().all(|page| !page.contains("4.66")));
    let comparisons = compare_reports(&report, &report).unwrap();
    assert_in_order(&pages(&report, &comparisons), &["4.66", "overhead"]);
}

#[test]
fn a_less_safe_service_is_not_reported_as_free_of_regressions() {
    let report = golden();
    let comparisons = compare_reports(&report, &report).unwrap();
    let sections = sections(&report, &comparisons, &["sqlite: worse".to_owned()], &[], 0.25);
    let text = text::summary(&sections, Width::Unlimited);
    assert!(text.contains("LESS SAFE than the baseline: sqlite: worse."), "{text}");
    assert!(!text.contains("No regression"), "{text}");
}

fn tested(fault: &str, change: impl FnOnce(&mut Observed)) -> Trial {
    let mut observed =
        Observed { ttl_ms: 3000, longest_gap_ms: 3100, recovery_ms: Some(7), ..<_>::default() };
    change(&mut observed);
    Trial {
        fault: fault.to_owned(),
        custom: false,
        not_applicable: false,
        outcome: Outcome::Tested(Box::new(observed)),
    }
}

fn not_tested(fault: &str, reason: &str) -> Trial {
    Trial { outcome: Outcome::NotTested { reason: reason.to_owned() }, ..tested(fault, |_| {}) }
}

fn with_faults(trials: Vec<Trial>) -> Report {
    let mut report = golden();
    report.services[0].injected_faults = trials;
    report
}

/// Returns the Markdown rows of the store: those of the summary and its speed, then one for each fault.
fn rows(trials: Vec<Trial>) -> Vec<String> {
    let [markdown, _] = pages(&with_faults(trials), &[]);
    markdown.lines().filter_map(|line| Some(line.strip_prefix("| sqlite ")?.to_owned())).collect()
}

#[test]
fn the_summary_names_the_fault_behind_each_result() {
    let rows = rows(vec![
        tested("pause", |seen| (seen.stale_writes, seen.stale_writes_rejected) = (2, 2)),
        tested("failover", |seen| {
            seen.two_holders_ms = 1200;
            seen.stale_writes = 3;
            seen.longest_gap_ms = 5000;
            seen.notified_first = Some(false);
            seen.errors.insert("lost".to_owned(), 4);
        }),
        not_tested("reset", "no connections"),
    ]);
    let expected = [
        "(CP) | **1.2 s in failover (declared)** | **3 of 5 accepted in failover** \
         | **1 of 3 not tested** | 5.0 s in failover |",
        "(CP) | 4151/s | 3397/s | 1.7 ms | 2.0 s |",
        "| 3.0 s | none | 2 of 2 rejected | - | 3.1 s | 0 | 7 ms |",
        "| 3.0 s | **1.2 s (declared)** | **3 of 3 accepted** | **no** | 5.0 s | 4 | 7 ms |",
        "| - | **not tested** | - | - | - | - | - |",
    ];
    assert_eq!(rows[..5], expected);
}

#[test]
fn the_main_chart_is_not_folded() {
    let [.., html] = pages(&golden(), &[]);
    let (unfolded, folded) = html.split_once("<details>").unwrap();
    assert!(unfolded.contains("Cycles per second") && !folded.contains("Uncontended:"), "{html}");
}

#[test]
fn a_fault_that_cannot_happen_is_not_a_gap() {
    let host = Trial { not_applicable: true, ..not_tested("host", "one host") };
    let rows = rows(vec![tested("pause", |_| {}), host]).join("\n");
    assert!(rows.contains("| 1 tested |") && rows.contains("| does not apply |"), "{rows}");
    assert!(!rows.contains("not tested"), "{rows}");
}

#[test]
fn faults_that_were_not_tested_are_not_reported_as_survived() {
    let trials = vec![not_tested("reset", "no connections")];
    assert_eq!(rows(trials.clone())[0], "(CP) | not tested | **1 of 1 not tested** |");
    let text = summary(&with_faults(trials.clone()));
    assert!(text.contains("Not tested on sqlite: reset (no connections)."), "{text}");
    let pages = pages(&with_faults(trials), &[]);
    assert_in_order(&pages, &["Fault: reset", "not tested: no connections"]);
    assert!(pages.iter().all(|page| !page.contains("<svg") && !page.contains("none in")));
}

#[test]
fn a_command_counts_as_survived_only_if_it_was_noticed_within_the_ttl() {
    for (gap, grace_period, expected) in [
        (1500, None, "not shown | none | **1 of 1 had no visible effect**"),
        (2900, None, "none in 1 fault | none | 1 tested"),
        (3100, None, "not shown | none | **1 of 1 inconclusive**"),
        (2100, Some(2000), "none in 1 fault | none | 1 tested"),
        (4900, Some(2000), "none in 1 fault | none | 1 tested"),
        (5100, Some(2000), "not shown | none | **1 of 1 inconclusive**"),
    ] {
        let trial = tested("failover", |observed| {
            observed.longest_gap_ms = gap;
            observed.grace_period_ms = grace_period;
        });
        let summary = &rows(vec![Trial { custom: true, ..trial }])[0];
        assert!(summary.contains(expected), "{summary}");
    }
}

#[test]
fn a_violation_or_missing_recovery_under_a_fault_is_summarized() {
    let trials = vec![
        tested("kill", |seen| (seen.two_holders_ms, seen.violation) = (5, true)),
        tested("stop", |seen| (seen.recovery_ms, seen.caveat) = (None, Some("exit 3".into()))),
    ];
    let row = &rows(trials.clone())[0];
    assert!(row.contains("**VIOLATION: 5 ms in kill**"), "{row}");
    assert!(row.contains("**no recovery from stop**"), "{row}");
    let parts = ["SAFETY VIOLATION on sqlite", "VIOLATION", "may not have happened: exit 3"];
    let report = with_faults(trials);
    assert_in_order(&pages(&report, &[]), &parts);
    assert_in_order(
        &[summary(&report)],
        &["SAFETY VIOLATION", "stop may not have happened: exit 3"],
    );
}

#[test]
fn a_timeline_draws_an_overlap_on_both_holders() {
    let hold = |holder, from_ms, until_ms| Hold { holder, from_ms, until_ms, ..Hold::default() };
    let stale = Hold { notified_ms: Some(30), stale_write_ms: Some(25), ..hold(0, 0, 30) };
    let holds = vec![stale, hold(1, 20, 40), hold(0, 40, 50)];
    let timeline = Timeline { duration_ms: 50, holders: 2, holds, ..Timeline::default() };
    let [.., html] = pages(&with_faults(vec![tested("pause", |s| s.timeline = timeline)]), &[]);
    assert_eq!(html.matches("ms: two holders").count(), 2, "{html}");
    assert_in_order(&[html], &["20 to 30 ms: two holders", "30 ms: loss", "25 ms: last stale"]);
}

/// A deployment of three servers, two of which are identical. `text` is in every field.
fn deployment(text: &str) -> Deployment {
    let server = |name: &str, version: &str| Server {
        name: name.to_owned(),
        role: Some(text.to_owned()),
        version: Some(format!("{version} {text}")),
        settings: vec![Setting { check: "disk".to_owned(), text: text.to_owned() }],
    };
    let servers = vec![server("server 1", "7"), server("server 2", "8"), server("server 3", "7")];
    let warning =
        Warning { check: "disk".into(), servers: vec!["server 2".into()], text: text.into() };
    Deployment { servers, warnings: vec![warning], ..Deployment::default() }
}

#[test]
fn identical_servers_are_grouped() {
    let mut report = golden();
    report.services[0].deployment = Some(deployment("x"));
    let parts = ["servers 1, 3: x; version 7 x; x", "server 2: x;", "warning for server 2: x"];
    assert_in_order(&pages(&report, &[]), &parts);
}

#[test]
fn names_and_the_texts_of_servers_are_escaped() {
    let hostile = "\u{1b}\u{202e}\n<b>\"a|b\" \\<i> [x](y) **z `";
    let trials = vec![
        tested(hostile, |seen| {
            seen.two_holders_ms = 1;
            seen.caveat = Some(hostile.to_owned());
            seen.errors.insert(hostile.to_owned(), 1);
        }),
        not_tested("reset", &format!("`|<b>` {hostile}`")),
    ];
    let mut report = with_faults(trials);
    report.services[0].name = hostile.to_owned();
    report.services[0].deployment = Some(deployment("\u{1b}\n<b> [x](y) **z"));
    let pages = pages(&report, &[]);
    for page in pages.iter().chain([&summary(&report)]) {
        assert!(!page.contains(['\u{1b}', '\u{202e}']) && !page.contains("\n<b>"), "{page}");
    }
    let [markdown, html] = pages;
    assert!(markdown.contains(r#"\<b\>"a\|b" \\\<i\> \[x\](y) \*\*z \`"#), "{markdown}");
    for markup in ["<b>", "<i>", "[x]", "**z", "a|b"] {
        assert!(!markdown.contains(markup), "{markup}: {markdown}");
    }
    assert!(!html.contains("<b>") && !html.contains("<i>") && !html.contains("\"a|b"), "{html}");
    let (_, svg) = html.split_once("<svg").unwrap();
    assert!(svg.split_once("</figure>").unwrap().0.contains("&lt;b&gt;&quot;a|b"), "{svg}");
}
