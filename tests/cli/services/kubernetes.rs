//! Credentials, namespaces, the Role and `compare` on a Kubernetes API server.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use conformance_tests::servers::{KubeNamespace, Kubernetes};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::Cli;
use crate::sandbox::{Job, Output, Sandbox, wait_until};
use crate::schedule::daily;

fn namespace() -> KubeNamespace<'static> {
    Kubernetes::shared().unwrap().namespace().unwrap()
}

/// Applies the output of `lockkit schema k8s` to `namespace`, and returns the stored Role's rules.
fn printed_rules(namespace: &KubeNamespace) -> Value {
    let manifest = Value::from(Cli::new("").expect(0, &["schema", "k8s"]).stdout);
    let roles = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{}/roles", namespace.name());
    let path = format!("{roles}?fieldValidation=Strict");
    namespace.server().admin().call("POST", &path, Some(&manifest)).unwrap()["rules"].take()
}

/// Returns the URL of a new namespace, for a user who has only the printed Role.
pub(super) fn new_url() -> String {
    let namespace = namespace();
    let user = namespace.user_with_rules(&printed_rules(&namespace)).unwrap();
    format!("k8s://{}?kubeconfig={}", namespace.name(), user.kubeconfig().display())
}

/// Runs the CLI with `KUBECONFIG` set.
struct Shell {
    sandbox: Sandbox,
    kubeconfig: PathBuf,
}

impl Shell {
    fn new(kubeconfig: PathBuf) -> Self {
        Self { sandbox: Sandbox::new(), kubeconfig }
    }

    fn start(&self, args: &[&str]) -> Job {
        self.sandbox.start(self.sandbox.lockkit(args).env("KUBECONFIG", &self.kubeconfig))
    }

    fn run(&self, args: &[&str]) -> Output {
        self.start(args).wait()
    }

    fn hold(&self, flags: &[&str]) -> Job {
        let command = ["key", "--", "sh", "-c", "touch held; exec sleep 600"];
        let job = self.start(&[&["run"], flags, &command].concat());
        self.sandbox.wait_for("held");
        job
    }
}

#[test]
fn a_scheduled_job_runs_once_on_several_hosts() {
    let user = Kubernetes::shared().unwrap().default_namespace().user(&["*"]).unwrap();
    let shell = Shell::new(user.kubeconfig());
    let (schedule, at) = daily(2);
    let flags = ["run", "--url", "k8s://default", "--schedule", &schedule, "--tz", "UTC"];
    let command = ["billing", "--", "sh", "-c", "echo $LOCKKIT_SCHEDULED_AT >> bills"];
    let args = [&flags[..], &command].concat();
    let hosts = [(); 3].map(|()| shell.start(&args));
    for output in hosts.map(Job::wait).into_iter().chain([shell.run(&args)]) {
        assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    }
    assert_eq!(shell.sandbox.read("bills"), at + "\n");
}

#[test]
fn the_namespace_defaults_to_that_of_the_context() {
    let own = namespace();
    let other = namespace();
    let shell = Shell::new(own.user(&["*"]).unwrap().kubeconfig());
    let job = shell.hold(&["--url", "k8s:"]);
    assert_eq!(own.leases().unwrap().len(), 1);
    for (namespace, code) in [(&own, 75), (&other, 77)] {
        let url = format!("k8s://{}", namespace.name());
        let output = shell.run(&["run", "--url", &url, "--no-wait", "key", "--", "true"]);
        assert_eq!(output.code, Some(code), "{output:?}");
    }
    job.signal(Signal::TERM);
    job.wait();
    assert_eq!(own.leases().unwrap(), [Value::Null; 0]);
}

/// No process observes the Lease for a whole TTL, as with cron.
#[test]
fn a_process_that_tries_once_takes_over_from_a_killed_holder() {
    let shell = Shell::new(namespace().user(&["*"]).unwrap().kubeconfig());
    let job = shell.hold(&["--url", "k8s:", "--ttl", "4s"]);
    job.signal(Signal::KILL);
    job.wait();
    wait_until("a try succeeds", || {
        let output = shell.run(&["run", "--url", "k8s:", "--no-wait", "key", "--", "true"]);
        assert!(matches!(output.code, Some(0 | 75)), "{output:?}");
        std::thread::sleep(Duration::from_millis(300));
        output.code == Some(0)
    });
}

