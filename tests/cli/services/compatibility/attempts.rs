//! Each version lists the attempts that the other has recorded.

use serde_json::{Value, json};

use super::fixture::{DIRECTIONS, Fixture, Version};
use super::jobs::new_key;
use crate::schedule::daily;

/// Returns the job as `jobs --json` lists it, after checking that both versions list the same.
#[track_caller]
fn listed(store: &Fixture, key: &str) -> Value {
    let [released, current] = [Version::Released, Version::Current].map(|version| {
        let line = store.expect(0, version, &format!("jobs --json {key}"));
        serde_json::from_str::<Value>(&line).unwrap()
    });
    // The current version may have more fields.
    for (field, value) in released.as_object().unwrap() {
        // In the release, a running retry hides that the job is due.
        let is_corrected = field == "next_due" && current["state"] == "running";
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
            assert_eq!(listed(store, key)["state"], "running", "{context}");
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
