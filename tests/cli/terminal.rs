//! `lockkit run` on a pseudo-terminal, which `script` provides.

use std::io::Write;
use std::process::{Command, Stdio};

use crate::sandbox::{Job, Sandbox, wait_until};

/// Starts a shell command on a new terminal.
fn start_on_terminal(sandbox: &Sandbox, line: &str) -> Job {
    let mut command = Command::new("script");
    command.args(["-qec", line, "/dev/null"]).current_dir(sandbox.path("")).stdin(Stdio::piped());
    command.env("LOCKKIT", env!("CARGO_BIN_EXE_lockkit")).env("LOCKKIT_URL", sandbox.url());
    sandbox.start(&mut command)
}

fn press(job: &mut Job, keys: &str) {
    job.stdin().write_all(keys.as_bytes()).unwrap();
}

#[track_caller]
fn wait_for_text(job: &Job, text: &str) {
    wait_until(&format!("the terminal shows {text:?}"), || job.stdout().contains(text));
}

/// Runs a shell command on a new terminal, and types `keys` once the file `ready` exists. Returns
/// the exit code and the terminal output.
pub(crate) fn run_on_terminal(sandbox: &Sandbox, line: &str, keys: &str) -> (Option<i32>, String) {
    let mut job = start_on_terminal(sandbox, line);
    sandbox.wait_for("ready");
    press(&mut job, keys);
    let output = job.wait();
    (output.code, output.stdout)
}

/// A script that reads a line from the terminal.
pub(crate) const PROMPT: &str = r#"touch ready; read word; echo "got $word""#;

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
        wait_until("lockkit handles Ctrl-Z", || sandbox.read("0.out").contains("not suspended"));
        sandbox.write("go", "");
        run.join().unwrap()
    });
    assert_eq!(code, Some(6), "{screen}");
    assert!(screen.contains("not suspended"), "{screen}");
}

#[cfg(target_os = "linux")]
#[test]
fn a_wrapped_command_can_read_the_terminal() {
    for wrapper in ["\"$LOCKKIT\" run inner --", "timeout --foreground 1h"] {
        let sandbox = Sandbox::new();
        let line = format!("\"$LOCKKIT\" run key -- {wrapper} sh -c '{PROMPT}'; true");
        let (_, screen) = run_on_terminal(&sandbox, &line, "yes\n");
        assert!(screen.contains("got yes"), "{wrapper}: {screen}");
    }
}

/// bash continues after Ctrl-C unless SIGINT terminated its child.
#[cfg(target_os = "linux")]
#[test]
fn ctrl_c_stops_the_calling_script() {
    for command in [
        "sh -c 'touch ready; exec sleep 60'",
        "sh -c 'read word; touch ready; read word'",
        "timeout 1h sh -c 'touch ready; exec sleep 60'",
        "\"$LOCKKIT\" run inner -- sh -c 'touch ready; exec sleep 60'",
    ] {
        let sandbox = Sandbox::new();
        sandbox.write("caller", &format!("\"$LOCKKIT\" run key -- {command}; touch continued"));
        let mut job = start_on_terminal(&sandbox, "exec bash caller");
        press(&mut job, "word\n");
        sandbox.wait_for("ready");
        press(&mut job, "\u{3}");
        let output = job.wait();
        assert!(!sandbox.exists("continued"), "{command}: {output:?}");
        assert_eq!((output.code, sandbox.claims()), (Some(130), 0), "{command}: {output:?}");
    }
}

#[test]
fn ctrl_c_stops_a_script_that_waits_for_the_lock() {
    let sandbox = Sandbox::new();
    let _holder = sandbox.run(&[], "touch held; exec sleep 60");
    sandbox.wait_for("held");
    sandbox.write("caller", "\"$LOCKKIT\" run --heartbeat 50ms key -- true; touch continued");
    let mut job = start_on_terminal(&sandbox, "exec bash caller");
    wait_for_text(&job, "waiting for `key`");
    press(&mut job, "\u{3}");
    let output = job.wait();
    assert!(output.code == Some(130) && !sandbox.exists("continued"), "{output:?}");
}

