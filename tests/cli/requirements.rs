//! `--require`, and the capabilities in reports.

use serde_json::Value;

use crate::sandbox::Sandbox;

#[test]
fn every_command_checks_requirements() {
    let sandbox = Sandbox::new();
    let url = sandbox.url();
    for args in [
        &["inspect", "key"][..],
        &["list"],
        &["watch", "key"],
        &["release", "--force", "key"],
        &["forget", "key"],
        &["doctor"],
        &["doctor", &url],
        &["compare", &url],
    ] {
        let mut command = sandbox.lockkit(args);
        command.args(["--require", "failover-safe,fair"]).env("LOCKKIT_URL", &url);
        let output = sandbox.start(&mut command).wait();
        assert_eq!(output.code, Some(64), "{args:?}: {output:?}");
        assert!(output.stderr.contains("has no fair"), "{args:?}: {output:?}");
    }
    assert_eq!(sandbox.run(&["--require", "failover-safe,detach"], "true").wait().code, Some(0));
}

#[test]
fn doctor_reports_the_failover_and_detach_capabilities() {
    let sandbox = Sandbox::new();
    let output = sandbox.start(&mut sandbox.lockkit(&["doctor", "--json", &sandbox.url()])).wait();
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(report["capabilities"]["failover"], "safe");
    assert_eq!(report["capabilities"]["detach"], true);
}
