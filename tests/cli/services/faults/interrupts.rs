//! A signal during a fault leaves no keys and no processes.

use rustix::process::{Pid, Signal};

use super::{PASSWORD, Run, SharedRedis, TTL, processes_in, start};
use crate::sandbox::{Job, Sandbox, wait_until};

fn is_stopped(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
    stat.is_ok_and(|stat| stat.rsplit(')').next().unwrap().trim_start().starts_with('T'))
}

fn start_until_paused(sandbox: &Sandbox, redis: &SharedRedis) -> Job {
    let job = start(sandbox, TTL, &["--faults", &redis.url]);
    wait_until("the second fault starts", || job.stderr().contains("fault 2 of "));
    wait_until("a holder is paused", || {
        // Scanning all processes is expensive, and the pause lasts for seconds.
        std::thread::sleep(std::time::Duration::from_millis(50));
        processes_in(sandbox).into_iter().any(is_stopped)
    });
    job
}

#[test]
fn ctrl_c_while_a_holder_is_paused() {
    let sandbox = Sandbox::new();
    let redis = SharedRedis::start();
    let job = start_until_paused(&sandbox, &redis);
    job.signal(Signal::INT);
    let run = Run::finish(130, &sandbox, job);
    redis.assert_unchanged();
    run.survived("kill");
    for fault in ["pause", "partition", "reset", "slow"] {
        run.assert_not_tested(0, fault, "interrupted");
    }
    run.assert_never_shows(PASSWORD);
}

#[test]
fn ctrl_c_while_a_command_runs() {
    let sandbox = Sandbox::new();
    let redis = SharedRedis::start();
    let first = "first=sleep 600 & touch started; wait";
    let second = "second=touch ran";
    let job = start(&sandbox, TTL, &["--fault", first, "--fault", second, &redis.url]);
    wait_until("the command runs", || sandbox.exists("started"));
    job.signal(Signal::INT);
    let run = Run::finish(130, &sandbox, job);
    redis.assert_unchanged();
    run.assert_not_tested(0, "first", "interrupted");
    run.assert_not_tested(0, "second", "interrupted");
    assert!(!sandbox.exists("ran"));
}

#[test]
fn a_paused_holder_does_not_outlive_a_killed_compare() {
    let sandbox = Sandbox::new();
    let redis = SharedRedis::start();
    let job = start_until_paused(&sandbox, &redis);
    job.signal(Signal::KILL);
    job.wait();
    wait_until("the holders exit", || processes_in(&sandbox).is_empty());
}
