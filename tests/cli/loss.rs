//! The lock is lost, or lockkit is killed, while the command runs.

use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant, SystemTime};

use conformance_tests::is_on_time;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

use crate::sandbox::{Job, Sandbox, is_running, supervisor_of, wait_until};

const TTL: Duration = Duration::from_secs(2);
const FLAGS: [&str; 2] = ["--ttl", "2s"];

/// Starts a long-running command with a child in the same group. Returns the IDs of both processes.
fn run_with_child(sandbox: &Sandbox, flags: &[&str]) -> (Job, Pid, Pid) {
    let job = sandbox.run(flags, "echo $$ > outer; sleep 600 & echo $! > inner; wait");
    let outer = sandbox.read_pid("outer");
    let inner = sandbox.read_pid("inner");
    (job, outer, inner)
}

/// CLI-08, CLI-13.
#[test]
fn killing_lockkit_kills_the_group_and_frees_the_key_within_the_ttl() {
    let sandbox = Sandbox::new();
    let (job, outer, inner) = run_with_child(&sandbox, &FLAGS);
    let start = Instant::now();
    job.signal(Signal::KILL);
    wait_until("the command exits", || !is_running(outer));
    wait_until("the command's child exits", || !is_running(inner));
    assert!(start.elapsed() < TTL, "{:?}", start.elapsed());
    let next = sandbox.run(&["--wait", "20s"], "true").wait();
    assert_eq!(next.code, Some(0), "{}", next.stderr);
    assert!(is_on_time(start.elapsed(), TTL + Duration::from_secs(2)), "{:?}", start.elapsed());
    assert_eq!(sandbox.claims(), 0);
}

/// The kernel's parent-death signal kills the direct child.
#[cfg(target_os = "linux")]
#[test]
fn killing_both_lockkit_and_the_supervisor_kills_the_command() {
    let sandbox = Sandbox::new();
    let job = sandbox.run(&[], "echo $$ > outer; exec sleep 600");
    let outer = sandbox.read_pid("outer");
    job.signal(Signal::STOP);
    kill_process(supervisor_of(&job), Signal::KILL).unwrap();
    job.signal(Signal::KILL);
    wait_until("the command exits", || !is_running(outer));
}

/// A script that writes the current time to the file `pulse` until it is killed.
pub(crate) const PULSE: &str = "while :; do date +%s%N > beat; mv beat pulse; sleep 0.01; done";

#[test]
fn the_supervisor_kills_the_command_if_lockkit_is_suspended() {
    let sandbox = Sandbox::new();
    // The time between the supervisor's SIGKILL and the expiry is proportional to the TTL.
    let job = sandbox.run(&["--ttl", "5s"], &format!("sleep 600 & echo $! > inner; {PULSE}"));
    let inner = sandbox.read_pid("inner");
    sandbox.wait_for("pulse");
    job.signal(Signal::STOP);
    // The supervisor must kill the group, because lockkit is suspended.
    let next = sandbox.run(&["--wait", "20s"], "date +%s%N > begun").wait();
    assert_eq!(next.code, Some(0), "{}", next.stderr);
    assert!(!is_running(inner), "the command's child survived");
    assert!(sandbox.read_number("pulse") < sandbox.read_number("begun"));
    job.signal(Signal::CONT);
    let output = job.wait();
    assert_eq!((output.code, output.stdout.as_str()), (Some(76), ""), "{}", output.stderr);
    assert!(
        output.stderr.contains("was lost") && output.stderr.contains("signal 9"),
        "{}",
        output.stderr
    );
}

#[cfg(target_os = "linux")]
#[test]
fn lockkit_kills_the_command_if_the_supervisor_is_suspended() {
    let sandbox = Sandbox::new();
    let (job, outer, inner) = run_with_child(&sandbox, &FLAGS);
    kill_process(supervisor_of(&job), Signal::STOP).unwrap();
    job.signal(Signal::STOP);
    let next = sandbox.run(&["--wait", "20s"], "true").wait();
    assert_eq!(next.code, Some(0), "{}", next.stderr);
    assert!(is_running(outer), "the command exited while lockkit was suspended");
    let start = Instant::now();
    job.signal(Signal::CONT);
    let output = job.wait();
    assert_eq!(output.code, Some(76), "{}", output.stderr);
    assert!(start.elapsed() < TTL, "{:?}", start.elapsed());
    assert!(!is_running(outer));
    wait_until("the command's child exits", || !is_running(inner));
    assert_eq!(sandbox.claims(), 0);
}

/// CLI-01. The command records when it receives SIGTERM, and keeps running until it is killed.
#[test]
fn a_holder_that_cannot_renew_is_killed_before_the_next_one_starts() {
    let sandbox = Sandbox::new();
    sandbox.write("pulse", "");
    let script = format!("echo $$ > pid; trap 'date +%s%N > sigterm' TERM; {PULSE}");
    let job = sandbox.run(&["--ttl", "3s", "--grace", "1s"], &script);
    let pid = sandbox.read_pid("pid");
    let mut waiter = sandbox.run(&[], "date +%s%N > begun");
    sandbox.wait_until_blocked(&mut waiter);
    let (outage_start, output) = sandbox.with_store_blocked(|| {
        let outage_start = nanos(SystemTime::now());
        let output = job.wait();
        assert!(!is_running(pid));
        (outage_start, output)
    });
    assert_eq!((output.code, output.stdout.as_str()), (Some(76), ""), "{}", output.stderr);
    assert_eq!(waiter.wait().code, Some(0));
    let [sigterm, last_pulse, begun] =
        ["sigterm", "pulse", "begun"].map(|name| sandbox.read_number(name));
    assert!(sigterm < last_pulse, "the command was killed immediately after SIGTERM");
    assert!(
        last_pulse - sigterm > 500_000_000,
        "the shutdown time was only {} ns",
        last_pulse - sigterm
    );
    assert!(last_pulse < begun, "the two commands overlapped");
    assert!(
        last_pulse - outage_start < 3_000_000_000,
        "the command outlived the TTL: {} ns",
        last_pulse - outage_start
    );
}

