//! `lockkit run --once-per`, its record in `lockkit inspect`, and `lockkit forget`.

use std::time::{Duration, Instant, SystemTime};

use rustix::process::Signal;
use serde_json::Value;

use crate::sandbox::{Job, Sandbox, wait_until};

const DAILY: [&str; 2] = ["--once-per", "1d"];

/// Starts the daily job with additional flags.
fn start(sandbox: &Sandbox, flags: &[&str], script: &str) -> Job {
    sandbox.run(&[&DAILY, flags].concat(), script)
}

/// Starts a run that exits with the code in the file `go`, once that exists.
fn running(sandbox: &Sandbox, flags: &[&str], setup: &str) -> Job {
    let wait = "touch held; while ! [ -s go ]; do sleep 0.01; done; exit $(cat go)";
    let job = start(sandbox, flags, &format!("{setup}\n{wait}"));
    sandbox.wait_for("held");
    job
}

/// Makes one attempt, which must exit with 0, and returns whether the command ran.
#[track_caller]
fn runs(sandbox: &Sandbox, flags: &[&str]) -> bool {
    let output = start(sandbox, flags, "echo ran").wait();
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    output.stdout == "ran\n"
}

fn inspect_json(sandbox: &Sandbox) -> Value {
    serde_json::from_str(&sandbox.call(&["inspect", "--json", "key"]).stdout).unwrap()
}

#[test]
fn one_of_many_processes_runs_the_job() {
    let sandbox = Sandbox::new();
    let jobs: Vec<_> = (0..8).map(|_| start(&sandbox, &[], "echo x >> runs")).collect();
    for job in jobs {
        let output = job.wait();
        assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    }
    assert_eq!((sandbox.read("runs").as_str(), sandbox.claims()), ("x\n", 0));
    assert!(!runs(&sandbox, &[]) && !runs(&sandbox, &["--no-wait"]));
    let output = start(&sandbox, &["--verbose"], "true").wait();
    assert!(output.stderr.contains("skipped: the job `key` is already done"), "{output:?}");
}

#[test]
fn the_job_runs_again_in_the_next_period() {
    let sandbox = Sandbox::new();
    let start = Instant::now();
    wait_until("the job has run twice", || {
        assert_eq!(sandbox.run(&["--once-per", "2s"], "echo x >> runs").wait().code, Some(0));
        sandbox.read("runs") == "x\nx\n"
    });
    assert!(start.elapsed() >= Duration::from_millis(1800), "{:?}", start.elapsed());
}

#[test]
fn a_failed_job_is_retried() {
    let sandbox = Sandbox::new();
    assert_eq!(start(&sandbox, &[], "exit 3").wait().code, Some(3));
    assert_eq!(start(&sandbox, &[], "kill -KILL $$").wait().code, Some(128 + 9));
    let hung = "trap 'exit 0' TERM; sleep 600 & wait";
    assert_eq!(start(&sandbox, &["--max-hold", "500ms"], hung).wait().code, Some(76));
    assert!(runs(&sandbox, &[]) && !runs(&sandbox, &[]));
}

#[test]
fn an_interrupted_job_is_retried_even_if_it_exits_with_0() {
    for setup in ["", "trap 'exit 0' TERM"] {
        let sandbox = Sandbox::new();
        let job = running(&sandbox, &[], setup);
        job.signal(Signal::TERM);
        let output = job.wait();
        assert!(runs(&sandbox, &[]), "the interrupted job counts as done: {output:?}");
        assert_eq!(output.code, Some(128 + 15), "{output:?}");
        assert_eq!(output.stderr.contains("no success was recorded"), !setup.is_empty());
    }
}

#[test]
fn a_user_signal_does_not_interrupt_the_job() {
    let sandbox = Sandbox::new();
    let job = running(&sandbox, &[], "trap 'exit 0' USR1");
    job.signal(Signal::USR1);
    assert_eq!(job.wait().code, Some(0));
    assert!(!runs(&sandbox, &[]));
}

#[test]
fn the_job_is_retried_after_lockkit_is_killed() {
    for flags in [&[][..], &["--wait", "20s"]] {
        let sandbox = Sandbox::new();
        running(&sandbox, &["--ttl", "3s"], "").signal(Signal::KILL);
        assert!(runs(&sandbox, flags) && !runs(&sandbox, &[]), "{flags:?}");
    }
}

#[test]
fn a_plain_holder_gives_the_conflict_exit_code() {
    let sandbox = Sandbox::new();
    let _manual = sandbox.run(&[], "touch held; exec sleep 600");
    sandbox.wait_for("held");
    let output = start(&sandbox, &["-E", "9"], "echo ran").wait();
    assert!(output.code == Some(9) && output.stderr.contains("is busy"), "{output:?}");
}

#[test]
fn a_job_that_runs_elsewhere_is_skipped_unless_a_flag_asks_for_failure() {
    let sandbox = Sandbox::new();
    let _job = running(&sandbox, &["--ttl", "6s"], "");
    for flags in [&[][..], &["--on-busy", "skip"], &["--wait", "300ms"], &["-E", "9"]] {
        assert!(!runs(&sandbox, flags), "{flags:?}");
    }
    for (flags, code) in [
        (&["--no-wait"][..], 75),
        (&["--on-busy", "fail", "--wait", "300ms"], 75),
        (&["-n", "-E", "9"], 9),
        (&["--verbose"], 0),
    ] {
        let output = start(&sandbox, flags, "echo ran").wait();
        assert_eq!((output.code, output.stdout.as_str()), (Some(code), ""), "{flags:?}");
        assert!(output.stderr.contains("running elsewhere"), "{flags:?}: {output:?}");
    }
}

