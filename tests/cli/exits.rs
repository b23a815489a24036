//! The exit codes (CLI-11), standard streams and environment of `lockkit run`.

use crate::sandbox::Sandbox;

#[track_caller]
fn assert_exit_code(script: &str, code: i32) {
    let sandbox = Sandbox::new();
    let output = sandbox.run(&[], script).wait();
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (Some(code), ""),
        "{script}: {}",
        output.stderr
    );
    assert_eq!(sandbox.claims(), 0, "{script}");
}

#[test]
fn the_exit_code_is_propagated() {
    for code in [0, 1, 37, 255] {
        assert_exit_code(&format!("exit {code}"), code);
    }
}

#[test]
fn a_killed_command_exits_with_128_plus_the_signal() {
    assert_exit_code("kill -KILL $$", 128 + 9);
    assert_exit_code("ulimit -c 0; kill -SEGV $$", 128 + 11);
}

/// `--min-hold` must not lock out machines that do have the command.
#[test]
fn a_missing_command_exits_with_127() {
    let sandbox = Sandbox::new();
    for name in ["./no", "no-such-command"] {
        let args = ["run", "--url", &sandbox.url(), "--min-hold", "10s", "key", "--", name];
        let output = sandbox.start(&mut sandbox.lockkit(&args)).wait();
        assert_eq!((output.code, output.stdout.as_str()), (Some(127), ""));
        assert!(
            output.stderr.starts_with(&format!("lockkit: cannot run {name}: ")),
            "{}",
            output.stderr
        );
    }
    assert_eq!(sandbox.run(&["--no-wait"], "exit 3").wait().code, Some(3));
}

/// lockkit is not a shell, so it treats `NAME=value` as the name of the command.
#[test]
fn a_variable_assignment_is_redacted() {
    let sandbox = Sandbox::new();
    let args = ["run", "--url", &sandbox.url(), "key", "--", "PGPASSWORD=s3cret", "pg_dump"];
    let output = sandbox.start(&mut sandbox.lockkit(&args)).wait();
    assert_eq!(output.code, Some(127), "{}", output.stderr);
    assert!(output.stderr.contains("env PGPASSWORD=… COMMAND"), "{}", output.stderr);
    assert!(!output.stderr.contains("s3cret"), "{}", output.stderr);
}

#[test]
fn a_non_executable_command_exits_with_126() {
    let sandbox = Sandbox::new();
    for mode in [0o644, 0o755] {
        // The interpreter is a directory.
        sandbox.write_program("text", "#!/\n", mode);
        let args = ["run", "--url", &sandbox.url(), "key", "--", "./text"];
        let output = sandbox.start(&mut sandbox.lockkit(&args)).wait();
        assert_eq!((output.code, output.stdout.as_str()), (Some(126), ""));
        assert!(output.stderr.starts_with("lockkit: cannot run ./text: "), "{}", output.stderr);
    }
    assert_eq!(sandbox.run(&["--no-wait"], "exit 3").wait().code, Some(3));
}

#[test]
fn the_command_output_is_unchanged() {
    let sandbox = Sandbox::new();
    let output = sandbox.run(&[], "echo out; echo err >&2").wait();
    assert_eq!((output.stdout.as_str(), output.stderr.as_str()), ("out\n", "err\n"));
}

#[test]
fn the_command_inherits_stdin() {
    let sandbox = Sandbox::new();
    sandbox.write("in", "text");
    let args = ["run", "--url", &sandbox.url(), "key", "--", "cat"];
    let input = std::fs::File::open(sandbox.path("in")).unwrap();
    let output = sandbox.start(sandbox.lockkit(&args).stdin(input)).wait();
    assert_eq!((output.code, output.stdout.as_str()), (Some(0), "text"));
}

#[test]
fn the_environment_describes_the_lock() {
    let sandbox = Sandbox::new();
    let script = r#"echo "$LOCKKIT_KEY $LOCKKIT_BACKEND"; echo "$LOCKKIT_FENCE" >> fences"#;
    for _ in 0..3 {
        assert_eq!(sandbox.run(&[], script).wait().stdout, "key sqlite\n");
    }
    let fences: Vec<u64> =
        sandbox.read("fences").lines().map(|fence| fence.parse().unwrap()).collect();
    assert!(fences.len() == 3 && fences.is_sorted_by(|a, b| a < b), "{fences:?}");
}

#[test]
fn an_unusable_store_fails_without_starting_the_command() {
    let sandbox = Sandbox::new();
    std::fs::create_dir(sandbox.path("locks.db")).unwrap();
    let output = sandbox.run(&[], "touch started").wait();
    assert!(matches!(output.code, Some(64 | 69 | 77)), "{output:?}");
    assert!(output.stderr.starts_with("lockkit: ") && output.stdout.is_empty(), "{output:?}");
    assert!(!sandbox.exists("started"));
}

/// lockkit retries while the store is busy, unless `--no-wait` is given.
#[test]
fn a_busy_store_is_retried_within_the_wait_timeout() {
    let sandbox = Sandbox::new();
    assert_eq!(sandbox.run(&[], "true").wait().code, Some(0));
    let (waiting, no_wait) = sandbox.with_store_blocked(|| {
        let waiting = sandbox.run(&["--ttl", "3s"], "true");
        let no_wait = sandbox.run(&["--ttl", "3s", "--no-wait"], "touch started").wait();
        (waiting, no_wait)
    });
    assert_eq!(no_wait.code, Some(69), "{}", no_wait.stderr);
    assert!(!sandbox.exists("started"));
    assert_eq!(waiting.wait().code, Some(0));
}
