//! Processes that outlive the command (CLI-07, CLI-08), and inherited file descriptors.

use rustix::process::{Signal, kill_process};

use crate::sandbox::{Sandbox, is_running, supervisor_of, wait_until};

#[test]
fn a_daemon_delays_neither_release_nor_exit() {
    let sandbox = Sandbox::new();
    // The daemon starts a new session and keeps stdout open.
    let job = sandbox.run(&[], "setsid sh -c 'echo $$ > daemon; exec sleep 60' & while ! [ -s daemon ]; do sleep 0.01; done");
    let output = job.wait();
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    let daemon = sandbox.read_pid("daemon");
    assert!(is_running(daemon), "the daemon was killed");
    assert_eq!(sandbox.claims(), 0);
    assert_eq!(sandbox.run(&["--no-wait"], "true").wait().code, Some(0));
    kill_process(daemon, Signal::KILL).unwrap();
}

#[test]
fn a_background_job_continues_without_the_lock() {
    let sandbox = Sandbox::new();
    let output = sandbox.run(&[], "sleep 60 & echo $! > job").wait();
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    let job = sandbox.read_pid("job");
    assert_eq!(sandbox.claims(), 0);
    assert_eq!(sandbox.run(&["--no-wait"], "true").wait().code, Some(0));
    assert!(is_running(job));
    kill_process(job, Signal::KILL).unwrap();
}

/// Starts two processes that only SIGKILL ends: a member of the command's group, and an orphan in
/// another session.
#[cfg(target_os = "linux")]
const STUBBORN: &str = r#"
    ulimit -c 0
    step='trap "" HUP INT QUIT TERM; echo $$ > $0; exec sleep 60'
    (setsid sh -c "$step" orphan &)
    sh -c "$step" member &
    echo $$ > command
    exec sleep 60"#;

