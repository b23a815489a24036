//! A backend's warnings reach the user once.

use std::time::Duration;

use conformance_tests::servers::Redis;
use serde_json::Value;

use super::Cli;
use crate::sandbox::wait_until;

#[test]
fn every_command_prints_a_warning_once() {
    const CAUSE: &str = "asynchronous replicas";
    let server = Redis::start().unwrap();
    let replica = Redis::builder().replica_of(&server).start().unwrap();
    replica.wait_until_replicating(&server, Duration::from_secs(20)).unwrap();
    let url = format!("redis://{}", server.address());
    let cli = Cli::new(&url);
    for (code, args) in [
        (0, &["run", "key", "--", "true"][..]),
        (1, &["inspect", "--json", "key"]),
        (0, &["list", "--json"]),
        (1, &["release", "--json", "--force", "--yes", "key"]),
        (0, &["compare", "--workload", "handover", "--duration", "100ms", "--tasks", "2", &url]),
    ] {
        let output = cli.expect(code, args);
        assert_eq!(output.warnings_with(CAUSE), 1, "expected one warning: {args:?}: {output:?}");
        assert!(!output.stdout.contains(CAUSE), "{output:?}");
    }
    let watch = cli.start(&["watch", "key"]);
    wait_until("watch prints the warning", || watch.stderr().contains(CAUSE));

    let output = cli.expect(1, &["doctor", "--json"]);
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(report["findings"].to_string().matches(CAUSE).count(), 1, "{output:?}");
    assert_eq!(output.stderr, "");
}

/// The client subscribes only when it has to wait.
#[test]
fn a_warning_raised_after_connecting_is_printed_immediately() {
    let server = Redis::start().unwrap();
    server.command(&["ACL", "SETUSER", "default", "-subscribe"]).unwrap();
    let url = format!("redis://{}", server.address());
    let cli = Cli::new(&url);
    let holder = cli.start(&["run", "key", "--", "sh", "-c", "touch held; exec sleep 600"]);
    cli.sandbox.wait_for("held");
    assert_eq!(holder.stderr(), "");
    let waiter = cli.start(&["run", "key", "--", "true"]);
    wait_until("the waiter prints the warning", || waiter.stderr().contains("subscribing"));

    let output = cli.expect(1, &["doctor"]);
    assert_eq!(output.stdout.matches("subscribing").count(), 1, "{output:?}");
}
