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
fn a_job_without_a_url_does_not_run_if_it_requires_a_distributed_store() {
    let sandbox = Sandbox::new();
    let mut command =
        sandbox.lockkit(&["run", "--require", "distributed", "key", "--", "echo", "ran"]);
    let output = sandbox.start(command.env_remove("LOCKKIT_URL")).wait();
    assert_eq!((output.code, output.stdout.as_str()), (Some(64), ""), "{output:?}");
    assert!(output.stderr.contains("LOCKKIT_URL"), "{output:?}");
    assert!(output.stderr.contains("no support for several machines"), "{output:?}");
}

#[test]
fn doctor_reports_the_capabilities() {
    let sandbox = Sandbox::new();
    let output = sandbox.start(&mut sandbox.lockkit(&["doctor", "--json", &sandbox.url()])).wait();
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(report["capabilities"]["failover"], "safe");
    assert_eq!(report["capabilities"]["detach"], true);
    assert_eq!(report["capabilities"]["distributed"], false);
}