#[test]
fn a_waiter_takes_over_only_if_the_other_run_fails() {
    for flags in [["--wait", "25s"], ["--on-busy", "wait"]] {
        for (code, expected) in [("1", "ran\n"), ("0", "")] {
            let sandbox = Sandbox::new();
            let _job = running(&sandbox, &[], "");
            let mut waiter = start(&sandbox, &flags, "echo ran");
            sandbox.wait_until_blocked(&mut waiter);
            sandbox.write("go", code);
            let output = waiter.wait();
            assert_eq!((output.code, output.stdout.as_str()), (Some(0), expected), "{flags:?}");
        }
    }
}

/// The command exits before the next renewal could detect the forced release.
#[test]
fn a_job_that_lost_its_lock_is_not_recorded() {
    let sandbox = Sandbox::new();
    let job = running(&sandbox, &["--ttl", "10m"], "");
    assert_eq!(sandbox.call(&["release", "--force", "--yes", "key"]).code, Some(0));
    sandbox.write("go", "0");
    let output = job.wait();
    assert_eq!(output.code, Some(76), "{output:?}");
    assert!(runs(&sandbox, &[]));
}

#[test]
fn a_success_that_cannot_be_recorded_is_an_error() {
    let sandbox = Sandbox::new();
    let job = running(&sandbox, &["--ttl", "3s"], "");
    let reject = "CREATE TRIGGER reject BEFORE INSERT ON lockkit_claims_watermarks \
                  BEGIN SELECT RAISE(ABORT, 'rejected'); END";
    sandbox.create("locks.db", reject.to_owned());
    sandbox.write("go", "0");
    let output = job.wait();
    assert!(output.code.is_some_and(|code| code >= 64), "{output:?}");
    assert!(output.stderr.contains("may run again because recording that failed"), "{output:?}");
    sandbox.create("locks.db", "DROP TRIGGER reject".to_owned());
    assert!(runs(&sandbox, &[]));
}

#[test]
fn a_key_that_depends_on_the_time_is_refused() {
    let sandbox = Sandbox::new();
    for (template, code) in [("a:{date}", 64), ("{hour}", 64), ("{{date}}:{host}", 0)] {
        let output = sandbox.call(&["run", "--once-per", "1d", "--key", template, "--", "true"]);
        assert_eq!(output.code, Some(code), "{output:?}");
        assert_eq!(output.stderr.contains("--once-per"), code == 64, "{output:?}");
    }
}

#[test]
fn inspect_shows_the_last_success_until_it_is_forgotten() {
    let sandbox = Sandbox::new();
    let output = sandbox.call(&["forget", "key"]);
    assert_eq!((output.code, &*output.stderr), (Some(1), "lockkit: `key` has no job record\n"));
    let before = SystemTime::now() - Duration::from_millis(1);
    assert!(runs(&sandbox, &[]));
    let report = inspect_json(&sandbox);
    let time = report["last_success"].as_str().unwrap();
    assert!((before..SystemTime::now()).contains(&humantime::parse_rfc3339(time).unwrap()));
    let output = sandbox.call(&["inspect", "key"]);
    let expected = format!("`key` is free\n  job      last success started at {time}, ");
    assert!(output.code == Some(1) && output.stdout.starts_with(&expected), "{output:?}");

    assert_eq!(sandbox.call(&["forget", "key"]).code, Some(0));
    assert_eq!(sandbox.query("SELECT count(*) FROM lockkit_claims_watermarks"), 0);
    assert_eq!(inspect_json(&sandbox)["last_success"], Value::Null);
    assert!(runs(&sandbox, &[]));
}

#[test]
fn a_record_from_a_wrong_clock_is_reported_and_can_be_forgotten() {
    let sandbox = Sandbox::new();
    assert!(runs(&sandbox, &[]));
    sandbox
        .create("locks.db", "UPDATE lockkit_claims_watermarks SET value = value * 1000 WHERE value < 1e13 AND value > 1e12".to_owned());
    let output = start(&sandbox, &[], "echo ran").wait();
    assert_eq!((output.code, output.stdout.as_str()), (Some(64), ""), "{output:?}");
    assert!(output.stderr.contains("lockkit forget"), "{output:?}");
    assert!(sandbox.call(&["inspect", "key"]).stdout.contains(" in the future\n"));
    let check = sandbox.call(&["jobs", "--check"]);
    assert!(check.code == Some(1) && check.stderr.contains("is overdue: `key`"), "{check:?}");
    assert_eq!(sandbox.call(&["forget", "key"]).code, Some(0));
    assert!(runs(&sandbox, &[]));
}

#[test]
fn an_unreadable_record_does_not_make_inspect_fail() {
    let sandbox = Sandbox::new();
    let _job = running(&sandbox, &[], "");
    let replace = "DROP TABLE lockkit_claims_watermarks; \
                   CREATE TABLE lockkit_claims_watermarks (other)";
    sandbox.create("locks.db", replace.to_owned());
    let output = sandbox.call(&["inspect", "key"]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    assert!(output.stdout.contains("last success unknown: "), "{output:?}");
    let report = inspect_json(&sandbox);
    assert!(report["state"] == "held" && report["last_success_error"].is_string(), "{report}");
}