#[cfg(target_os = "linux")]
#[test]
fn no_descendant_survives_a_signal() {
    let to_lockkit = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM].map(|s| (s, "lockkit"));
    let to_others = [(Signal::KILL, "command"), (Signal::KILL, "supervisor")];
    for (signal, target) in to_lockkit.into_iter().chain(to_others) {
        let sandbox = Sandbox::new();
        let job = sandbox.run(&["--grace", "50ms"], STUBBORN);
        let pids = ["command", "member", "orphan"].map(|name| sandbox.read_pid(name));
        let pid = match target {
            "command" => pids[0],
            "supervisor" => supervisor_of(&job),
            _ => job.pid(),
        };
        kill_process(pid, signal).unwrap();
        let output = job.wait();
        assert_eq!(output.shell_status(), 128 + signal.as_raw(), "{target}: {output:?}");
        assert_eq!(
            pids.map(is_running),
            [false; 3],
            "a descendant survived {signal:?} to {target}"
        );
        assert_eq!(sandbox.claims(), 0);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn no_descendant_survives_a_loss() {
    let sandbox = Sandbox::new();
    let job = sandbox.run(&["--ttl", "6s"], STUBBORN);
    let pids = ["command", "member", "orphan"].map(|name| sandbox.read_pid(name));
    sandbox.query("DELETE FROM lockkit_claims WHERE key = CAST('key' AS BLOB) RETURNING 1");
    assert_eq!(job.wait().code, Some(76));
    assert_eq!(pids.map(is_running), [false; 3]);
}

#[cfg(target_os = "linux")]
#[test]
fn no_descendant_survives_if_lockkit_is_killed_or_suspended() {
    for signal in [Signal::KILL, Signal::STOP] {
        let sandbox = Sandbox::new();
        let job = sandbox.run(&["--ttl", "3s"], STUBBORN);
        let pids = ["command", "member", "orphan"].map(|name| sandbox.read_pid(name));
        job.signal(signal);
        wait_until("the descendants exit", || pids.map(is_running) == [false; 3]);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_descendant_in_another_group_cleans_up_under_the_lock() {
    for (flags, signal) in
        [(&[][..], Some(Signal::TERM)), (&[], Some(Signal::HUP)), (&["--max-hold", "2s"], None)]
    {
        let sandbox = Sandbox::new();
        let lockkit = env!("CARGO_BIN_EXE_lockkit");
        let url = sandbox.url();
        let step = format!(
            "trap '\"{lockkit}\" inspect --url \"{url}\" key && touch held; exit' TERM; \
             sleep 60 & touch ready; wait"
        );
        sandbox.write("step", &step);
        let job = sandbox.run(flags, "setsid sh step; true");
        if let Some(signal) = signal {
            sandbox.wait_for("ready");
            job.signal(signal);
        }
        let output = job.wait();
        assert!(sandbox.exists("held"), "{flags:?} {signal:?}: {output:?}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn after_sigterm_the_command_decides_when_its_tasks_end() {
    let sandbox = Sandbox::new();
    sandbox.write("task", "touch ready; while ! [ -e go ]; do sleep 0.01; done; touch finished");
    let job = sandbox.run(&[], "trap 'touch go' TERM; setsid sh task & wait; wait");
    sandbox.wait_for("ready");
    job.signal(Signal::TERM);
    let output = job.wait();
    assert!(sandbox.exists("finished"), "the task was signalled: {output:?}");
}

/// Each generation forks the next and exits, so a listing of processes often shows none of them.
#[cfg(target_os = "linux")]
#[test]
fn a_process_that_keeps_forking_does_not_escape() {
    for signal in [Signal::TERM, Signal::KILL] {
        let sandbox = Sandbox::new();
        // The chain also ends when the sandbox is deleted.
        sandbox.write("hop", "setsid sh hop &");
        let script = "exec 3> alive; flock 3; (trap '' TERM; sh hop); touch ready; exec sleep 60";
        let job = sandbox.run(&["--grace", "0s"], script);
        sandbox.wait_for("ready");
        job.signal(signal);
        job.wait();
        let alive = std::fs::File::open(sandbox.path("alive")).unwrap();
        wait_until("the last generation exits", || alive.try_lock().is_ok());
    }
}

/// lockkit inherits the children of a shell that executes it.
#[test]
fn a_process_that_the_command_did_not_start_is_not_signalled() {
    for kill_supervisor in [false, cfg!(target_os = "linux")] {
        let sandbox = Sandbox::new();
        let mut command = std::process::Command::new("sh");
        command.args(["-c", "sleep 60 & echo $! > sibling; exec \"$@\"", "sh"]);
        command.args([env!("CARGO_BIN_EXE_lockkit"), "run", "--url", &sandbox.url(), "key", "--"]);
        command.args(["sh", "-c", "touch ready; exec sleep 60"]);
        let job = sandbox.start(command.current_dir(sandbox.path("")));
        sandbox.wait_for("ready");
        if kill_supervisor {
            kill_process(supervisor_of(&job), Signal::KILL).unwrap();
        } else {
            job.signal(Signal::TERM);
        }
        job.wait();
        let sibling = sandbox.read_pid("sibling");
        assert!(is_running(sibling));
        kill_process(sibling, Signal::KILL).unwrap();
    }
}

#[cfg(target_os = "linux")]
#[test]
fn no_descriptor_of_the_lock_leaks_into_the_command() {
    let sandbox = Sandbox::new();
    let with = sandbox.run(&[], "exec ls /proc/self/fd").wait();
    let mut command = std::process::Command::new("ls");
    let without = sandbox.start(command.arg("/proc/self/fd").current_dir(sandbox.path(""))).wait();
    assert_eq!(with.code, Some(0), "{}", with.stderr);
    assert_eq!(with.stdout, without.stdout);
}

/// No zombie may remain, because PID 1 in a container may not reap orphans.
#[cfg(target_os = "linux")]
#[test]
fn the_supervisor_is_reaped() {
    let sandbox = Sandbox::new();
    let job = sandbox.run(&[], "touch held; while ! [ -e go ]; do sleep 0.01; done");
    sandbox.wait_for("held");
    let supervisor = supervisor_of(&job);
    assert!(is_running(supervisor));
    let children = crate::sandbox::children_of(supervisor);
    sandbox.write("go", "");
    assert_eq!(job.wait().code, Some(0));
    for pid in children.into_iter().chain([supervisor]) {
        assert!(!std::fs::exists(format!("/proc/{}", pid.as_raw_nonzero())).unwrap());
    }
}

/// The supervisor adopts and reaps them.
#[cfg(target_os = "linux")]
#[test]
fn orphans_do_not_remain_as_zombies() {
    let sandbox = Sandbox::new();
    let script = "for pid in $(for i in 1 2 3 4 5; do sleep 0.1 > /dev/null & echo $!; done); do \
                  while [ -e /proc/$pid ]; do sleep 0.01; done; done; exit 7";
    assert_eq!(sandbox.run(&[], script).wait().code, Some(7));
}