#[test]
fn doctor_names_each_missing_verb_of_the_printed_role() {
    let namespace = namespace();
    let rules = printed_rules(&namespace);
    let verbs: Vec<_> =
        rules[0]["verbs"].as_array().unwrap().iter().map(|verb| verb.as_str().unwrap()).collect();
    let user = namespace.user(&verbs).unwrap();
    let shell = Shell::new(user.kubeconfig());
    let doctor = || shell.run(&["doctor", "--url", "k8s:"]);
    let output = doctor();
    assert_eq!(output.code, Some(0), "{output:?}");

    for missing in &verbs {
        let others: Vec<_> = verbs.iter().copied().filter(|verb| verb != missing).collect();
        user.set_verbs(&others).unwrap();
        let output = doctor();
        let is_essential = ["get", "create", "update"].contains(missing);
        assert_eq!(output.code, Some(if is_essential { 77 } else { 1 }), "{missing}: {output:?}");
        // The error for an essential verb quotes the server.
        let phrase =
            if is_essential { format!("cannot {missing} ") } else { format!("not `{missing}`") };
        let names_it = |line: &str| {
            !line.starts_with("ok") && line.contains(&phrase) && line.contains("lockkit schema k8s")
        };
        assert!(output.stdout.lines().any(names_it), "{missing}: {output:?}");
    }
}

#[test]
fn a_credential_plugin_does_not_get_the_input_of_the_command() {
    let user = namespace().user(&["*"]).unwrap();
    let sandbox = Sandbox::new();
    let plugin = r#"echo "$KUBERNETES_EXEC_INFO" > info; read -r prompt
        echo '{"status": {"token": "'"$(cat "$0")"'"}}'"#;
    let mut config: Value =
        serde_json::from_slice(&std::fs::read(user.kubeconfig()).unwrap()).unwrap();
    config["users"][0]["user"] = json!({ "exec": {
        "apiVersion": "client.authentication.k8s.io/v1",
        "interactiveMode": "IfAvailable",
        "command": "sh",
        "args": ["-c", plugin, user.token_file()],
    } });
    sandbox.write("config", &config.to_string());
    sandbox.write("input", "row 1\nrow 2\n");
    let mut command = sandbox.lockkit(&["run", "--url", "k8s:", "key", "--", "cat"]);
    command.env("KUBECONFIG", "config").stdin(File::open(sandbox.path("input")).unwrap());
    let output = sandbox.start(&mut command).wait();
    assert_eq!(output.stdout, "row 1\nrow 2\n", "{output:?}");
    assert!(sandbox.read("info").contains(r#""interactive":false"#));
}

#[test]
fn compare_has_a_raw_baseline() {
    let cli = Cli::new("");
    let url = new_url();
    let args = ["compare", "--workload", "uncontended", "--duration", "500ms", "--tasks", "2"];
    cli.expect(0, &[&args[..], &["--json", "report", &url]].concat());
    let report: Value = serde_json::from_str(&cli.sandbox.read("report")).unwrap();
    let cost = &report["services"][0]["workloads"]["uncontended"]["cost"];
    assert!(cost["ratio"].as_f64() > Some(0.0), "{report}");
}

#[test]
fn a_kubeconfig_list_may_name_missing_files_and_empty_contexts() {
    let user = Kubernetes::shared().unwrap().default_namespace().user(&["*"]).unwrap();
    let list = format!("missing:empty:{}", user.kubeconfig().display());
    let shell = Shell::new(list.into());
    shell.sandbox.write("empty", "current-context: ''\n");
    let args = ["list", "--url", "k8s://default"];
    assert_eq!(shell.run(&args).code, Some(0));
    let output = Shell::new("missing:absent".into()).run(&args);
    assert!(output.code == Some(64) && output.stderr.contains("`missing`"), "{output:?}");
}
