//! `--fault NAME=COMMAND`.

use conformance_tests::servers::{Data, Redis, ServerError, eventually};

use super::{Run, TIMEOUT, TTL, start};
use crate::sandbox::{Sandbox, is_running};

/// Stands for a secret in the text of a command.
const SECRET: &str = "s3cret-token";

#[test]
fn a_command_runs_once_per_service_and_is_not_tested_where_it_fails() {
    let sandbox = Sandbox::new();
    let fault = format!(
        r#"my-fault=echo "$LOCKKIT_SERVICE $LOCKKIT_FAULT" >> calls; echo from the script
        : {SECRET}; [ "$LOCKKIT_SERVICE" = one ] || exit 7"#
    );
    let job = start(&sandbox, TTL, &["--fault", &fault, "one=sqlite:1.db", "two=sqlite:2.db"]);
    let run = Run::finish(0, &sandbox, job);
    assert_eq!(sandbox.read("calls"), "one my-fault\ntwo my-fault\n");
    assert_eq!(run.survived("my-fault")["custom"], true);
    run.assert_not_tested(1, "my-fault", "7");
    let trials = run.report["services"][0]["injected_faults"].as_array().unwrap();
    assert_eq!(trials.len(), 1, "--fault alone must not select the built-in faults");
    assert_eq!(run.output.stderr.matches("from the script").count(), 2, "{:?}", run.output);
    assert!(!run.output.stdout.contains("from the script"), "{:?}", run.output);
    run.assert_never_shows(SECRET);
}

#[test]
fn a_command_that_times_out_ends_with_its_descendants() {
    let sandbox = Sandbox::new();
    let fault = format!(
        r#"hang=sh -c 'trap "" TERM; echo $$ > stubborn; exec sleep 600' &
        trap 'touch undone; exit' TERM; : {SECRET}; sleep 600 & wait"#
    );
    let job = start(&sandbox, TTL, &["--fault", &fault, "--fault-timeout", "2s", "sqlite:1.db"]);
    let run = Run::finish(0, &sandbox, job);
    run.assert_not_tested(0, "hang", "timed out after 2s");
    assert!(sandbox.exists("undone"), "the script had no chance to undo its fault");
    assert!(!is_running(sandbox.read_pid("stubborn")));
    run.assert_never_shows(SECRET);
}

/// A command counts as a failover, in which Redis declares that it may lose a lock.
#[test]
fn a_lock_that_redis_loses_is_not_a_violation() {
    let server = Redis::start().unwrap();
    let script = "local n = redis.call('DBSIZE'); redis.call('FLUSHDB'); return n";
    let fault = format!(
        r#"forget=while [ "$(redis-cli -p {} eval "{script}" 0)" = 0 ]; do :; done"#,
        server.port()
    );
    let run = Run::expect(0, TTL, &["--fault", &fault, &format!("redis://{}", server.address())]);
    let trial = run.tested("forget");
    assert_eq!(trial["violation"], false, "{trial}");
    // Whether a rival acquires the lock before the holder's next renewal is a race.
    let errors = &trial["errors"];
    assert!(errors["lost: gone"].is_u64() || errors["release: lost"].is_u64(), "{trial}");
    assert_eq!(trial["stale_writes_rejected"], trial["stale_writes"], "{trial}");
}

/// The test owns the server's process, so the command only requests the restart.
#[test]
fn a_new_server_is_waited_for_and_its_restart_is_survived() {
    let server = Redis::builder().start_new().unwrap();
    let sandbox = Sandbox::new();
    let fault = "restart=echo > requested; until [ -e restarted ]; do sleep 0.05; done";
    let url = format!("redis://{}", server.address());
    let job = start(&sandbox, "6s", &["--fault", fault, &url]);
    let requested =
        || sandbox.exists("requested").then_some(()).ok_or_else(|| ServerError::new("no file"));
    eventually("the command", TIMEOUT, requested).unwrap();
    server.process().restart(Data::Kept).unwrap();
    std::fs::write(sandbox.path("restarted"), "").unwrap();

    let run = Run::finish(0, &sandbox, job);
    let trial = run.survived("restart");
    assert!(trial["grace_period_ms"].as_u64() > Some(0), "{trial}");
    assert!(run.output.stdout.contains("none in 1 fault"), "{}", run.output.stdout);
}

#[test]
fn bad_values_are_refused_before_anything_runs() {
    let sandbox = Sandbox::new();
    let command = format!("touch ran {SECRET}");
    let named = |name: &str| format!("{name}={command}");
    for (args, cause) in [
        (&["--fault", &*command][..], "NAME=COMMAND"),
        (&["--fault", &named("")], "NAME=COMMAND"),
        (&["--fault", &named("two words")], "NAME=COMMAND"),
        (&["--fault", "empty= "], "NAME=COMMAND"),
        (&["--fault", &named("kill")], "built-in"),
        (&["--fault", &named("a"), "--fault", &named("a")], "two faults"),
        (&["--fault", &named("a"), "--fault-timeout", "0s"], "--fault-timeout"),
        (&["--fault", &named("a"), "--fault-ttl", "soon"], "--fault-ttl"),
    ] {
        let args = [&["compare"], args, &["sqlite:locks.db"]].concat();
        let output = sandbox.start(&mut sandbox.lockkit(&args)).wait();
        assert_eq!(output.code, Some(64), "{args:?}: {output:?}");
        assert!(output.stderr.contains(cause), "{args:?}: {output:?}");
        assert!(output.stdout.is_empty() && !output.stderr.contains(SECRET), "{output:?}");
    }
    assert!(!sandbox.exists("ran") && !sandbox.exists("locks.db"));
}
