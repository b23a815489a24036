//! `lockkit inspect`, `list`, `watch` and `release`.

use serde_json::Value;

use crate::sandbox::{Job, Output, Sandbox, wait_until};
use crate::terminal::run_on_terminal;

/// Runs `lockkit SUBCOMMAND --url URL ARGS...` to completion.
fn lockkit(sandbox: &Sandbox, subcommand: &str, args: &[&str]) -> Output {
    let url = sandbox.url();
    let args = [&[subcommand, "--url", &url][..], args].concat();
    sandbox.start(&mut sandbox.lockkit(&args)).wait()
}

/// Starts a process that holds the key until the file `go` exists. Also returns its fencing token.
fn holder(sandbox: &Sandbox) -> (Job, u64) {
    let job = sandbox.run(
        &["--ttl", "3s"],
        "echo $LOCKKIT_FENCE > fence; touch held; while ! [ -e go ]; do sleep 0.01; done",
    );
    sandbox.wait_for("held");
    (job, sandbox.read_number("fence"))
}

#[track_caller]
fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[test]
fn inspect_prints_text_and_json() {
    let sandbox = Sandbox::new();
    let output = lockkit(&sandbox, "inspect", &["key"]);
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (Some(1), format!("`key` is free\n  store  {}\n", sandbox.url()).as_str()),
        "{}",
        output.stderr
    );
    let free = json(&lockkit(&sandbox, "inspect", &["--json", "key"]).stdout);
    assert_eq!((&free["state"], &free["holder"]), (&"free".into(), &Value::Null));
    assert_eq!((&free["store"], &free["last_success"]), (&sandbox.url().into(), &Value::Null));

    let (job, fence) = holder(&sandbox);
    let output = lockkit(&sandbox, "inspect", &["key"]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    let pid = format!("process {} ", job.pid().as_raw_nonzero());
    for part in ["`key` is held\n", &pid, "exclusive", &format!("fencing token  {fence}\n")] {
        assert!(output.stdout.contains(part), "{part}: {}", output.stdout);
    }

    let output = lockkit(&sandbox, "inspect", &["--json", "key"]);
    assert_eq!(output.stdout.lines().count(), 1);
    let held = json(&output.stdout);
    assert_eq!((&held["key"], &held["backend"]), (&"key".into(), &"sqlite".into()));
    let holder = &held["holder"];
    assert_eq!((&holder["mode"], &holder["limit"]), (&"exclusive".into(), &Value::Null));
    assert_eq!((&holder["fence"], &holder["holders"]), (&fence.into(), &1.into()));
    assert!(holder["label"].as_str().unwrap().contains(&pid), "{holder}");
    assert!(holder["expires_in_ms"].as_u64().unwrap() <= 3000, "{holder}");
    assert!(holder["held_for_ms"].is_u64() && holder["token"].is_string(), "{holder}");
}

#[test]
fn a_label_replaces_the_default_description() {
    let sandbox = Sandbox::new();
    let _job = sandbox.run(&["--label", "deploy 42"], "touch held; exec sleep 600");
    sandbox.wait_for("held");
    let held = json(&lockkit(&sandbox, "inspect", &["--json", "key"]).stdout);
    assert_eq!(held["holder"]["label"], "deploy 42");
}

#[test]
fn help_documents_every_json_field() {
    let sandbox = Sandbox::new();
    let help = lockkit(&sandbox, "inspect", &["--help"]).stdout;
    let (_job, _) = holder(&sandbox);
    let printed = json(&lockkit(&sandbox, "inspect", &["--json", "key"]).stdout);
    let fields = |value: &Value| value.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    for name in [fields(&printed), fields(&printed["holder"])].concat() {
        assert!(help.contains(&name), "`{name}` is not in:\n{help}");
    }
}

