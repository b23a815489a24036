//! `lockkit run` with stdout and stderr on a full pipe that is never read.

use std::io::{PipeReader, Write};

use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::Signal;

use crate::sandbox::{Job, Sandbox, is_running, wait_until};

/// Starts `lockkit run ARGS` with a configuration that causes a warning.
fn run_blocked(sandbox: &Sandbox, args: &[&str]) -> (Job, PipeReader) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    fcntl_setfl(&writer, OFlags::NONBLOCK).unwrap();
    while writer.write(&[b'.'; 512]).is_ok() {}
    fcntl_setfl(&writer, OFlags::empty()).unwrap();
    sandbox.write("url", "sqlite:locks.db");
    let mut command = sandbox.lockkit(&[&["run", "--url-file", "url"], args].concat());
    (sandbox.start_on_pipe(&mut command, writer), reader)
}

#[test]
fn a_lost_lock_stops_the_command() {
    let sandbox = Sandbox::new();
    let script = "echo $$ > pid; exec sleep 600";
    let (job, _pipe) = run_blocked(&sandbox, &["--ttl", "3s", "key", "--", "sh", "-c", script]);
    let command = sandbox.read_pid("pid");
    // Causes a message while the lock is held.
    job.signal(Signal::TSTP);
    sandbox.query("DELETE FROM lockkit_claims WHERE key = CAST('key' AS BLOB) RETURNING 1");
    wait_until("the command is stopped", || !is_running(command));
    assert_eq!(job.wait().code, Some(76));
}

#[test]
fn a_waiter_with_a_heartbeat_acquires_and_releases() {
    let sandbox = Sandbox::new();
    let holder = sandbox.run(&[], "touch held; exec sleep 600");
    sandbox.wait_for("held");
    let args = ["--ttl", "10m", "--heartbeat", "5ms", "key", "--", "touch", "ran"];
    let (mut waiter, _pipe) = run_blocked(&sandbox, &args);
    sandbox.wait_until_blocked(&mut waiter);
    holder.signal(Signal::TERM);
    wait_until("the waiter runs its command", || sandbox.exists("ran"));
    wait_until("the key is released", || sandbox.claims() == 0);
}

#[test]
fn a_command_that_fails_to_start_releases_the_lock() {
    let sandbox = Sandbox::new();
    sandbox.write_program("script", "#!/bin/sh\n", 0o755);
    let holder = sandbox.run(&[], "touch held; exec sleep 600");
    sandbox.wait_for("held");
    let (mut job, _pipe) = run_blocked(&sandbox, &["--heartbeat", "5ms", "key", "--", "./script"]);
    sandbox.wait_until_blocked(&mut job);
    // The command has passed the early check, so it fails under the lock.
    std::fs::remove_file(sandbox.path("script")).unwrap();
    holder.signal(Signal::TERM);
    assert_eq!(job.wait().code, Some(127));
    assert_eq!(sandbox.claims(), 0);
}
