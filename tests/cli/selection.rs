//! A configuration mistake must not silently select another store.

use crate::sandbox::{Output, Sandbox};

const RUN: [&str; 4] = ["key", "--", "echo", "ran"];

/// Runs `echo ran` under a lock. The default store is in the directory `state`.
fn run(sandbox: &Sandbox, flags: &[&str], variables: &[(&str, &str)]) -> Output {
    let mut command = sandbox.lockkit(&[&["run"], flags, &RUN].concat());
    command.env("XDG_STATE_HOME", sandbox.path("state")).envs(variables.iter().copied());
    sandbox.start(&mut command).wait()
}

#[track_caller]
fn assert_quiet(output: Output) {
    assert_eq!((output.code, &*output.stdout, &*output.stderr), (Some(0), "ran\n", ""));
}

#[track_caller]
fn assert_warns(output: Output, text: &str) {
    assert_eq!((output.code, &*output.stdout), (Some(0), "ran\n"), "{output:?}");
    assert!(output.has_only_warnings(), "{output:?}");
    assert_eq!(output.warnings_with(text), 1, "expected one warning: {output:?}");
}

#[test]
fn white_space_around_a_url_selects_the_same_store() {
    let sandbox = Sandbox::new();
    let _holder = sandbox.run(&[], "touch held; exec sleep 600");
    sandbox.wait_for("held");
    for (before, after) in [("", "\n"), ("", "\r"), (" \t", " ")] {
        let url = format!("{before}{}{after}", sandbox.url());
        sandbox.write("lockkit.toml", &format!("[lock.a]\nurl = {url:?}"));
        for output in [
            run(&sandbox, &["--no-wait", "--url", &url], &[]),
            run(&sandbox, &["--no-wait"], &[("LOCKKIT_URL", &url)]),
            run(&sandbox, &["--no-wait", "--lock", "a"], &[]),
            run(&sandbox, &["--no-wait", "--lock", "a"], &[("LOCKKIT_LOCK_A_URL", &url)]),
        ] {
            assert_eq!(output.code, Some(75), "two holders with {url:?}: {output:?}");
        }
    }
}

#[test]
fn line_endings_and_byte_order_marks_select_the_same_store() {
    let sandbox = Sandbox::new();
    let _holder = sandbox.run(&[], "touch held; exec sleep 600");
    sandbox.wait_for("held");
    let url = sandbox.url();
    for (flag, text) in [
        ("--env-file", format!("LOCKKIT_URL={url}\rOTHER=1\r")),
        ("--env-file", format!("\u{feff}LOCKKIT_URL=\"{url} \"\r\n")),
        ("--url-file", format!("\u{feff}{url}\r\n")),
    ] {
        sandbox.write("file", &text);
        let output = run(&sandbox, &["--no-wait", flag, "file"], &[]);
        assert_eq!(output.code, Some(75), "{text:?}: {output:?}");
    }
}

/// The crash workload passes the URL to other processes.
#[test]
fn compare_accepts_white_space_around_a_url() {
    let sandbox = Sandbox::new();
    let url = format!("named={}\n", sandbox.url());
    let args = ["compare", "--tasks", "2", "--workload", "crash", &url];
    let output = sandbox.start(&mut sandbox.lockkit(&args)).wait();
    assert_eq!(output.code, Some(0), "{output:?}");
}

#[test]
fn an_empty_url_is_an_error() {
    let sandbox = Sandbox::new();
    sandbox.write("a.toml", &format!("[lock.a]\nurl = {:?}", sandbox.url()));
    for blank in ["", " "] {
        for (name, flags) in [
            ("LOCKKIT_URL", &["--env-file", "env"][..]),
            ("LOCKKIT_URL_FILE", &["--env-file", "env"]),
            ("LOCKKIT_LOCK_A_URL", &["--env-file", "env", "--config", "a.toml", "--lock", "a"]),
        ] {
            sandbox.write("env", &format!("{name}='{blank}'"));
            let in_file = run(&sandbox, flags, &[]);
            sandbox.write("env", &format!("{name}={}", sandbox.url()));
            for output in [in_file, run(&sandbox, flags, &[(name, blank)])] {
                assert_eq!(output.code, Some(64), "an empty {name} was accepted: {output:?}");
                assert!(
                    output.stderr.contains(name) && output.stderr.contains("is empty"),
                    "{output:?}"
                );
            }
        }
        assert_eq!(run(&sandbox, &["--url", blank], &[]).code, Some(64));
    }
    assert!(!sandbox.exists("state") && !sandbox.exists("locks.db"));
}

