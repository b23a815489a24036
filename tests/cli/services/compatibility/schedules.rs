//! Each version reads, updates and deletes the schedule records of the other.

use serde_json::Value;

use super::fixture::{DIRECTIONS, Fixture, Version};
use super::jobs::{last_success, new_key};
use crate::schedule::daily;

/// A new daily job.
struct Job<'a> {
    store: &'a Fixture,
    key: String,
    schedule: String,
    /// The latest occurrence.
    due: String,
}

impl<'a> Job<'a> {
    fn due_minutes_ago(store: &'a Fixture, minutes: u64) -> Self {
        let (schedule, due) = daily(minutes);
        Self { store, key: new_key(), schedule, due }
    }

    fn args(&self) -> [&str; 5] {
        ["--schedule", &self.schedule, "--tz", "UTC", &self.key]
    }

    /// Returns the exit code. The command exits with 3.
    fn attempt(&self, version: Version) -> Option<i32> {
        let args =
            [&["run", "--wait", "0"][..], &self.args(), &["--", "sh", "-c", "exit 3"]].concat();
        self.store.run_args(version, &args).code
    }

    fn state(&self) -> Value {
        let output = self.store.run_args(Version::Current, &["jobs", "--json", &self.key]);
        serde_json::from_str::<Value>(&output.stdout).unwrap_or_default()["state"].take()
    }

    #[track_caller]
    fn is_overdue(&self, version: Version) -> bool {
        let args = [&["inspect", "--json"], &self.args()[..]].concat();
        let output = self.store.run_args(version, &args);
        let report: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
        assert!(report["overdue"].is_boolean(), "{version:?}: {output:?}");
        report["overdue"] == true
    }
}

/// Checks both directions.
pub(super) fn check(url: &str) {
    let store = &Fixture::new(Some(url));
    for (first, second) in DIRECTIONS {
        let context = format!("{first:?} first on {url}");

        // Only the record of the schedule's first use settles this occurrence.
        let job = Job::due_minutes_ago(store, 60);
        assert!(job.is_overdue(second), "{context}");
        assert_eq!(job.attempt(first), Some(0), "{context}");
        assert!(!job.is_overdue(second), "{context}");
        store.expect(0, second, &format!("forget {}", job.key));
        store.expect(1, first, &format!("forget {}", job.key));

        let job = Job::due_minutes_ago(store, 0);
        let mut run = store.request_args(first, &job.args());
        run.wait_until_held();
        // Without the record that the occurrence has started, the key would count as busy.
        assert_eq!(job.attempt(second), Some(0), "{context}");
        run.release();
        assert_eq!(job.attempt(second), Some(0), "a repeated run, {context}");
        let due = humantime::parse_rfc3339(&job.due).unwrap();
        assert_eq!(last_success(store, second, &job.key), due, "{context}");

        let job = Job::due_minutes_ago(store, 0);
        assert_eq!(job.attempt(first), Some(3), "{context}");
        assert_eq!(job.attempt(second), Some(3), "a failed run was not retried, {context}");
        assert_eq!(job.state(), "failed", "{context}");
        store.run_args(Version::Released, &[&["run"], &job.args()[..], &["--", "true"]].concat());
        assert_eq!(job.state(), "ok", "the release's retry has succeeded, {context}");
    }
}
