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

/// The signals that ask a command to exit.
const TERMINATION_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

/// The reason why the command exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExitCause {
    /// The command exited without being asked to.
    Finished,
    /// The command exited after lockkit had forwarded this termination signal.
    Interrupted(Signal),
    /// lockkit terminated the command because it had run for this `--max-hold`.
    MaxHold(Duration),
    /// lockkit terminated the command because the lock was lost or about to expire.
    LockLost,
}

/// Waits for the command to exit, and terminates it if the lease is about to expire or `max_hold`
/// has elapsed.
///
/// `max_hold` is not part of the lock request, which would end the lease at that time. The lease is
/// renewed until the command has exited, so the limit is independent of the TTL and grace period.
pub(crate) async fn monitor(
    guard: &Guard,
    timing: ShutdownTiming,
    max_hold: Option<Duration>,
    child: &mut Child,
    terminal: &mut Terminal,
    supervisor: &mut Option<Supervisor>,
    signals: &mut Signals,
) -> ExitCause {
    let mut expiring = std::pin::pin!(guard.expiring(timing.lead_time()));
    let mut tick = interval(timing.update_interval());
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut max_hold_reached = std::pin::pin!(async {
        let Some(limit) = max_hold else { return pending().await };
        sleep(limit).await;
        limit
    });
    let (mut received_sigterm, mut cause_of_exit) = (false, ExitCause::Finished);
    let cause = loop {
        tokio::select! {
            biased;
            // Check signals first: the command may have received the same signal and already
            // exited.
            signal = signals.next() => {
                received_sigterm |= signal == Signal::TERM;
                if TERMINATION_SIGNALS.contains(&signal) {
                    cause_of_exit = ExitCause::Interrupted(signal);
                }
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
                    return cause_of_exit;
                }
                StateChange::Stopped(signal) => terminal.on_stopped(signal),
            },
            () = &mut expiring => break ExitCause::LockLost,
            limit = &mut max_hold_reached => break ExitCause::MaxHold(limit),
            _ = tick.tick() => {
                send_deadline(supervisor, guard, timing);
                terminal.foreground_if_needed();
            }
        }
    };
    // The supervisor must not cut the grace period short because of an outdated deadline.
    send_deadline(supervisor, guard, timing);
    terminate(guard, timing, child).await;
    cause
}

fn forward(signal: Signal, child: &Child) {
    if signal == Signal::TSTP {
        terminal::print_suspend_refusal();
    } else {
        child.signal(signal);
        if TERMINATION_SIGNALS.contains(&signal) {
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