#[test]
fn an_empty_variable_is_ignored_if_another_source_takes_precedence() {
    let sandbox = Sandbox::new();
    let url = sandbox.url();
    sandbox.write("url", &url);
    sandbox.write("env", "LOCKKIT_URL=");
    assert_quiet(run(&sandbox, &["--url", &url], &[("LOCKKIT_URL", "")]));
    assert_quiet(run(&sandbox, &[], &[("LOCKKIT_URL_FILE", "url"), ("LOCKKIT_URL", "")]));
    let variables = [("LOCKKIT_URL_FILE", ""), ("LOCKKIT_URL", &url)];
    assert_warns(run(&sandbox, &[], &variables), "LOCKKIT_URL_FILE is empty");
    assert_quiet(run(&sandbox, &["--env-file", "env"], &[("LOCKKIT_URL", &url)]));
}

#[test]
fn the_default_store_warns_only_if_there_is_unused_configuration() {
    let sandbox = Sandbox::new();
    assert_quiet(run(&sandbox, &[], &[]));
    sandbox.write("env", "OTHER_URL=x");
    assert_warns(run(&sandbox, &["--env-file", "env"], &[]), "sets neither LOCKKIT_URL");
    for name in ["LOCKKIT_CONFIG", "LOCKKIT_LOCK_A_URL"] {
        assert_warns(run(&sandbox, &[], &[(name, "x")]), name);
    }
    sandbox.write("lockkit.toml", "");
    assert_warns(run(&sandbox, &[], &[]), "lockkit.toml");
    assert_quiet(run(&sandbox, &[], &[("LOCKKIT_CONFIG", "x"), ("LOCKKIT_URL", &sandbox.url())]));
}

#[test]
fn an_empty_config_variable_warns() {
    let sandbox = Sandbox::new();
    sandbox.write("lockkit.toml", &format!("[lock.a]\nurl = {:?}", sandbox.url()));
    assert_warns(run(&sandbox, &["--lock", "a"], &[("LOCKKIT_CONFIG", "")]), "LOCKKIT_CONFIG");
}

#[test]
fn a_relative_sqlite_path_warns_if_it_comes_from_a_file() {
    let sandbox = Sandbox::new();
    sandbox.write("lockkit.toml", "[lock.a]\nurl = 'sqlite:locks.db'");
    sandbox.write("url", "sqlite:locks.db");
    sandbox.write("env", "LOCKKIT_URL=sqlite:locks.db");
    for flags in [["--lock", "a"], ["--url-file", "url"], ["--env-file", "env"]] {
        assert_warns(run(&sandbox, &flags, &[]), "relative");
    }
    assert_quiet(run(&sandbox, &["--url", "sqlite:locks.db"], &[]));
    assert_quiet(run(&sandbox, &["--env-file", "env"], &[("LOCKKIT_URL", "sqlite:locks.db")]));
}

#[test]
fn a_warning_cannot_control_the_terminal() {
    let sandbox = Sandbox::new();
    let name = "a\x1b[2J\nb";
    sandbox.write(name, "");
    assert_warns(run(&sandbox, &["--env-file", name], &[]), r"a\u{1b}[2J\nb");
    let mut doctor = sandbox.lockkit(&["doctor", "--env-file", name]);
    let output = sandbox.start(doctor.env("XDG_STATE_HOME", sandbox.path("state"))).wait();
    assert_eq!((output.code, &*output.stderr), (Some(1), ""));
    assert_eq!(output.stdout.matches(r"a\u{1b}[2J\nb").count(), 1, "{output:?}");
}

#[test]
fn a_bare_variable_in_an_env_file_warns() {
    let sandbox = Sandbox::new();
    let url = sandbox.url();
    let with_file = |text: String| {
        sandbox.write("env", &text);
        run(&sandbox, &["--env-file", "env"], &[])
    };
    assert_warns(with_file(format!("LOCKKIT_URL={url}-$STAGE\n")), "does not expand");
    assert_quiet(with_file(format!("LOCKKIT_URL='{url}-$STAGE'\n")));
    assert_quiet(with_file(format!("LOCKKIT_URL={url}\nDATA=$HOME/data\n")));
}
