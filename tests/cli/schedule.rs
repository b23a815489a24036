//! `lockkit run --schedule`, and its state in `lockkit inspect`.

use serde_json::Value;

use crate::sandbox::Sandbox;

/// The schedule of a daily job whose latest occurrence was `minutes` ago, and that time.
pub(crate) fn daily(minutes: u64) -> (String, String) {
    let time = std::time::SystemTime::now() - std::time::Duration::from_secs(minutes * 60);
    let time = humantime::format_rfc3339_seconds(time).to_string();
    (format!("{} {} * * *", &time[14..16], &time[11..13]), format!("{}:00Z", &time[..16]))
}

#[test]
fn an_occurrence_is_overdue_until_it_succeeds() {
    let sandbox = Sandbox::new();
    let (schedule, at) = daily(2);
    let flags = ["--schedule", &schedule, "--tz", "UTC"];
    let overdue = || {
        let args = [&["inspect", "--json", "key"], &flags[..]].concat();
        let output = sandbox.start(sandbox.lockkit(&args).env("LOCKKIT_URL", sandbox.url())).wait();
        let report: Value = serde_json::from_str(&output.stdout).unwrap();
        assert_eq!(report["scheduled_at"], at.as_str());
        report["overdue"].as_bool().unwrap()
    };
    assert_eq!(sandbox.run(&flags, "exit 3").wait().code, Some(3));
    assert_eq!(sandbox.run(&[], "true").wait().code, Some(0), "a manual run");
    let late = sandbox.run(&[&flags[..], &["--max-delay", "1m"]].concat(), "exit 3").wait();
    assert!(late.code == Some(0) && late.stderr.contains("skipped: too late"), "{late:?}");
    let late = sandbox.run(&[&flags[..], &["--max-delay", "1m"]].concat(), "exit 3").wait();
    assert_eq!((late.code, late.stderr.as_str()), (Some(0), ""), "it was reported before");
    assert!(overdue());
    assert_eq!(sandbox.run(&flags, "echo $LOCKKIT_SCHEDULED_AT").wait().stdout.trim(), at);
    assert!(!overdue());
    let again = sandbox.run(&flags, "exit 3").wait();
    assert_eq!((again.code, again.stderr.as_str()), (Some(0), ""));
}

#[test]
fn a_new_schedule_says_why_it_does_not_run() {
    let sandbox = Sandbox::new();
    let (schedule, at) = daily(60);
    let output = sandbox.run(&["--schedule", &schedule, "--tz", "UTC"], "exit 3").wait();
    assert_eq!(output.code, Some(0));
    assert!(
        output.stderr.contains("skipped: first seen") && output.stderr.contains(&at),
        "{output:?}"
    );
    let again = sandbox.run(&["--schedule", &schedule, "--tz", "UTC"], "exit 3").wait();
    assert_eq!((again.code, again.stderr.as_str()), (Some(0), ""), "it was reported before");
    let output = sandbox.run(&["--schedule", "0 0 30 2 *", "--tz", "UTC"], "true").wait();
    assert!(output.code == Some(64) && output.stderr.contains("never fires"), "{output:?}");
}

#[test]
fn an_inner_lock_keeps_the_occurrence() {
    let sandbox = Sandbox::new();
    let (schedule, at) = daily(2);
    let lockkit = env!("CARGO_BIN_EXE_lockkit");
    let url = sandbox.url();
    let script = format!("'{lockkit}' run --url '{url}' inner -- printenv LOCKKIT_SCHEDULED_AT");
    let output = sandbox.run(&["--schedule", &schedule, "--tz", "UTC"], &script).wait();
    assert_eq!(output.stdout.trim(), at, "{output:?}");
}

#[test]
fn missed_occurrences_are_reported_by_the_next_run() {
    let sandbox = Sandbox::new();
    let (schedule, _) = daily(60);
    let flags = ["--schedule", &schedule, "--tz", "UTC"];
    assert_eq!(sandbox.run(&flags, "exit 3").wait().code, Some(0));
    let three_days_earlier = "UPDATE lockkit_claims_watermarks SET value = value - 3 * 86400000 \
                              WHERE value > 1e12";
    sandbox.create("locks.db", three_days_earlier.to_owned());
    for warnings in [1, 0] {
        let output = sandbox.run(&flags, "exit 3").wait();
        assert_eq!((output.code, output.warnings_with("has missed 2 ")), (Some(3), warnings));
    }
}
