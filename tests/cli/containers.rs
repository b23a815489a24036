//! `lockkit run` as PID 1, and without a usable `/proc`.

use std::process::Command;

use rustix::process::Signal;

use crate::sandbox::{Job, Sandbox, is_running, wait_until};
use crate::terminal::{PROMPT, run_on_terminal};

/// Runs a shell script in new namespaces.
fn unshare(sandbox: &Sandbox, flags: &[&str], script: &str) -> Job {
    let mut command = Command::new("unshare");
    command.arg("--map-root-user").args(flags).args(["bash", "-c", script]);
    command.env("LOCKKIT", env!("CARGO_BIN_EXE_lockkit")).env("LOCKKIT_URL", sandbox.url());
    sandbox.start(command.current_dir(sandbox.path("")))
}

const PID_1: [&str; 3] = ["--pid", "--kill-child", "--mount-proc"];
/// Keeps only the boot ID, which SQLite locks need.
const HIDE_PROC: &str = "dir=/proc/sys/kernel/random; id=$(cat $dir/boot_id); \
                         mount -t tmpfs none /proc; mkdir -p $dir; echo $id > $dir/boot_id";

/// lockkit inherits one child, and adopts another, that the command did not start.
#[test]
fn as_pid_1_lockkit_reaps_orphans_but_keeps_the_exit_code() {
    let sandbox = Sandbox::new();
    let step = "touch go; for pid in $(cat pids); do \
                while [ -e /proc/$pid ]; do sleep 0.01; done; done; exit 7";
    sandbox.write("step", step);
    sandbox.write("orphan", "until [ -e go ]; do sleep 0.01; done");
    let script = r#"sh orphan & echo $! > pids; (sh orphan & echo $! >> pids)
                    exec "$LOCKKIT" run key -- sh step"#;
    let output = unshare(&sandbox, &PID_1, script).wait();
    assert_eq!((output.code, sandbox.claims()), (Some(7), 0), "{output:?}");
}

/// PID 1 cannot terminate itself with a signal.
#[test]
fn as_pid_1_lockkit_exits_with_130_after_sigint() {
    let sandbox = Sandbox::new();
    let script = r#"exec "$LOCKKIT" run key -- sh -c 'kill -INT 1; exec sleep 60'"#;
    let output = unshare(&sandbox, &PID_1, script).wait();
    assert_eq!((output.code, sandbox.claims()), (Some(130), 0), "{output:?}");
}

#[test]
fn without_proc_the_group_is_killed_with_lockkit() {
    let sandbox = Sandbox::new();
    let script = format!(
        r#"{HIDE_PROC}; exec "$LOCKKIT" run key -- sh -c 'sleep 60 & echo $! > inner; wait'"#
    );
    let job = unshare(&sandbox, &["--mount"], &script);
    let inner = sandbox.read_pid("inner");
    wait_until("lockkit warns", || job.stderr().contains("warning: /proc"));
    job.signal(Signal::KILL);
    wait_until("the command's child exits", || !is_running(inner));
}

/// There is no witness then.
#[test]
fn without_cat_a_signal_to_lockkit_and_its_supervisor_is_forwarded() {
    let sandbox = Sandbox::new();
    let script = r#"for cat in $(type -ap cat); do mount --bind /dev/null $cat || exit; done
                    exec "$LOCKKIT" run key -- sh -c 'kill $PPID 1; exec sleep 60'"#;
    let output = unshare(&sandbox, &PID_1, script).wait();
    assert_eq!((output.code, output.stderr.as_str()), (Some(143), ""));
}

/// Its process IDs would refer to other processes.
#[test]
fn the_proc_of_another_pid_namespace_is_not_used() {
    let sandbox = Sandbox::new();
    let script = r#"exec "$LOCKKIT" run --max-hold 100ms key -- sleep 60"#;
    let output = unshare(&sandbox, &["--pid", "--kill-child"], script).wait();
    assert_eq!((output.code, output.warnings_with("/proc")), (Some(76), 1), "{output:?}");
}

/// Without `/proc`, lockkit finds its executable by the name under which it was started.
#[test]
fn the_command_does_not_run_without_a_supervisor() {
    let sandbox = Sandbox::new();
    let script = format!(r#"{HIDE_PROC}; exec -a no-such-name "$LOCKKIT" run key -- touch ran"#);
    let output = unshare(&sandbox, &["--mount"], &script).wait();
    assert_eq!((output.code, sandbox.claims()), (Some(70), 0), "{output:?}");
    assert!(output.stderr.contains("supervisor") && !sandbox.exists("ran"), "{output:?}");
}

/// This also covers the way in which other systems give the terminal to the command.
#[test]
fn without_proc_the_command_and_then_the_shell_can_read_the_terminal() {
    for wrapper in ["", r#""$LOCKKIT" run inner --"#] {
        let sandbox = Sandbox::new();
        let caller =
            format!(r#"{HIDE_PROC}; "$LOCKKIT" run key -- {wrapper} sh -c '{PROMPT}'; {PROMPT}"#);
        sandbox.write("caller", &caller);
        let line = "unshare --map-root-user --mount sh caller";
        let (_, screen) = run_on_terminal(&sandbox, line, "one\ntwo\n");
        assert!(screen.contains("got one") && screen.contains("got two"), "{wrapper}: {screen}");
    }
}
