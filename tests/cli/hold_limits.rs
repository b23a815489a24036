//! `--max-hold`, and the flags and warnings that accompany `--min-hold`.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::sandbox::{Sandbox, is_running, wait_until};

const RELEASE_ON_FAILURE: [&str; 4] = ["--no-wait", "--min-hold", "1h", "--release-on-failure"];

#[test]
fn release_on_failure_keeps_the_lock_only_after_a_success() {
    let sandbox = Sandbox::new();
    assert_eq!(sandbox.run(&RELEASE_ON_FAILURE, "exit 3").wait().code, Some(3));
    assert_eq!(sandbox.claims(), 0);

    sandbox.write_program("broken", "#!/no/such/interpreter\n", 0o755);
    let url = sandbox.url();
    let args = [&["run", "--url", &url][..], &RELEASE_ON_FAILURE, &["key", "--", "./broken"]];
    assert_eq!(sandbox.start(&mut sandbox.lockkit(&args.concat())).wait().code, Some(127));
    assert_eq!(sandbox.claims(), 0);

    let script = "trap 'exit 0' TERM; touch held; sleep 600 & wait";
    let job = sandbox.run(&RELEASE_ON_FAILURE, script);
    // `wait_for` would mistake the message of the failed start for an error.
    wait_until("the command starts", || sandbox.exists("held"));
    job.signal(Signal::TERM);
    assert_eq!((job.wait().code, sandbox.claims()), (Some(0), 0));

    assert_eq!(sandbox.run(&RELEASE_ON_FAILURE, "true").wait().code, Some(0));
    assert_eq!(sandbox.run(&RELEASE_ON_FAILURE, "true").wait().code, Some(75));
}

#[test]
fn min_hold_alone_keeps_the_lock_after_a_failure() {
    let sandbox = Sandbox::new();
    assert_eq!(sandbox.run(&["--min-hold", "1h"], "exit 3").wait().code, Some(3));
    assert_eq!(sandbox.run(&["--no-wait"], "true").wait().code, Some(75));
}

#[test]
fn a_wait_that_can_outlast_min_hold_causes_a_warning() {
    for (parameters, flags, warnings) in [
        ("", &["--on-busy", "skip", "--wait", "2h"][..], 1),
        ("", &["--wait", "1h"], 1),
        ("", &["--verbose"], 1),
        ("", &[], 0),
        ("?timeout=2h", &[], 1),
        ("?timeout=1m", &[], 0),
        ("", &["--wait", "59m"], 0),
        ("", &["--on-busy", "skip"], 0),
        ("", &["--permits", "2"], 0),
    ] {
        let sandbox = Sandbox::new();
        let url = sandbox.url() + parameters;
        let args = [&["run", "--url", &url, "--min-hold", "1h"], flags, &["key", "--", "true"]];
        let output = sandbox.start(&mut sandbox.lockkit(&args.concat())).wait();
        let actual = (output.code, output.warnings_with("--min-hold 1h"));
        assert_eq!(actual, (Some(0), warnings), "{parameters} {flags:?}: {output:?}");
    }
}

/// The limit is much shorter than the default shutdown time of 5 s.
#[test]
fn max_hold_stops_a_hung_command_but_not_early() {
    let sandbox = Sandbox::new();
    let start = Instant::now();
    let output = sandbox.run(&["--max-hold", "1s"], "exec sleep 600").wait();
    assert!(start.elapsed() >= Duration::from_secs(1), "{:?}", start.elapsed());
    let message = "lockkit: --max-hold 1s was reached; the command was terminated by signal 15\n";
    assert_eq!((output.code, output.stderr.as_str()), (Some(76), message));
    assert_eq!(sandbox.claims(), 0);
    let output = sandbox.run(&["--max-hold", "1000years"], "exit 4").wait();
    assert_eq!((output.code, output.stderr.as_str()), (Some(4), ""));
}

#[test]
fn max_hold_keeps_the_lock_until_the_group_is_killed() {
    let sandbox = Sandbox::new();
    let script = "trap 'touch sigterm' TERM; echo $$ > pid; \
                  while :; do sleep 0.01; done";
    let start = Instant::now();
    let job = sandbox.run(&["--max-hold", "2s", "--grace", "1s"], script);
    let pid = sandbox.read_pid("pid");
    assert_eq!(sandbox.run(&[], "! kill -0 $(cat pid)").wait().code, Some(0));
    assert!(start.elapsed() >= Duration::from_secs(3), "{:?}", start.elapsed());
    assert!(sandbox.exists("sigterm") && !is_running(pid));
    let output = job.wait();
    assert!(output.code == Some(76) && output.stderr.contains("signal 9"), "{output:?}");
}
