//! Several `lockkit run` processes that compete for one key.

use std::time::{Duration, Instant};

use conformance_tests::is_on_time;

use crate::sandbox::{Job, Sandbox, wait_until};

/// Starts a process that holds the key until the file `go` exists.
fn holder(sandbox: &Sandbox, flags: &[&str]) -> Job {
    let job =
        sandbox.run(flags, "echo $LOCKKIT_FENCE > held; while ! [ -e go ]; do sleep 0.01; done");
    sandbox.wait_for("held");
    job
}

#[test]
fn a_waiter_runs_after_the_holder_exits() {
    let sandbox = Sandbox::new();
    let first = holder(&sandbox, &[]);
    let mut second = sandbox.run(&[], "[ -e go ] && touch after");
    sandbox.wait_until_blocked(&mut second);
    assert_eq!(sandbox.claims(), 1);
    sandbox.write("go", "");
    assert_eq!(first.wait().code, Some(0));
    assert_eq!(second.wait().code, Some(0));
    assert!(sandbox.exists("after"));
    assert_eq!(sandbox.claims(), 0);
}

#[test]
fn a_busy_key_exits_with_the_conflict_code() {
    let sandbox = Sandbox::new();
    let first = holder(&sandbox, &[]);
    for (flags, code, min_millis) in [
        (&["--no-wait"][..], 75, 0),
        (&["--wait", "800ms"], 75, 800),
        (&["--no-wait", "--conflict-exit-code", "0"], 0, 0),
        (&["--wait", "0s", "--conflict-exit-code", "99"], 99, 0),
        (&["-sn"], 75, 0),
        (&["-w", "0.8", "-E", "1"], 1, 800),
    ] {
        let start = Instant::now();
        let output = sandbox.run(flags, "touch started").wait();
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (Some(code), ""),
            "{flags:?}: {}",
            output.stderr
        );
        let message = if min_millis == 0 { "is busy" } else { "was not acquired within " };
        assert!(
            output.stderr.starts_with(&format!("lockkit: `key` {message}")),
            "{}",
            output.stderr
        );
        assert!(start.elapsed() >= Duration::from_millis(min_millis), "{flags:?}");
        assert!(is_on_time(start.elapsed(), Duration::from_millis(min_millis + 2500)), "{flags:?}");
    }
    assert!(!sandbox.exists("started"));
    assert_eq!(sandbox.claims(), 1);
    sandbox.write("go", "");
    assert_eq!(first.wait().code, Some(0));
}

#[test]
fn a_timeout_error_names_the_holder() {
    let sandbox = Sandbox::new();
    let first = holder(&sandbox, &[]);
    let output = sandbox.run(&["--wait", "800ms"], "true").wait();
    let pid = format!("process {} ", first.pid().as_raw_nonzero());
    assert!(output.stderr.contains(&pid), "{pid}: {}", output.stderr);
}

#[test]
fn on_busy_skip_exits_silently() {
    let sandbox = Sandbox::new();
    let first = holder(&sandbox, &[]);
    for flags in [&["--on-busy", "skip"][..], &["--on-busy", "skip", "--wait", "800ms"]] {
        let output = sandbox.run(flags, "touch started").wait();
        assert_eq!(
            (output.code, output.stdout, output.stderr),
            (Some(0), String::new(), String::new())
        );
    }
    assert_eq!(sandbox.run(&["--on-busy", "fail"], "touch started").wait().code, Some(75));
    assert!(!sandbox.exists("started"));
    // An unavailable store is an error, even with `--on-busy skip`.
    let output = sandbox.with_store_blocked(|| {
        sandbox.run(&["--ttl", "1s", "--on-busy", "skip"], "touch started").wait()
    });
    assert_eq!(output.code, Some(69), "{}", output.stderr);
    sandbox.write("go", "");
    assert_eq!(first.wait().code, Some(0));
    let output = sandbox.run(&["--on-busy", "skip"], "exit 4").wait();
    assert_eq!(output.code, Some(4), "{}", output.stderr);
}

#[test]
fn verbose_reports_each_step_on_stderr() {
    let sandbox = Sandbox::new();
    let first = holder(&sandbox, &[]);
    let output = sandbox.run(&["--verbose", "--on-busy", "skip"], "true").wait();
    assert!(output.stderr.contains("skipped: `key` is busy"), "{output:?}");
    let waiter = sandbox.run(&["--verbose"], "exit 3");
    wait_until("the wait is reported", || waiter.stderr().contains("waiting for `key`"));
    sandbox.write("go", "");
    assert_eq!(first.wait().code, Some(0));
    let output = waiter.wait();
    assert_eq!((output.code, output.stdout.as_str()), (Some(3), ""));
    let steps =
        ["connected to sqlite:", "waiting", "acquired `key` with", "exited with 3", "released"];
    assert_eq!(output.stderr.lines().count(), steps.len(), "{output:?}");
    for (line, step) in output.stderr.lines().zip(steps) {
        assert!(line.contains(step), "{step}: {output:?}");
    }
}

#[test]
fn a_heartbeat_names_the_holder() {
    let sandbox = Sandbox::new();
    let first = holder(&sandbox, &[]);
    let pid = format!("process {} ", first.pid().as_raw_nonzero());
    let waiter = sandbox.run(&["--heartbeat", "50ms"], "true");
    wait_until("three heartbeats are printed", || waiter.stderr().lines().count() > 2);
    sandbox.write("go", "");
    assert_eq!(first.wait().code, Some(0));
    let output = waiter.wait();
    assert_eq!((output.code, output.stdout.as_str()), (Some(0), ""));
    for line in output.stderr.lines() {
        assert!(line.starts_with("lockkit: waiting for `key` for "), "{line}");
    }
    assert!(output.stderr.contains(&pid), "{}", output.stderr);
}

