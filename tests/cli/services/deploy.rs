//! The commands and manifests in `examples/deploy`, with a script in place of the user's program.

use std::process::Command;

use conformance_tests::servers::Postgres;

use crate::sandbox::{Job, Sandbox};
use crate::schedule::daily;

fn example(name: &str) -> String {
    let path = format!("{}/examples/deploy/{name}", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(path).unwrap()
}

/// Starts an example's `lockkit run ... -- PROGRAM`, with `script` as the program.
fn start(sandbox: &Sandbox, words: &[String], script: &str) -> Job {
    assert!(words[0].ends_with("lockkit"), "{words:?}");
    let mut command = sandbox.lockkit(&[]);
    command.args(&words[1..words.len() - 1]).args(["sh", "-c", script]);
    sandbox.start(command.env("KUBECONFIG", sandbox.path("kubeconfig")))
}

fn assert_runs_once(sandbox: &Sandbox, words: &[String]) {
    let (schedule, at) = daily(2);
    let make_due =
        |word: &String| word.replace("0 2 * * *", &schedule).replace("Europe/Berlin", "UTC");
    let due: Vec<_> = words.iter().map(make_due).collect();
    let attempt = || start(sandbox, &due, "echo $LOCKKIT_SCHEDULED_AT >> runs");
    let simultaneous = [attempt(), attempt()].map(Job::wait);
    let unchanged = || start(sandbox, words, "true");
    for output in simultaneous.into_iter().chain([attempt().wait(), unchanged().wait()]) {
        assert_eq!(output.code, Some(0), "{output:?}");
    }
    assert_eq!(sandbox.read("runs"), at + "\n");
}

#[test]
fn the_systemd_service_runs_its_job_once() {
    let postgres = Postgres::start().unwrap();
    let sandbox = Sandbox::new();
    sandbox.write("url", &postgres.url());
    let unit = example("nightly-report.service").replace("\\\n", " ");
    let line = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    // A shell splits and expands this line as systemd does.
    let script = format!("CREDENTIALS_DIRECTORY=.; printf '%s\\n' {line}");
    let split = Command::new("sh").args(["-c", &script]).output();
    let split = String::from_utf8(split.unwrap().stdout).unwrap();
    assert_runs_once(&sandbox, &split.lines().map(str::to_owned).collect::<Vec<_>>());
}

#[cfg(feature = "k8s")]
mod kubernetes {
    use conformance_tests::servers::{KubeNamespace, Kubernetes};
    use rustix::process::Signal;
    use serde_json::{Value, json};

    use super::{assert_runs_once, example, start};
    use crate::sandbox::{Sandbox, wait_until};

    fn create(namespace: &KubeNamespace, api: &str, collection: &str, object: &Value) -> Value {
        let name = namespace.name();
        let path = format!("{api}/namespaces/{name}/{collection}?fieldValidation=Strict");
        namespace.server().admin().call("POST", &path, Some(object)).unwrap()
    }

    /// Creates the objects of a manifest, and returns the last one as stored.
    fn apply(namespace: &KubeNamespace, file: &str) -> Value {
        let mut stored = Value::Null;
        for yaml in example(file).split("---\n") {
            let field = |name| yaml.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            let version = field("apiVersion: ");
            let api = format!("/{}/{version}", if version == "v1" { "api" } else { "apis" });
            let collection = field("kind: ").to_lowercase() + "s";
            stored = create(namespace, &api, &collection, &yaml.into());
        }
        stored
    }

    /// Applies a workload and creates a pod from its `template`, a JSON pointer. Returns the pod's
    /// command, and a sandbox with a kubeconfig for its service account.
    fn deploy(file: &str, template: &str) -> (Sandbox, Vec<String>) {
        let server = Kubernetes::shared().unwrap();
        let sandbox = Sandbox::new();
        let namespace = server.namespace().unwrap();
        let labels = json!({ "pod-security.kubernetes.io/enforce": "restricted" });
        let path = format!("/api/v1/namespaces/{}", namespace.name());
        let patch = json!({ "metadata": { "labels": labels } });
        server.admin().call("PATCH", &path, Some(&patch)).unwrap();
        apply(&namespace, "rbac.yaml");
        let spec = apply(&namespace, file).pointer(template).unwrap()["spec"].clone();

        let account = spec["serviceAccountName"].as_str().unwrap();
        let tokens = format!("serviceaccounts/{account}/token");
        let issued = create(&namespace, "/api/v1", &tokens, &json!({ "spec": {} }));
        server.admin().write_kubeconfig(&sandbox.path("kubeconfig"), namespace.name()).unwrap();
        let mut config: Value = serde_json::from_str(&sandbox.read("kubeconfig")).unwrap();
        config["users"][0]["user"] = json!({ "token": issued["status"]["token"] });
        sandbox.write("kubeconfig", &config.to_string());
        // The authorizer reads Roles from a cache. `doctor` succeeds only if every verb is granted.
        wait_until("the Role is in effect", || {
            let mut doctor = sandbox.lockkit(&["doctor", "k8s:"]);
            doctor.env("KUBECONFIG", sandbox.path("kubeconfig"));
            sandbox.start(&mut doctor).wait().code == Some(0)
        });

        let pod = json!({ "metadata": { "name": "example" }, "spec": spec });
        let mut pod = create(&namespace, "/api/v1", "pods", &pod);
        let command = serde_json::from_value(pod["spec"]["containers"][0]["command"].take());
        (sandbox, command.unwrap())
    }

    #[test]
    fn the_cron_job_runs_its_job_once() {
        let (sandbox, command) = deploy("cronjob.yaml", "/spec/jobTemplate/spec/template");
        assert_runs_once(&sandbox, &command);
    }

    #[test]
    fn the_check_fails_while_a_job_is_overdue() {
        let (sandbox, command) = deploy("check-jobs.yaml", "/spec/jobTemplate/spec/template");
        let run = |args: &[&str]| {
            let mut command = sandbox.lockkit(args);
            sandbox.start(command.env("KUBECONFIG", sandbox.path("kubeconfig"))).wait().code
        };
        let check: Vec<_> = command[1..].iter().map(String::as_str).chain(["--grace=0s"]).collect();
        for (program, code) in [("false", Some(1)), ("true", Some(0))] {
            assert_eq!(run(&["run", "--url=k8s:", "--once-per=1d", "job", "--", program]), code);
            assert_eq!(run(&check), code);
        }
    }

    #[test]
    fn the_deployment_hands_over_when_its_leader_is_terminated() {
        let (sandbox, mut command) = deploy("deployment.yaml", "/spec/template");
        let script = "trap 'echo stop >> log; exit' TERM; echo start >> log; sleep 600 & wait";
        let wait_for = |log: &str| wait_until(log, || sandbox.read("log") == log);
        let leader = start(&sandbox, &command, script);
        wait_for("start\n");
        command.insert(2, "--heartbeat=100ms".to_owned());
        let standby = start(&sandbox, &command, script);
        wait_until("the standby waits", || standby.stderr().contains("waiting"));
        leader.signal(Signal::TERM);
        wait_for("start\nstop\nstart\n");
        standby.signal(Signal::TERM);
        for output in [leader.wait(), standby.wait()] {
            assert!(matches!(output.code, Some(0 | 143)), "{output:?}");
        }
    }
}
