//! Each version lists the attempts and retries that the other has recorded.

use serde_json::{Value, json};

use super::fixture::{DIRECTIONS, Fixture, Version, released_format};
use super::jobs::new_key;
use crate::sandbox::Sandbox;
use crate::schedule::daily;

fn has_retry_watermark(version: Version) -> bool {
    matches!(version, Version::Current) || released_format() >= 5
}

/// Returns the job as `jobs --json` lists it, after checking that both versions list the same.
#[track_caller]
fn listed(store: &Fixture, key: &str) -> Value {
    let [released, current] = [Version::Released, Version::Current].map(|version| {
        let line = store.expect(0, version, &format!("jobs --json {key}"));
        serde_json::from_str::<Value>(&line).unwrap()
    });
    // The current version may have more fields.
    for (field, value) in released.as_object().unwrap() {
        // Without the watermark, a running retry hides that the job is due.
        let is_corrected = !has_retry_watermark(Version::Released)
            && field == "next_due"
            && current["state"] == "running";
        assert!(
            &current[field] == value || is_corrected,
            "`{field}` differs: {released} and {current}"
        );
    }
    current
}

/// Checks both directions, with a period and with a schedule.
pub(super) fn check(url: &str) {
    let store = &Fixture::new(Some(url));
    let (schedule, _) = daily(0);
    let timetables = [
        (&["--once-per", "1d"][..], "period_ms"),
        (&["--schedule", &schedule, "--tz", "UTC"], "schedule"),
    ];
    for (first, second) in DIRECTIONS {
        for (flags, field) in timetables {
            let key = &new_key();
            let args = [flags, &[key]].concat();
            let context = format!("{first:?} first with {flags:?} on {url}");

            store.run_args(first, &[&["run"], &args[..], &["--", "sh", "-c", "exit 3"]].concat());
            let job = listed(store, key);
            assert_eq!(job["state"], "failed", "{context}");
            assert_eq!(job["last_attempt"]["exit_code"], 3, "{context}");
            assert!(!job[field].is_null() && job["next_due"].is_string(), "{job}, {context}");

            let mut retry = store.request_args(second, &args);
            retry.wait_until_held();
            let running = listed(store, key);
            assert_eq!(running["state"], "running", "{context}");
            // Only the watermark distinguishes a retry from a first attempt, which advances `next_due`.
            let is_still_due = running["next_due"] == job["next_due"];
            assert_eq!(is_still_due, has_retry_watermark(second), "{job}, {running}, {context}");
            retry.release();
            let job = listed(store, key);
            assert_eq!(
                (&job["state"], &job["overdue"]),
                (&json!("ok"), &json!(false)),
                "{context}"
            );
        }
    }
}

#[test]
#[ignore = "full tier: compatibility"]
fn forget_removes_the_retry_watermark() {
    if !has_retry_watermark(Version::Released) {
        return;
    }
    let database = Sandbox::new();
    let store = Fixture::new(Some(&database.url()));
    let count =
        "SELECT count(*) FROM lockkit_claims_watermarks WHERE CAST(name AS TEXT) LIKE '%(retry)'";
    for (first, second) in DIRECTIONS {
        let key = new_key();
        for retries in [0, 1] {
            store.expect(1, first, &format!("run --once-per 1d {key} -- false"));
            assert_eq!(database.query(count), retries, "{first:?}");
        }
        store.expect(0, second, &format!("forget {key}"));
        assert_eq!(database.query(count), 0, "{second:?} left the watermark behind");
    }
}
