//! `lockkit compare`.

use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::sandbox::{Output, Sandbox, wait_until};

/// Runs a short comparison.
fn compare(sandbox: &Sandbox, args: &[&str]) -> Output {
    let args = [&["compare", "--duration", "200ms", "--tasks", "3"], args].concat();
    sandbox.start(&mut sandbox.lockkit(&args)).wait()
}

fn report(sandbox: &Sandbox, name: &str) -> Value {
    serde_json::from_str(&sandbox.read(name)).unwrap()
}

#[test]
fn everything_is_measured_and_reported() {
    let sandbox = Sandbox::new();
    let files = ["--json", "r.json", "--markdown", "r.md", "--html", "r.html"];
    let urls = ["sqlite:locks.db", "sqlite:versions.db?strategy=version"];
    let output = compare(&sandbox, &[&files[..], &urls].concat());
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""), "{}", output.stdout);
    let report = report(&sandbox, "r.json");
    assert_eq!((&report["format"], &report["tasks"]), (&1.into(), &3.into()));
    let names: Vec<_> =
        (0..2).map(|index| report["services"][index]["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["sqlite", "sqlite?strategy=version"]);
    for service in report["services"].as_array().unwrap() {
        let workloads = service["workloads"].as_object().unwrap();
        for (name, results) in workloads {
            assert_eq!(results["faults"]["two_holders"], 0, "{name}");
            assert_eq!(results["faults"]["fences_out_of_order"], 0, "{name}");
        }
        let crash = &workloads["crash"];
        for after in crash["free_after_ms"].as_array().unwrap() {
            assert!(after.as_u64() > Some(1000) && after.as_u64() < Some(5000), "{crash}");
        }
        assert!(workloads["uncontended"]["cost"]["ratio"].as_f64() > Some(0.0));
        assert!(workloads["hot_key"]["count"].as_u64() > Some(0));
        assert!(!workloads.contains_key("flash_sale"), "an optional workload ran by default");
        assert!(workloads["handover"]["count"].as_u64() > Some(5));
    }
    let markdown = sandbox.read("r.md");
    let html = sandbox.read("r.html");
    for text in [&output.stdout, &markdown, &html] {
        for part in ["Verdict", "no faults were injected", "Speed", "sqlite?strategy=version"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("locks.db"), "the report reveals a store's location: {text}");
    }
    for text in [&markdown, &html] {
        for part in [
            "What was measured",
            "When two holders are possible",
            "Contended",
            "fairness",
            "Hot key: 3 clients, 5 ms hold",
            "longest wait",
            "timeouts",
            "Capabilities",
        ] {
            assert!(text.contains(part), "{part}: {text}");
            assert!(!output.stdout.contains(part), "{part} is no part of the summary: {output:?}");
        }
    }
    for external_reference in ["http", "src=", "@import", "url("] {
        assert!(!html.contains(external_reference), "{external_reference}");
    }
}

#[test]
fn the_hot_key_workload_runs_on_its_own() {
    let sandbox = Sandbox::new();
    let output =
        compare(&sandbox, &["--workload", "hot-key", "--json", "r.json", "sqlite:locks.db"]);
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    let workloads = &report(&sandbox, "r.json")["services"][0]["workloads"];
    assert!(workloads["contended"].is_null(), "{workloads}");
    let number = |field: &str| workloads["hot_key"][field].as_f64().unwrap();
    assert_eq!((number("hold_ms"), number("timeout_ms")), (5.0, 1000.0));
    assert!(number("count") + number("timeouts") >= 3.0, "{workloads}");
    assert!(number("per_second") <= 200.0, "the key was not held for 5 ms: {workloads}");
    assert!(number("longest_wait_us") > 0.0, "{workloads}");
    assert!((0.33..=1.0).contains(&number("fairness")), "{workloads}");
}

#[test]
fn the_flash_sale_workload_runs_if_selected() {
    let sandbox = Sandbox::new();
    let line =
        "compare --workload flash-sale --duration 1s --tasks 3 --json r.json sqlite:locks.db";
    let args: Vec<_> = line.split(' ').collect();
    let output = sandbox.start(&mut sandbox.lockkit(&args)).wait();
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    assert!(output.stdout.contains("FLASH SALE"), "{}", output.stdout);

    let workloads = &report(&sandbox, "r.json")["services"][0]["workloads"];
    assert!(workloads["contended"].is_null(), "{workloads}");

    let sale = &workloads["flash_sale"];
    let shares: [u32; 3] = serde_json::from_value(sale["shares"].clone()).unwrap();
    let grants: u32 = shares.iter().sum();
    assert_eq!(sale["count"], grants);
    assert_eq!(sale["per_second"], f64::from(grants));
    assert!(grants > 0, "the oversubscribed key was not granted: {sale}");
    assert!(grants <= 200, "the key was not held for 5 ms: {sale}");
    assert!(sale["timeouts"].as_u64() > Some(0), "the key was not oversubscribed: {sale}");
    assert_eq!(sale["faults"]["two_holders"], 0);
}

/// Copies a report, multiplying its uncontended costs by `factor`.
fn scale_costs(sandbox: &Sandbox, from: &str, to: &str, factor: f64) {
    let mut report = report(sandbox, from);
    for service in report["services"].as_array_mut().unwrap() {
        let cost = &mut service["workloads"]["uncontended"]["cost"];
        for part in ["ratio", "noise"] {
            cost[part] = (cost[part].as_f64().unwrap() * factor).into();
        }
    }
    sandbox.write(to, &report.to_string());
}

#[test]
fn only_a_regression_fails_the_baseline_check() {
    let sandbox = Sandbox::new();
    let args = ["--workload", "uncontended", "sqlite:locks.db"];
    let output = compare(&sandbox, &[&args[..], &["--json", "now.json"]].concat());
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    let against = |name| {
        compare(&sandbox, &[&args[..], &["--max-regression", "1000%", "--baseline", name]].concat())
    };
    let output = against("now.json");
    assert_eq!(output.code, Some(0), "{}{}", output.stdout, output.stderr);
    assert!(output.stdout.contains("Compared with the baseline"), "{}", output.stdout);
    assert!(!output.stderr.contains("has no"), "{}", output.stderr);
    let output =
        compare(&sandbox, &[&args[..], &["new=sqlite:new.db", "--baseline", "now.json"]].concat());
    assert!(output.stderr.contains("the baseline has no `new`"), "{}", output.stderr);
    // Simulate a much faster baseline.
    scale_costs(&sandbox, "now.json", "fast.json", 0.001);
    let output = against("fast.json");
    assert_eq!(output.code, Some(1), "{}{}", output.stdout, output.stderr);
    assert_eq!(output.stderr.matches("measuring again").count(), 2, "{}", output.stderr);
    assert!(
        output.stderr.contains("slower than the baseline: sqlite uncontended"),
        "{}",
        output.stderr
    );
}

#[test]
fn invalid_input_exits_with_64() {
    let sandbox = Sandbox::new();
    sandbox.write("text", "no report");
    sandbox.write("new", r#"{"format":2}"#);
    for (flags, hint) in [
        (&["--baseline", "none"][..], "cannot read none"),
        (&["--baseline", "text"], "is not a report from `lockkit compare --json`"),
        (&["--json", "missing/report.json"], "cannot write missing/report.json"),
        (&["--tasks", "1"], "--tasks"),
        (&["--max-regression", "much"], "25%"),
        (&["--max-regression", "0.25"], "25%"),
        (&["memory:"], "`memory:` is not shared"),
        (&["same=sqlite:a.db", "same=sqlite:b.db"], "two stores have the name `same`"),
    ] {
        let output = compare(&sandbox, &[flags, &["sqlite:locks.db"]].concat());
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (Some(64), ""),
            "{flags:?}: {}",
            output.stderr
        );
        assert!(output.stderr.contains(hint), "{flags:?}: {}", output.stderr);
    }
}

#[test]
fn a_terminal_shows_a_progress_bar() {
    let sandbox = Sandbox::new();
    let line = "touch ready; TERM=xterm \"$LOCKKIT\" compare --workload uncontended \
                --duration 200ms sqlite:locks.db";
    let (code, screen) = crate::terminal::run_on_terminal(&sandbox, line, "");
    assert_eq!(code, Some(0), "{screen}");
    let (progress, report) = screen.split_once("Summary").unwrap();
    assert!(progress.contains("%  ETA ") && !report.contains("ETA"), "{screen}");
}

#[test]
fn an_interrupted_run_leaves_no_claims_or_report() {
    let sandbox = Sandbox::new();
    let args = ["compare", "--duration", "10m", "--json", "report.json", "sqlite:locks.db"];
    let job = sandbox.start(&mut sandbox.lockkit(&args));
    // The row with mode -3 is the boot marker, not a claim.
    let claims = "SELECT count(*) FROM lockkit_claims WHERE mode <> -3";
    let table = "SELECT count(*) FROM sqlite_master WHERE name = 'lockkit_claims'";
    wait_until("the table is created", || {
        sandbox.exists("locks.db-wal") && sandbox.query(table) > 0
    });
    let grants = || sandbox.query("SELECT coalesce(max(seq), 0) FROM sqlite_sequence");
    let mut last = grants();
    wait_until("the benchmark starts", || {
        // The first connection makes the sequence jump, whereas each grant adds one.
        let increase = grants() - last;
        last += increase;
        (1..1_000_000).contains(&increase)
    });
    job.signal(Signal::INT);
    let output = job.wait();
    assert_eq!((output.shell_status(), output.stdout.as_str()), (130, ""), "{}", output.stderr);
    assert_eq!(output.stderr, "lockkit: interrupted by signal 2 while measuring\n");
    assert_eq!(sandbox.query(claims), 0);
    assert!(!sandbox.exists("report.json"));
}

#[test]
fn the_ci_script_writes_and_uses_a_baseline() {
    let sandbox = Sandbox::new();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/ci/compare.sh");
    let run = |baseline: &str| {
        let mut command = Command::new(script);
        command.args(["--duration", "200ms", "--workload", "uncontended", "sqlite:locks.db"]);
        command.current_dir(sandbox.path("")).env("LOCKKIT", env!("CARGO_BIN_EXE_lockkit"));
        command.env("BASELINE", baseline).env("MAX_REGRESSION", "1000%");
        sandbox.start(command.env("GITHUB_STEP_SUMMARY", sandbox.path("summary"))).wait()
    };
    // The first run has no baseline yet.
    let output = run("baseline");
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    assert!(sandbox.exists("lock-report/report.html"));
    std::fs::rename(sandbox.path("lock-report/report.json"), sandbox.path("baseline")).unwrap();
    let output = run("baseline");
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    assert!(output.stdout.contains("Compared with the baseline"), "{}", output.stdout);
    assert!(sandbox.read("lock-report/report.md").contains("Against the baseline"));
    assert_eq!(sandbox.read("summary").matches("### Stores compared").count(), 2);
}

#[test]
fn the_ci_script_accepts_an_added_named_lock_but_not_a_dropped_one() {
    let sandbox = Sandbox::new();
    sandbox.write("lockkit.toml", "[lock.a]\nurl = 'sqlite:a.db'\n[lock.b]\nurl = 'sqlite:b.db'\n");
    let run = |locks: &[&str]| {
        let mut command =
            Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/ci/compare.sh"));
        command.args(["--duration", "100ms", "--workload", "uncontended"]).args(locks);
        command.current_dir(sandbox.path("")).env("LOCKKIT", env!("CARGO_BIN_EXE_lockkit"));
        sandbox.start(command.env("BASELINE", "baseline").env("MAX_REGRESSION", "1000000%")).wait()
    };
    let keep_as_baseline = |services: usize| {
        std::fs::rename(sandbox.path("lock-report/report.json"), sandbox.path("baseline")).unwrap();
        assert_eq!(report(&sandbox, "baseline")["services"].as_array().unwrap().len(), services);
    };

    assert_eq!(run(&["--lock", "a"]).code, Some(0));
    keep_as_baseline(1);
    let added = run(&["--lock=a", "--lock=b"]);
    assert_eq!(added.code, Some(0), "{added:?}");
    keep_as_baseline(2);
    let dropped = run(&["--lock", "a"]);
    assert!(
        dropped.code == Some(1) && dropped.stderr.contains("b is in the baseline"),
        "{dropped:?}"
    );
}

#[test]
#[ignore = "full tier: slow"]
fn the_ci_script_starts_its_own_servers() {
    let sandbox = Sandbox::new();
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/ci/compare.sh"));
    command.args(["--duration", "100ms", "--workload", "uncontended"]);
    command.current_dir(sandbox.path("")).env("LOCKKIT", env!("CARGO_BIN_EXE_lockkit"));
    // Starting five servers is slow on a busy machine.
    let output = sandbox.start(&mut command).wait_up_to(Duration::from_secs(180));
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    for service in ["sqlite", "redis", "etcd", "zookeeper", "postgres", "mariadb"] {
        let line = |line: &str| line.trim_start().starts_with(service);
        assert!(output.stdout.lines().any(line), "{service} is not in:\n{}", output.stdout);
    }
}

#[test]
fn flags_select_services_beside_positional_urls() {
    let sandbox = Sandbox::new();
    let config = "[lock.jobs]\nurl = 'sqlite:c.db'\n\
                  [lock.queue]\nurl = 'sqlite:d.db'\nrequire = ['fair']\n";
    sandbox.write("c.toml", config);
    let call = |args: &str| compare(&sandbox, &args.split_whitespace().collect::<Vec<_>>());

    let output = call(
        "--workload handover --json r.json sqlite:a.db --url b=sqlite:b.db --config c.toml --lock jobs",
    );
    assert_eq!(output.code, Some(0), "{output:?}");
    let report = report(&sandbox, "r.json");
    for (index, name) in ["sqlite", "b", "jobs"].into_iter().enumerate() {
        assert_eq!(report["services"][index]["name"], name);
    }

    for (args, cause) in [
        ("", "required"),
        ("--config c.toml sqlite:a.db", "--lock"),
        ("--config c.toml --lock nosuch", "nosuch"),
        ("--config c.toml --lock queue", "fair"),
        ("--config c.toml --lock jobs --require fair", "fair"),
        ("--url a=sqlite:a.db --url a=sqlite:b.db", "two stores"),
    ] {
        let output = call(args);
        assert!(output.code == Some(64) && output.stderr.contains(cause), "{args}: {output:?}");
    }
}
