//! Tests that start real servers.

mod backends;
mod baseline;
mod closing;
mod compatibility;
mod deploy;
mod doctor;
mod failover;
mod faults;
mod full_store;
mod hosts;
#[cfg(feature = "k8s")]
mod kubernetes;
mod lost_records;
mod migration;
mod outages;
mod read_only;
mod remote;
mod round_trips;
mod schema;
mod verdicts;
mod warnings;

use crate::sandbox::{Job, Output, Sandbox, wait_until};

/// Runs the CLI in a sandbox, with `LOCKKIT_URL` set to `url`.
struct Cli<'a> {
    sandbox: Sandbox,
    url: &'a str,
}

impl<'a> Cli<'a> {
    fn new(url: &'a str) -> Self {
        Self { sandbox: Sandbox::new(), url }
    }

    fn start(&self, args: &[&str]) -> Job {
        self.sandbox.start(self.sandbox.lockkit(args).env("LOCKKIT_URL", self.url))
    }

    #[track_caller]
    fn expect(&self, code: i32, args: &[&str]) -> Output {
        let output = self.start(args).wait();
        let context = || format!("{args:?} on {}: {}{}", self.url, output.stdout, output.stderr);
        assert_eq!(output.code, Some(code), "{}", context());
        output
    }

    /// Returns the JSON report of `doctor`, whatever its exit code.
    fn doctor(&self) -> serde_json::Value {
        serde_json::from_str(&self.start(&["doctor", "--json"]).wait().stdout).unwrap()
    }

    /// Starts a process that holds `key`. Also returns its fencing token, or 0 if it has none.
    fn hold(&self, key: &str) -> (Job, u64) {
        self.hold_with_ttl(key, "30s")
    }

    fn hold_with_ttl(&self, key: &str, ttl: &str) -> (Job, u64) {
        self.hold_with(&["--ttl", ttl, key])
    }

    /// `args` are the flags and the key.
    fn hold_with(&self, args: &[&str]) -> (Job, u64) {
        let script = "echo ${LOCKKIT_FENCE:-0} > new; mv new held; exec sleep 600";
        let job = self.start(&[&["run"], args, &["--", "sh", "-c", script]].concat());
        wait_until("the key is held", || self.sandbox.exists("held"));
        let fence = self.sandbox.read_number("held");
        std::fs::remove_file(self.sandbox.path("held")).unwrap();
        (job, fence)
    }
}
