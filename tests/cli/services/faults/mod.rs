//! `compare --faults` and `--fault`.

mod built_in;
mod commands;
mod interrupts;
mod not_tested;
mod violations;

use std::time::Duration;

use conformance_tests::servers::Redis;
use rustix::process::Pid;
use serde_json::Value;

use crate::sandbox::{Job, Output, Sandbox, is_running};

/// The TTL of the trials. A holder keeps its lock through a stall of two thirds of this.
const TTL: &str = "2s";

/// Limits a whole run. Only a failing test reaches it.
const TIMEOUT: Duration = Duration::from_secs(180);

const PASSWORD: &str = "s3cret-password";

const REPORTS: [&str; 6] = ["--json", "r.json", "--markdown", "r.md", "--html", "r.html"];

/// Starts `compare` with the shortest speed measurement, and with every kind of report.
fn start(sandbox: &Sandbox, ttl: &str, args: &[&str]) -> Job {
    let quick = ["compare", "--workload", "handover", "--duration", "100ms", "--fault-ttl", ttl];
    sandbox.start(&mut sandbox.lockkit(&[&quick, &REPORTS[..], args].concat()))
}

/// The results of a `compare` that has exited and has left no process behind.
struct Run {
    output: Output,
    report: Value,
    /// Both output streams and all reports.
    texts: Vec<String>,
}

impl Run {
    #[track_caller]
    fn expect(code: i32, ttl: &str, args: &[&str]) -> Self {
        let sandbox = Sandbox::new();
        Self::finish(code, &sandbox, start(&sandbox, ttl, args))
    }

    #[track_caller]
    fn finish(code: i32, sandbox: &Sandbox, job: Job) -> Self {
        let output = job.wait_up_to(TIMEOUT);
        let stdout = &output.stdout;
        let stderr = &output.stderr;
        assert_eq!(output.shell_status(), code, "unexpected exit status: {stdout}{stderr}");
        assert_eq!(processes_in(sandbox), [], "processes were left behind: {stderr}");
        let report = serde_json::from_str(&sandbox.read("r.json")).unwrap();
        let files = ["r.json", "r.md", "r.html"].map(|name| sandbox.read(name));
        let texts = [stdout.clone(), stderr.clone()].into_iter().chain(files).collect();
        Self { output, report, texts }
    }

    /// Returns the trial of `fault` on the service with index `service`.
    #[track_caller]
    fn trial(&self, service: usize, fault: &str) -> &Value {
        let trials = self.report["services"][service]["injected_faults"].as_array().unwrap();
        trials.iter().find(|trial| trial["fault"] == fault).unwrap()
    }

    /// Returns a trial of the first service, after asserting that the fault happened.
    #[track_caller]
    fn tested(&self, fault: &str) -> &Value {
        let trial = self.trial(0, fault);
        assert_eq!(trial["result"], "tested", "{trial}");
        trial
    }

    /// Like [`tested`](Self::tested), and asserts that the lock was safe and recovered.
    #[track_caller]
    fn survived(&self, fault: &str) -> &Value {
        let trial = self.tested(fault);
        assert_eq!(trial["two_holders_ms"], 0, "{trial}");
        assert_eq!(trial["fences_out_of_order"], 0, "{trial}");
        assert_eq!(trial["violation"], false, "{trial}");
        assert!(trial["grants"].as_u64() >= Some(2) && trial["recovery_ms"].is_u64(), "{trial}");
        trial
    }

    #[track_caller]
    fn assert_not_tested(&self, service: usize, fault: &str, reason: &str) {
        let trial = self.trial(service, fault);
        assert_eq!(trial["result"], "not_tested", "{trial}");
        assert!(trial["reason"].as_str().unwrap().contains(reason), "{trial}");
        assert!(trial["two_holders_ms"].is_null(), "an untested fault has results: {trial}");
        // The summary omits a fault that does not apply, which only the full report explains.
        let [summary, _, _, markdown, _] = &self.texts[..] else { panic!("a report is missing") };
        let text = if trial["not_applicable"] == true { markdown } else { summary };
        assert!(text.contains(trial["reason"].as_str().unwrap()), "{text}");
    }

    #[track_caller]
    fn assert_never_shows(&self, secret: &str) {
        for text in &self.texts {
            assert!(!text.is_empty() && !text.contains(secret), "{text}");
        }
    }
}

/// Returns the running processes that have inherited the sandbox as their working directory.
fn processes_in(sandbox: &Sandbox) -> Vec<Pid> {
    let directory = sandbox.path("").canonicalize().unwrap();
    let entries = std::fs::read_dir("/proc").unwrap().flatten();
    entries
        .filter(|entry| entry.path().join("cwd").read_link().is_ok_and(|cwd| cwd == directory))
        .filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
        .filter(|pid| is_running(*pid))
        .collect()
}

/// A Redis server with a password, and with a key that belongs to another application.
struct SharedRedis {
    server: Redis,
    url: String,
}

impl SharedRedis {
    /// Resembles the keys of the trials, to catch a clean-up by prefix.
    const BYSTANDER: &str = "measure:faults:bystander";

    fn start() -> Self {
        let server = Redis::builder().password(PASSWORD).start().unwrap();
        server.command(&["SET", Self::BYSTANDER, "value"]).unwrap();
        let url = format!("redis://:{PASSWORD}@{}", server.address());
        Self { server, url }
    }

    #[track_caller]
    fn assert_unchanged(&self) {
        let mut keys = self.server.command(&["KEYS", "*"]).unwrap().texts();
        // The record of the server's identity is permanent.
        keys.retain(|key| !key.ends_with("\u{fffd}servers"));
        assert_eq!(keys, [Self::BYSTANDER]);
        assert_eq!(self.server.command(&["GET", Self::BYSTANDER]).unwrap().text(), "value");
        assert_eq!(self.server.command(&["TTL", Self::BYSTANDER]).unwrap().number(), Some(-1));
    }
}
