//! Signals, while the command runs and while lockkit waits.

use std::process::Command;
use std::time::{Duration, Instant};

use conformance_tests::is_on_time;
use rustix::process::Signal;

use crate::sandbox::{Job, Sandbox, is_running, wait_until};

const FORWARDED: [(Signal, &str); 6] = [
    (Signal::HUP, "HUP"),
    (Signal::INT, "INT"),
    (Signal::QUIT, "QUIT"),
    (Signal::TERM, "TERM"),
    (Signal::USR1, "USR1"),
    (Signal::USR2, "USR2"),
];

/// CLI-02.
#[test]
fn a_signal_reaches_the_command_and_lockkit_waits_for_it() {
    for (signal, name) in FORWARDED {
        let sandbox = Sandbox::new();
        let script = format!(
            "trap 'sleep 0.3; echo {name} > got; exit 5' {name}; touch ready; \
             while :; do sleep 0.01; done"
        );
        let job = sandbox.run(&[], &script);
        sandbox.wait_for("ready");
        job.signal(signal);
        let output = job.wait();
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (Some(5), ""),
            "{name}: {}",
            output.stderr
        );
        assert_eq!(sandbox.read("got"), format!("{name}\n"));
        assert_eq!(sandbox.claims(), 0, "{name}");
    }
}

/// Some service managers start processes with SIGCHLD blocked.
#[test]
fn run_works_with_sigchld_blocked() {
    let sandbox = Sandbox::new();
    let url = sandbox.url();
    let lockkit = sandbox.lockkit(&["run", "--url", &url, "key", "--", "sh", "-c", "exit 3"]);
    let mut blocked = Command::new("env");
    blocked.arg("--block-signal=CHLD").arg(lockkit.get_program()).args(lockkit.get_args());
    let output = sandbox.start(blocked.current_dir(sandbox.path(""))).wait();
    assert_eq!(output.code, Some(3), "{}", output.stderr);
}

#[test]
fn a_forwarded_signal_exits_with_128_plus_its_number() {
    for (signal, name) in FORWARDED {
        let sandbox = Sandbox::new();
        // The whole group receives the signal, including the inner `sleep`.
        // As a script's background job, it ignores SIGINT and SIGQUIT and must be killed.
        let script = "ulimit -c 0; sleep 60 & echo $! > inner; touch ready; wait";
        let job = sandbox.run(&["--grace", "50ms"], script);
        sandbox.wait_for("ready");
        let inner = sandbox.read_pid("inner");
        job.signal(signal);
        let output = job.wait();
        assert_eq!(output.shell_status(), 128 + signal.as_raw(), "{name}: {}", output.stderr);
        wait_until("the command's child exits", || !is_running(inner));
        assert_eq!(sandbox.claims(), 0, "{name}");
    }
}

/// The outer shell exits immediately, while its child is still handling SIGTERM.
#[test]
fn after_sigterm_the_lock_is_held_until_the_group_exits() {
    let sandbox = Sandbox::new();
    let script = "sh -c 'trap \"sleep 0.5; touch late; exit\" TERM; touch ready; \
                  while :; do sleep 0.01; done'; true";
    let job = sandbox.run(&[], script);
    sandbox.wait_for("ready");
    job.signal(Signal::TERM);
    let output = job.wait();
    assert_eq!(output.code, Some(143), "{}", output.stderr);
    assert!(sandbox.exists("late"), "the lock was released while the child was running");
    assert_eq!(sandbox.claims(), 0);
}

/// Otherwise the suspended command would hold the lock indefinitely.
#[test]
fn a_signal_terminates_a_suspended_command() {
    for signal in [Signal::TERM, Signal::HUP] {
        let sandbox = Sandbox::new();
        let job = sandbox.run(&[], "echo $$ > pid; touch ready; exec sleep 60");
        sandbox.wait_for("ready");
        rustix::process::kill_process(sandbox.read_pid("pid"), Signal::STOP).unwrap();
        job.signal(signal);
        assert_eq!(job.wait().code, Some(128 + signal.as_raw()));
        assert_eq!(sandbox.claims(), 0);
    }
}

#[test]
fn without_a_terminal_the_command_leads_its_own_process_group() {
    let sandbox = Sandbox::new();
    let mut command = Command::new("setsid");
    command.args([env!("CARGO_BIN_EXE_lockkit"), "run", "--url", &sandbox.url(), "key", "--"]);
    let output = sandbox.start(command.args(["sh", "-c", "echo $$; ps -o pgid= -p $$"])).wait();
    let numbers: Vec<&str> = output.stdout.split_whitespace().collect();
    assert!(numbers.len() == 2 && numbers[0] == numbers[1], "{output:?}");
}

