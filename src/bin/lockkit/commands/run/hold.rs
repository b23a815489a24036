//! Monitors the command and the lease while the lock is held.

use std::future::pending;
use std::time::Duration;

use lockkit::Guard;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::process::child::{Child, StateChange};
use crate::process::signals::Signals;
use crate::process::supervisor::Supervisor;
use crate::process::terminal::{self, Terminal};
use crate::process::timing::ShutdownTiming;

/// How long to wait after SIGKILL. A process in uninterruptible sleep may never exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why the command exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExitCause {
    /// The command exited by itself or because of a forwarded signal.
    Finished,
    /// lockkit terminated the command because the lock was lost or about to expire.
    LockLost,
}

/// Waits for the command to exit, and terminates it if the lease is about to expire.
pub(crate) async fn monitor(
    guard: &Guard,
    timing: ShutdownTiming,
    child: &mut Child,
    terminal: &mut Terminal,
    supervisor: &mut Option<Supervisor>,
    signals: &mut Signals,
) -> ExitCause {
    let mut expiring = std::pin::pin!(guard.expiring(timing.lead_time()));
    let mut tick = interval(timing.update_interval());
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut received_sigterm = false;
    loop {
        tokio::select! {
            biased;
            // Check signals first: the command may have received the same signal and already
            // exited.
            signal = signals.next() => {
                received_sigterm |= signal == Signal::TERM;
                forward(signal, child);
            }
            state_change = child.wait_for_state_change() => match state_change {
                StateChange::Exited => {
                    if received_sigterm {
                        // A second signal skips the rest of the grace period.
                        let interrupt = async {
                            signals.next().await;
                        };
                        drain_group(guard, timing, child, interrupt).await;
                    }
                    return ExitCause::Finished;
                }
                StateChange::Stopped(signal) => terminal.on_stopped(signal),
            },
            () = &mut expiring => break,
            _ = tick.tick() => {
                send_deadline(supervisor, guard, timing);
                terminal.foreground_if_needed();
            }
        }
    }
    terminate(guard, timing, child).await;
    ExitCause::LockLost
}

fn forward(signal: Signal, child: &Child) {
    if signal == Signal::TSTP {
        terminal::print_suspend_refusal();
    } else {
        child.signal(signal);
        if [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM].contains(&signal) {
            // A suspended process does not handle these signals until it is resumed.
            child.signal(Signal::CONT);
        }
    }
}

/// Waits for a signalled group to exit, then kills any remaining processes. The wait ends after the
/// grace period, shortly before the lease expires, or when `interrupt` completes.
///
/// Waiting for the command alone is not enough: a shell exits before its children, which still need
/// the lock.
async fn drain_group(
    guard: &Guard,
    timing: ShutdownTiming,
    child: &mut Child,
    interrupt: impl Future<Output = ()>,
) {
    tokio::select! {
        () = child.wait_for_group() => {}
        () = sleep(timing.grace) => {}
        () = guard.expiring(timing.margin()) => {}
        () = interrupt => {}
    }
    // Kill even if the group appears empty: without `/proc`, its members cannot be listed.
    child.signal(Signal::KILL);
    tokio::select! {
        _ = timeout(KILL_TIMEOUT, child.wait_for_group()) => {}
        _ = guard.lost() => {}
    }
}

/// Sends the process group and deadline to the supervisor before the command starts running.
pub(crate) fn arm_supervisor(
    supervisor: &mut Option<Supervisor>,
    group: Pid,
    guard: &Guard,
    timing: ShutdownTiming,
) {
    if let Some(supervisor) = supervisor {
        supervisor.set_group(group);
    }
    send_deadline(supervisor, guard, timing);
    if !guard.is_held() {
        // The lock was lost during start-up, for example because the machine was suspended.
        let _ = kill_process_group(group, Signal::KILL);
    }
}

fn send_deadline(supervisor: &mut Option<Supervisor>, guard: &Guard, timing: ShutdownTiming) {
    if let (Some(supervisor), Some(deadline)) = (supervisor, guard.deadline()) {
        supervisor.set_deadline(deadline - timing.margin() / 2);
    }
}

/// Sends SIGTERM to the group, then SIGKILL once the grace period ends or the lock is lost.
async fn terminate(guard: &Guard, timing: ShutdownTiming, child: &mut Child) {
    if guard.is_held() {
        child.signal(Signal::TERM);
        // A suspended process cannot handle SIGTERM.
        child.signal(Signal::CONT);
    }
    drain_group(guard, timing, child, pending()).await;
    let _ = timeout(KILL_TIMEOUT, child.wait_for_exit()).await;
}