#[test]
fn readers_share_and_permits_are_counted() {
    let sandbox = Sandbox::new();
    let reader = holder(&sandbox, &["--shared"]);
    assert_eq!(sandbox.run(&["--shared", "--no-wait"], "true").wait().code, Some(0));
    assert_eq!(sandbox.run(&["--no-wait"], "true").wait().code, Some(75));
    // An incompatible mode is a usage error, so lockkit does not wait.
    assert_eq!(sandbox.run(&["--permits", "2"], "true").wait().code, Some(64));
    sandbox.write("go", "");
    assert_eq!(reader.wait().code, Some(0));

    let sandbox = Sandbox::new();
    let first = holder(&sandbox, &["--permits", "2"]);
    let second =
        sandbox.run(&["--permits", "2"], "touch second; while ! [ -e go ]; do sleep 0.01; done");
    sandbox.wait_for("second");
    assert_eq!(sandbox.run(&["--permits", "2", "--no-wait"], "true").wait().code, Some(75));
    sandbox.write("go", "");
    assert_eq!((first.wait().code, second.wait().code), (Some(0), Some(0)));
}

/// SQ-04. `mkdir` fails if another process is in the critical section.
#[test]
fn twenty_processes_on_a_new_file_run_one_at_a_time() {
    let sandbox = Sandbox::new();
    let script = "mkdir inside || exit 9; echo $LOCKKIT_FENCE >> fences; sleep 0.02; rmdir inside";
    let jobs: Vec<Job> = (0..20).map(|_| sandbox.run(&[], script)).collect();
    for job in jobs {
        let output = job.wait();
        assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    }
    let fences: Vec<u64> = sandbox.read("fences").lines().map(|f| f.parse().unwrap()).collect();
    assert!(fences.len() == 20 && fences.is_sorted_by(|a, b| a < b), "{fences:?}");
    assert_eq!(sandbox.claims(), 0);
}

/// CLI-14: short jobs that several machines start at about the same time.
#[test]
fn min_hold_keeps_the_lock_after_the_process_exits() {
    let sandbox = Sandbox::new();
    let start = Instant::now();
    let output = sandbox.run(&["--min-hold", "8s"], "echo x >> runs").wait();
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    assert!(start.elapsed() < Duration::from_secs(7), "lockkit waited for --min-hold to elapse");
    for _ in 0..4 {
        let output = sandbox.run(&["--no-wait", "--min-hold", "8s"], "echo x >> runs").wait();
        assert_eq!(output.code, Some(75), "{}", output.stderr);
    }
    assert_eq!(sandbox.read("runs"), "x\n");
    // The lock then expires without a release.
    assert_eq!(sandbox.run(&["--wait", "20s"], "true").wait().code, Some(0));
    assert!(start.elapsed() >= Duration::from_secs(8));
}

/// CLI-10, CLI-13: renewal lets the command run longer than the TTL.
#[track_caller]
fn assert_held_for_two_ttls(sandbox: &Sandbox, mut job: Job) {
    sandbox.wait_for("held");
    let mut attempts = 0;
    while !job.has_exited() {
        let output = sandbox.run(&["--no-wait"], "true").wait();
        assert!(output.code == Some(75) || sandbox.exists("over"), "{output:?}");
        attempts += 1;
    }
    let output = job.wait();
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    assert!(attempts > 5, "only {attempts} competing attempts");
}

const TWO_TTLS: &str = "touch held; sleep 7; touch over";

#[test]
fn a_ttl_from_the_url_is_renewed() {
    let sandbox = Sandbox::new();
    let url = format!("{}?ttl=3s", sandbox.url());
    let args = ["run", "--url", &url, "key", "--", "sh", "-c", TWO_TTLS];
    let job = sandbox.start(&mut sandbox.lockkit(&args));
    assert_held_for_two_ttls(&sandbox, job);
}

#[test]
fn a_ttl_from_the_command_line_is_renewed() {
    let sandbox = Sandbox::new();
    let job = sandbox.run(&["--ttl", "3s"], TWO_TTLS);
    assert_held_for_two_ttls(&sandbox, job);
}

#[test]
fn each_command_gets_its_own_key_of_a_pool() {
    let sandbox = Sandbox::new();
    let run = |flags: &[&str], script| {
        let args = [&["run"], flags, &["--any", "a", "b", "--", "sh", "-c", script]].concat();
        sandbox.start(sandbox.lockkit(&args).env("LOCKKIT_URL", sandbox.url()))
    };
    let hold = "touch $LOCKKIT_KEY; while ! [ -e go-$LOCKKIT_KEY ]; do sleep 0.01; done";
    let holders = [run(&[], hold), run(&[], hold)];
    sandbox.wait_for("a");
    sandbox.wait_for("b");
    let busy = run(&["--no-wait"], "true").wait();
    assert!(busy.code == Some(75) && busy.stderr.contains("pool of 2"), "{busy:?}");
    let waiter = run(&[], "echo $LOCKKIT_KEY");
    sandbox.write("go-b", "");
    assert_eq!(waiter.wait().stdout, "b\n");
    sandbox.write("go-a", "");
    assert_eq!(holders.map(|holder| holder.wait().code), [Some(0); 2]);
    assert_eq!(run(&["--any", "a"], "true").wait().code, Some(64), "a key is listed twice");
}