#[test]
fn sigterm_reaches_the_command_of_a_nested_lock_once() {
    let sandbox = Sandbox::new();
    let step = "trap 'echo term >> got' TERM; touch ready; \
                until [ -e got ]; do sleep 0.01; done; sleep 0.2; exit 3";
    sandbox.write("step", step);
    let lockkit = env!("CARGO_BIN_EXE_lockkit");
    let url = sandbox.url();
    let job = sandbox.run(&[], &format!("exec '{lockkit}' run --url '{url}' inner -- sh step"));
    sandbox.wait_for("ready");
    job.signal(Signal::TERM);
    assert_eq!((job.wait().code, sandbox.read("got").as_str()), (Some(3), "term\n"));
}

/// Starts a command that counts SIGTERM in the file `got`. It exits shortly after SIGHUP.
#[cfg(target_os = "linux")]
fn count_sigterm(sandbox: &Sandbox) -> Job {
    let script = "trap 'echo >> got' TERM; trap 'quit=1' HUP; trap 'touch ready' USR1; \
                  echo $$ > pid; until [ $quit ]; do sleep 0.01; done; sleep 0.1";
    let job = sandbox.run(&[], script);
    sandbox.read_pid("pid");
    // This shows that lockkit has noticed the start of the command.
    job.signal(Signal::USR1);
    sandbox.wait_for("ready");
    job
}

#[cfg(target_os = "linux")]
fn terminate(processes: &[rustix::process::Pid]) {
    for pid in processes {
        rustix::process::kill_process(*pid, Signal::TERM).unwrap();
    }
}

/// systemd stops a service like this. lockkit is suspended, so that the test's delays do not matter.
#[cfg(target_os = "linux")]
#[test]
fn sigterm_to_every_process_reaches_the_command_once() {
    let sandbox = Sandbox::new();
    let job = count_sigterm(&sandbox);
    let supervisor = crate::sandbox::supervisor_of(&job);
    let others = [vec![supervisor], crate::sandbox::children_of(supervisor)].concat();
    job.signal(Signal::STOP);
    job.signal(Signal::TERM);
    terminate(&others);
    wait_until("the command has the signal", || sandbox.exists("got"));
    job.signal(Signal::CONT);
    job.signal(Signal::HUP);
    assert_eq!((job.wait().code, sandbox.read("got").as_str()), (Some(0), "\n"));
}

/// The command is a shell that exits at once, so the witness has ended when lockkit examines it.
#[cfg(target_os = "linux")]
#[test]
fn sigterm_to_every_process_reaches_a_surviving_descendant_once() {
    let sandbox = Sandbox::new();
    let step = "trap 'echo >> got' TERM; trap 'touch ready' USR1; echo $$ > pid; \
                while :; do sleep 0.01; done";
    sandbox.write("step", step);
    let job = sandbox.run(&["--grace", "300ms"], "trap : USR1; sh step; true");
    let descendant = sandbox.read_pid("pid");
    job.signal(Signal::USR1);
    sandbox.wait_for("ready");
    let supervisor = crate::sandbox::supervisor_of(&job);
    let children = crate::sandbox::children_of(supervisor);

    job.signal(Signal::STOP);
    terminate(&[job.pid(), supervisor, descendant]);
    terminate(&children);
    sandbox.wait_for("got");
    wait_until("the command and the witness exit", || !children.iter().copied().any(is_running));
    job.signal(Signal::CONT);
    assert_eq!((job.wait().code, sandbox.read("got").as_str()), (Some(143), "\n"));
}

/// `start-stop-daemon --stop --exec` selects processes like this, and misses the command.
#[cfg(target_os = "linux")]
#[test]
fn sigterm_to_every_process_of_the_executable_is_forwarded() {
    let sandbox = Sandbox::new();
    let job = count_sigterm(&sandbox);
    let executable = |pid: rustix::process::Pid| {
        std::fs::read_link(format!("/proc/{}/exe", pid.as_raw_nonzero())).unwrap()
    };
    let supervisor = crate::sandbox::supervisor_of(&job);
    let mut targets = crate::sandbox::children_of(supervisor);
    targets.extend([supervisor, job.pid()]);
    targets.retain(|pid| executable(*pid) == executable(job.pid()));

    terminate(&targets);
    sandbox.wait_for("got");
    job.signal(Signal::HUP);
    assert_eq!((job.wait().code, sandbox.read("got").as_str()), (Some(0), "\n"));
}

#[cfg(target_os = "linux")]
#[test]
fn a_signal_to_all_but_the_command_hides_no_repeated_one() {
    let sandbox = Sandbox::new();
    let job = count_sigterm(&sandbox);
    let supervisor = crate::sandbox::supervisor_of(&job);
    let mut targets = crate::sandbox::children_of(supervisor);
    targets.retain(|pid| *pid != sandbox.read_pid("pid"));
    targets.extend([supervisor, job.pid()]);
    wait_until("the command has the signal", || {
        terminate(&targets);
        sandbox.exists("got")
    });
}

