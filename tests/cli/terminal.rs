//! `lockkit run` on a pseudo-terminal, which `script` provides.

use std::io::Write;
use std::process::{Command, Stdio};

use crate::sandbox::{Sandbox, eventually};

/// Runs a shell command on a new terminal, and types `keys` once the file `ready` exists. Returns
/// the exit code and the terminal output.
pub(crate) fn run_on_terminal(sandbox: &Sandbox, line: &str, keys: &str) -> (Option<i32>, String) {
    let mut command = Command::new("script");
    command.args(["-qec", line, "/dev/null"]).current_dir(sandbox.path("")).stdin(Stdio::piped());
    command.env("LOCKKIT", env!("CARGO_BIN_EXE_lockkit")).env("LOCKKIT_URL", sandbox.url());
    let mut job = sandbox.start(&mut command);
    sandbox.wait_for("ready");
    job.stdin().write_all(keys.as_bytes()).unwrap();
    let output = job.wait();
    (output.code, output.stdout)
}

#[test]
fn the_command_and_then_the_shell_can_read_the_terminal() {
    let sandbox = Sandbox::new();
    let inner = r#"touch ready; read word; echo "inner: $word""#;
    // The outer shell's `read` succeeds only if its group is back in the foreground.
    let line = format!("\"$LOCKKIT\" run key -- sh -c '{inner}'; read word; echo \"outer: $word\"");
    let (code, screen) = run_on_terminal(&sandbox, &line, "one\ntwo\n");
    assert_eq!(code, Some(0), "{screen}");
    assert!(screen.contains("inner: one") && screen.contains("outer: two"), "{screen}");
}

#[test]
fn ctrl_c_ends_the_command_and_lockkit() {
    let sandbox = Sandbox::new();
    let line = "\"$LOCKKIT\" run key -- sh -c 'touch ready; exec sleep 60'";
    let (code, screen) = run_on_terminal(&sandbox, line, "\u{3}");
    assert_eq!(code, Some(130), "{screen}");
    assert_eq!(sandbox.claims(), 0);
}

#[test]
fn ctrl_z_does_not_suspend_a_holder() {
    let sandbox = Sandbox::new();
    let line = "\"$LOCKKIT\" run key -- sh -c 'touch ready; while ! [ -e go ]; do sleep 0.01; done; exit 6'";
    let sandbox = &sandbox;
    let (code, screen) = std::thread::scope(|scope| {
        let run = scope.spawn(|| run_on_terminal(sandbox, line, "\u{1a}"));
        sandbox.wait_for("ready");
        eventually("lockkit handles Ctrl-Z", || sandbox.read("0.out").contains("not suspended"));
        sandbox.write("go", "");
        run.join().unwrap()
    });
    assert_eq!(code, Some(6), "{screen}");
    assert!(screen.contains("not suspended"), "{screen}");
}