/// Returns nanoseconds since the epoch, like `date +%s%N`.
fn nanos(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_nanos()).unwrap()
}

/// SIGTERM precedes the end of the lease by the shutdown time and 212 ms, to which the library's default
/// margin would add half a second.
#[test]
fn the_default_margin_does_not_stop_the_command_earlier() {
    let sandbox = Sandbox::new();
    let script = "trap 'date +%s%N > sigterm; exit' TERM; touch held; while :; do sleep 0.01; done";
    let started = nanos(SystemTime::now());
    let job = sandbox.run(&["--ttl", "6s", "--grace", "1s"], script);
    sandbox.wait_for("held");
    let output = sandbox.with_store_blocked(|| job.wait());

    assert_eq!(output.code, Some(76), "{}", output.stderr);
    let ran = Duration::from_nanos(sandbox.read_number("sigterm") - started);
    assert!(ran >= Duration::from_millis(4750), "the command was stopped after only {ran:?}");
}

#[test]
fn a_command_that_exits_within_the_grace_period_is_not_killed() {
    let sandbox = Sandbox::new();
    let script = "echo $$ > pid; trap 'touch tidied; exit 7' TERM; while :; do sleep 0.01; done";
    let job = sandbox.run(&["--ttl", "3s", "--grace", "1s"], script);
    sandbox.read_pid("pid");
    let output = sandbox.with_store_blocked(|| job.wait());
    assert_eq!(output.code, Some(76));
    assert!(sandbox.exists("tidied"));
    assert!(output.stderr.contains("exited with 7"), "{}", output.stderr);
    assert!(output.stderr.contains("renewal failed with"), "{}", output.stderr);
}

#[test]
fn the_lock_survives_a_short_outage() {
    let sandbox = Sandbox::new();
    // A short shutdown time leaves more of the lease for the renewal after the outage.
    let flags = ["--ttl", "3s", "--grace", "200ms"];
    let job = sandbox.run(&flags, "touch held; while ! [ -e go ]; do sleep 0.01; done; exit 4");
    sandbox.wait_for("held");
    // The outage is longer than the renewal interval, but shorter than the remaining lease.
    sandbox.with_store_blocked(|| std::thread::sleep(Duration::from_millis(1300)));
    std::thread::sleep(Duration::from_secs(2));
    sandbox.write("go", "");
    let output = job.wait();
    assert_eq!(output.code, Some(4), "{}", output.stderr);
}

#[test]
fn deleting_the_claim_kills_the_command() {
    let sandbox = Sandbox::new();
    let (job, outer, inner) = run_with_child(&sandbox, &FLAGS);
    let start = Instant::now();
    sandbox.query("DELETE FROM lockkit_claims WHERE key = CAST('key' AS BLOB) RETURNING 1");
    let output = job.wait();
    assert_eq!(output.code, Some(76), "{}", output.stderr);
    assert!(start.elapsed() < TTL, "{:?}", start.elapsed());
    assert!(!is_running(outer));
    wait_until("the command's child exits", || !is_running(inner));
}

/// GEN-34.
#[test]
fn the_error_reports_both_the_loss_and_the_exit_status() {
    let sandbox = Sandbox::new();
    let script = "echo $$ > pid; while ! [ -e go ]; do sleep 0.01; done; exit 42";
    let job = sandbox.run(&["--ttl", "30s"], script);
    let pid = sandbox.read_pid("pid");
    job.signal(Signal::STOP);
    sandbox.query("DELETE FROM lockkit_claims WHERE key = CAST('key' AS BLOB) RETURNING 1");
    sandbox.write("go", "");
    wait_until("the command exits", || !is_running(pid));
    job.signal(Signal::CONT);
    let output = job.wait();
    assert_eq!(output.code, Some(76), "{}", output.stderr);
    assert!(
        output.stderr.contains("lost") && output.stderr.contains("exited with 42"),
        "{}",
        output.stderr
    );
}

/// A release that is upgraded while it waits can start this executable as its supervisor.
#[test]
fn the_supervisor_refuses_another_protocol() {
    let sandbox = Sandbox::new();
    // The second list is that of 0.1.5. Its supervisor starts, and misses the command's standard input.
    for (protocol, error) in [
        (&["command-on-socket"][..], Errno::PROTO),
        (&["command-on-socket", "with-witness"], Errno::MFILE),
    ] {
        let (mut socket, remote) = UnixStream::pair().unwrap();
        socket.write_all(&[0; 8]).unwrap();
        let mut command = sandbox.lockkit(&[&[".warden", "separate-group"], protocol].concat());
        sandbox.start(command.stdin(OwnedFd::from(remote))).wait();
        let mut report = [0; 8];
        socket.read_exact(&mut report).unwrap();
        assert_eq!(report[..], [[1, 0, 0, 0], error.raw_os_error().to_ne_bytes()].concat());
    }
}
