//! Processes that outlive the command (CLI-07, CLI-08), and inherited file descriptors.

use rustix::process::{Signal, kill_process};

use crate::sandbox::{Sandbox, is_running, supervisor_of};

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
    sandbox.write("go", "");
    assert_eq!(job.wait().code, Some(0));
    assert!(!std::fs::exists(format!("/proc/{}", supervisor.as_raw_nonzero())).unwrap());
}

/// The script waits until its orphans are gone, and then kills the supervisor, whose status must
/// remain for lockkit to collect.
#[cfg(target_os = "linux")]
#[test]
fn as_pid_1_lockkit_reaps_orphans_but_keeps_the_exit_code() {
    let sandbox = Sandbox::new();
    let script = r#"
        [ $PPID = 1 ] || exit 1
        orphans() {
            for pid in $(for i in 1 2 3 4 5; do sleep 0.1 > /dev/null & echo $!; done); do
                while [ -e /proc/$pid ]; do sleep 0.01; done
            done
        }
        orphans
        until name=$(grep -lx lk-warden /proc/[0-9]*/comm); do sleep 0.01; done
        supervisor=$(echo $name | cut -d/ -f3)
        kill -KILL $supervisor
        orphans
        [ -e /proc/$supervisor/comm ] && exit 7"#;
    let mut command = std::process::Command::new("unshare");
    command.args(["--map-root-user", "--pid", "--kill-child", "--mount-proc"]);
    command.args([env!("CARGO_BIN_EXE_lockkit"), "run", "--url", &sandbox.url()]);
    let output = sandbox.start(command.args(["key", "--", "sh", "-c", script])).wait();
    assert_eq!(output.code, Some(7), "{output:?}");
    assert_eq!(sandbox.claims(), 0);
}