#[test]
fn ignored_signals_stay_ignored() {
    let sandbox = Sandbox::new();
    let inner = "touch ready; while ! [ -e go ]; do sleep 0.01; done; exit 3";
    let args = ["-c", "trap '' HUP; exec \"$@\"", "sh", env!("CARGO_BIN_EXE_lockkit"), "run"];
    let mut command = std::process::Command::new("sh");
    command.args(args).args(["--url", &sandbox.url(), "key", "--", "sh", "-c", inner]);
    let job = sandbox.start(command.current_dir(sandbox.path("")));
    sandbox.wait_for("ready");
    job.signal(Signal::HUP);
    sandbox.write("go", "");
    let output = job.wait();
    assert_eq!(output.code, Some(3), "{}", output.stderr);
}

fn waiter(sandbox: &Sandbox, flags: &[&str]) -> (Job, Job) {
    let holder = sandbox.run(&[], "touch held; exec sleep 60");
    sandbox.wait_for("held");
    let mut waiter = sandbox.run(flags, "touch started");
    sandbox.wait_until_blocked(&mut waiter);
    (holder, waiter)
}

/// CLI-04.
#[test]
fn a_signal_interrupts_the_wait_and_leaves_no_claim() {
    for (signal, name) in FORWARDED {
        let sandbox = Sandbox::new();
        let (holder, waiter) = waiter(&sandbox, &["--heartbeat", "100ms"]);
        wait_until("the waiter has connected", || waiter.stderr().contains("waiting for `key`"));
        let start = Instant::now();
        waiter.signal(signal);
        let output = waiter.wait();
        let took = start.elapsed();
        assert_eq!(output.shell_status(), 128 + signal.as_raw(), "{name}: {}", output.stderr);
        assert!(output.stderr.contains("while waiting for the key"), "{}", output.stderr);
        assert!(is_on_time(took, Duration::from_millis(1500)), "{name}: {took:?}");
        assert_eq!(sandbox.claims(), 1, "only the holder's claim should remain");
        holder.signal(Signal::TERM);
        assert_eq!(holder.wait().code, Some(143));
        assert_eq!(sandbox.claims(), 0);
        assert!(!sandbox.exists("started"));
    }
}

/// The in-flight request is completed and undone, even if the store responds late.
#[test]
fn a_signal_during_a_request_leaves_no_claim() {
    let sandbox = Sandbox::new();
    let (holder, waiter) = waiter(&sandbox, &[]);
    let waiter = sandbox.with_store_blocked(|| {
        // The waiter's next attempt now blocks, and the key is about to be released.
        std::thread::sleep(Duration::from_millis(600));
        waiter.signal(Signal::TERM);
        std::thread::sleep(Duration::from_millis(100));
        holder.signal(Signal::TERM);
        waiter
    });
    let output = waiter.wait();
    assert_eq!(output.code, Some(143), "{}", output.stderr);
    holder.wait();
    assert_eq!(sandbox.claims(), 0);
    assert!(!sandbox.exists("started"));
}

/// The delays cover connecting, acquiring, spawning, running and releasing.
#[test]
fn a_signal_at_any_moment_leaves_no_claim() {
    let sandbox = Sandbox::new();
    assert_eq!(sandbox.run(&[], "true").wait().code, Some(0));
    let mut interrupted = 0;
    for step in 0..60 {
        let job = sandbox.run(&[], "echo $$ > child; exec sleep 0.01");
        std::thread::sleep(Duration::from_micros(700 * step));
        job.signal(Signal::TERM);
        let output = job.wait();
        interrupted += u32::from(output.code == Some(143) || output.signal == Some(15));
        let expected_status =
            output.code == Some(0) || output.code == Some(143) || output.signal == Some(15);
        assert!(expected_status, "step {step}: {output:?}");
        assert_eq!(sandbox.claims(), 0, "step {step}: {output:?}");
        assert!(output.stdout.is_empty(), "{output:?}");
    }
    assert!(interrupted > 0, "no signal arrived before the process finished");
}

/// `doctor` acquires test keys, which it must release.
#[test]
fn interrupting_doctor_leaves_no_claim() {
    let sandbox = Sandbox::new();
    let doctor = || sandbox.start(&mut sandbox.lockkit(&["doctor", &sandbox.url()]));
    let start = Instant::now();
    assert_eq!(doctor().wait().code, Some(0));
    let duration = start.elapsed();
    let mut interrupted = 0;
    for step in 0..20_u32 {
        let job = doctor();
        // The delays span one run at any machine load, and are densest early, when keys are held.
        std::thread::sleep(duration * step * step / 400);
        job.signal(Signal::TERM);
        let output = job.wait();
        interrupted += u32::from(output.code == Some(143));
        // The row with mode -3 is the boot marker, not a claim.
        let claims = sandbox.query("SELECT count(*) FROM lockkit_claims WHERE mode <> -3");
        assert_eq!(claims, 0, "step {step}: {output:?}");
    }
    assert!(interrupted > 0, "no signal arrived before the process finished");
}