#[test]
fn release_requires_a_matching_fencing_token() {
    let sandbox = Sandbox::new();
    let output = lockkit(&sandbox, "release", &["--force", "key"]);
    assert_eq!((output.code, output.stdout.as_str()), (Some(1), ""));
    assert_eq!(output.stderr, "lockkit: `key` is not held\n");

    let sandbox = Sandbox::new();
    let (job, fence) = holder(&sandbox);
    let output = lockkit(&sandbox, "release", &["--fence", &(fence + 1).to_string(), "key"]);
    assert_eq!(output.code, Some(1));
    assert!(
        output.stderr.contains(&format!("(fencing token {fence})")),
        "the holder is missing: {}",
        output.stderr
    );
    assert_eq!(sandbox.claims(), 1);

    let output = lockkit(&sandbox, "release", &["--json", "--fence", &fence.to_string(), "key"]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    let printed = json(&output.stdout);
    assert_eq!((&printed["released"], &printed["holder"]["fence"]), (&true.into(), &fence.into()));
    let output = job.wait();
    assert_eq!(output.code, Some(76), "{}", output.stderr);
}

#[test]
fn release_accepts_token_and_force() {
    let sandbox = Sandbox::new();
    let (job, _) = holder(&sandbox);
    let held = json(&lockkit(&sandbox, "inspect", &["--json", "key"]).stdout);
    let token = held["holder"]["token"].as_str().unwrap();
    let output = lockkit(&sandbox, "release", &["--token", token, "key"]);
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    assert!(
        output.stdout.starts_with("`key` was force-released; it was held by"),
        "{}",
        output.stdout
    );
    assert_eq!(job.wait().code, Some(76));

    let sandbox = Sandbox::new();
    let (job, _) = holder(&sandbox);
    assert_eq!(lockkit(&sandbox, "release", &["--force", "key"]).code, Some(0));
    assert_eq!(job.wait().code, Some(76));
}

#[test]
fn release_prompts_on_a_terminal() {
    let sandbox = Sandbox::new();
    let (job, _) = holder(&sandbox);
    let line = "touch ready; \"$LOCKKIT\" release --force key";
    let (code, screen) = run_on_terminal(&sandbox, line, "\n");
    assert_eq!(code, Some(1), "{screen}");
    assert!(screen.contains("`key` is held") && screen.contains("[y/N]"), "{screen}");
    assert!(screen.contains("nothing was released"), "{screen}");
    assert_eq!(sandbox.claims(), 1);
    let (code, screen) = run_on_terminal(&sandbox, line, "y\n");
    assert_eq!(code, Some(0), "{screen}");
    assert_eq!(job.wait().code, Some(76));

    let sandbox = Sandbox::new();
    let (job, _) = holder(&sandbox);
    let (code, screen) = run_on_terminal(&sandbox, &format!("{line} --yes"), "");
    assert_eq!(code, Some(0), "{screen}");
    assert!(!screen.contains("[y/N]"), "{screen}");
    assert_eq!(job.wait().code, Some(76));
}

#[test]
fn watch_prints_each_change_once() {
    let sandbox = Sandbox::new();
    let url = sandbox.url();
    let args = ["watch", "--url", &url, "--every", "20ms", "--json", "key"];
    let watch = sandbox.start(&mut sandbox.lockkit(&args));
    let states = || {
        let lines = watch.stdout();
        let lines = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.map(|line| line["state"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    wait_until("watch reports a free key", || states() == ["free"]);
    let (job, _) = holder(&sandbox);
    wait_until("watch reports the holder", || states() == ["free", "held"]);
    sandbox.write("go", "");
    assert_eq!(job.wait().code, Some(0));
    wait_until("watch reports the release", || states() == ["free", "held", "free"]);
    watch.signal(rustix::process::Signal::INT);
    assert_eq!(watch.wait().signal, Some(2));
}

/// `watch` must detect the closed pipe even though it has nothing more to print.
#[test]
fn watch_exits_when_stdout_is_closed() {
    let sandbox = Sandbox::new();
    let mut command = std::process::Command::new("sh");
    command.args(["-c", "\"$LOCKKIT\" watch --every 20ms key | head -1"]);
    command.env("LOCKKIT", env!("CARGO_BIN_EXE_lockkit")).env("LOCKKIT_URL", sandbox.url());
    let output = sandbox.start(command.current_dir(sandbox.path(""))).wait();
    assert!(output.stdout.ends_with(" free\n") && output.has_only_warnings(), "{output:?}");
}

#[test]
fn keys_are_listed_with_their_holders() {
    let sandbox = Sandbox::new();
    assert_eq!(sandbox.run(&[], "true").wait().code, Some(0));
    let output = lockkit(&sandbox, "list", &[]);
    assert_eq!((output.code, output.stdout.as_str(), output.stderr.as_str()), (Some(0), "", ""));
    let hold = |key: &str, file: &str| {
        let script = format!("touch {file}; exec sleep 600");
        let url = sandbox.url();
        let args = ["run", "--url", &url, key, "--", "sh", "-c", &script];
        let job = sandbox.start(&mut sandbox.lockkit(&args));
        sandbox.wait_for(file);
        job
    };
    let jobs = [hold("web:b\n", "b"), hold("web:a", "a"), hold("db", "db")];
    let output = lockkit(&sandbox, "list", &["web:"]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    let lines: Vec<_> = output.stdout.lines().collect();
    assert_eq!(lines.len(), 3, "{}", output.stdout);
    assert!(lines[0].starts_with("KEY      MODE       AGE "), "{}", output.stdout);
    assert!(lines[1].starts_with("web:a    exclusive  "), "{}", output.stdout);
    assert!(lines[1].contains("  lockkit run, process "), "{}", output.stdout);
    assert!(lines[2].starts_with("web:b\\n  exclusive  "), "{}", output.stdout);

    let printed = lockkit(&sandbox, "list", &["--json"]).stdout;
    let keys: Vec<_> = printed.lines().map(|line| json(line)["key"].clone()).collect();
    assert_eq!(keys, ["db", "web:a", "web:b\n"]);
    assert!(json(printed.lines().next().unwrap())["holder"]["fence"].is_u64(), "{printed}");

    let output = lockkit(&sandbox, "list", &["--limit", "2"]);
    assert_eq!((output.code, output.stdout.lines().skip(1).count()), (Some(0), 2));
    assert!(output.stderr.contains("more than 2 keys"), "{}", output.stderr);
    drop(jobs);
}

#[test]
fn invalid_arguments_exit_with_64() {
    let sandbox = Sandbox::new();
    for (subcommand, args, hint) in [
        ("inspect", &[""][..], "key"),
        ("inspect", &[], "KEY"),
        ("list", &["--limit", "0"], "--limit"),
        ("release", &["key"], "--fence"),
        ("release", &["--fence", "1", "--force", "key"], "--force"),
        ("release", &["--token", "x", "key"], "32 hexadecimal digits"),
        ("watch", &["--every", "0s", "key"], "greater than zero"),
    ] {
        let output = lockkit(&sandbox, subcommand, args);
        assert_eq!((output.code, output.stdout.as_str()), (Some(64), ""), "{subcommand} {args:?}");
        assert!(output.stderr.contains(hint), "{subcommand} {args:?}: {}", output.stderr);
    }
    assert!(!sandbox.exists("locks.db"), "a usage error created the store");
}