/// Many programs skip their clean-up after a second SIGINT. lockkit is suspended until the command
/// has handled the first, so that a second would not be merged with it.
#[cfg(target_os = "linux")]
#[test]
fn ctrl_c_reaches_the_command_once_but_kill_is_forwarded() {
    use rustix::process::{Signal, kill_process};

    let sandbox = Sandbox::new();
    let step = "trap 'echo int >> got' INT; trap 'echo usr1 >> got' USR1; touch ready; \
                until [ -e go ]; do sleep 0.01; done; exit 3";
    sandbox.write("step", step);
    sandbox.write("start", "echo $$ > lockkit; exec \"$LOCKKIT\" run key -- sh step");
    let mut job = start_on_terminal(&sandbox, "trap : INT; sh start; exit $?");
    sandbox.wait_for("ready");
    let lockkit = sandbox.read_pid("lockkit");
    let signal_and_expect = |signal, expected: &str| {
        kill_process(lockkit, signal).unwrap();
        wait_until("the command handles the signal", || sandbox.read("got").ends_with(expected));
    };
    signal_and_expect(Signal::USR1, "usr1\n");
    kill_process(lockkit, Signal::STOP).unwrap();
    press(&mut job, "\u{3}");
    wait_until("the command handles Ctrl-C", || sandbox.read("got").ends_with("int\n"));
    kill_process(lockkit, Signal::CONT).unwrap();
    signal_and_expect(Signal::USR1, "usr1\n");
    signal_and_expect(Signal::INT, "int\n");
    sandbox.write("go", "");
    assert_eq!(job.wait().code, Some(3));
    assert_eq!(sandbox.read("got"), "usr1\nint\nusr1\nint\n");
}

/// Ctrl-Z suspends the calling script, which leaves lockkit and the command in the background.
#[cfg(target_os = "linux")]
#[test]
fn fg_returns_the_terminal_to_the_command() {
    for (start, keys) in [("bash caller\n", "\u{1a}"), ("bash caller &\n", "")] {
        let sandbox = Sandbox::new();
        let caller = format!("\"$LOCKKIT\" run key -- sh -c '{PROMPT}'; echo \"status $?\"");
        sandbox.write("caller", &caller);
        let mut job = start_on_terminal(&sandbox, "HISTFILE= exec bash --norc -i");
        press(&mut job, start);
        sandbox.wait_for("ready");
        press(&mut job, keys);
        wait_for_text(&job, "lockkit is in the background");
        wait_for_job_to_stop(&mut job);
        assert_eq!(sandbox.claims(), 1);
        press(&mut job, "fg\nyes\n");
        wait_for_text(&job, "got yes");
        wait_for_text(&job, "status 0");
    }
}

/// `fg` resumes a job only if the shell has noticed that it is suspended.
#[cfg(target_os = "linux")]
fn wait_for_job_to_stop(shell: &mut Job) {
    press(shell, "until [ -n \"$(jobs -s)\" ]; do sleep 0.01; done; echo stopped-$?\n");
    wait_for_text(shell, "stopped-0");
}

/// An interactive shell moves its own process group to the foreground.
#[cfg(target_os = "linux")]
#[test]
fn the_terminal_is_restored_after_the_command_is_killed() {
    let sandbox = Sandbox::new();
    let line = format!(
        "modes=$(stty -g); HISTFILE= \"$LOCKKIT\" run key -- bash --norc -ic 'stty -echo; kill -9 $$'; \
         [ $modes = $(stty -g) ] && {{ {PROMPT}; }}"
    );
    let (_, screen) = run_on_terminal(&sandbox, &line, "yes\n");
    assert!(screen.contains("got yes"), "{screen}");
}

/// The command is in the killed group, but the supervisor must not be.
#[cfg(target_os = "linux")]
#[test]
fn killing_the_foreground_group_also_kills_other_groups() {
    let sandbox = Sandbox::new();
    let step = "setsid sh -c 'echo $$ > daemon; exec sleep 60' & echo $PPID > supervisor; wait";
    sandbox.write("step", step);
    let _job = start_on_terminal(&sandbox, "echo $$ > group; exec \"$LOCKKIT\" run key -- sh step");
    let [group, daemon, supervisor] =
        ["group", "daemon", "supervisor"].map(|f| sandbox.read_pid(f));
    wait_until("the supervisor leaves the group", || {
        rustix::process::getpgid(Some(supervisor)) == Ok(supervisor)
    });
    rustix::process::kill_process_group(group, rustix::process::Signal::KILL).unwrap();
    wait_until("the daemon exits", || !crate::sandbox::is_running(daemon));
}
