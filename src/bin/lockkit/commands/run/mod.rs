//! `lockkit run`: acquires a lock, runs a command and releases the lock.

mod acquire;
pub(crate) mod args;
mod hold;

use std::ffi::OsString;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use lockkit::{DistributedLock, Error, Guard, LockExt};
use rustix::process::Signal;

use self::args::RunArgs;
use self::hold::ExitCause;
use crate::output::exit::{self, Exit};
use crate::output::stderr;
use crate::output::warnings;
use crate::process::child::{self, Child};
use crate::process::exec_shim;
use crate::process::signals::{self, Signals};
use crate::process::supervisor::Supervisor;
use crate::process::terminal::{self, Terminal};
use crate::process::timing::ShutdownTiming;
use crate::store::selection::SelectedStore;

/// How long to wait before exiting if the store has not acknowledged the release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the command under the lock.
pub(crate) async fn run(args: RunArgs) -> Result<Exit, Exit> {
    let key = args.key()?;
    // Validate the arguments before connecting.
    if let Some(ttl) = args.ttl {
        ShutdownTiming::new(ttl, args.grace)?;
    }
    if let Some(command) = args.command.first() {
        // Check that the command exists before acquiring. Otherwise a machine that lacks it would
        // keep the lock for `--min-hold` and block the machines that can run it.
        exec_shim::check_executable(command).map_err(|error| {
            Exit::new(exec_shim::error_code(&error), exec_shim::error_message(command, &error))
        })?;
    }
    let mut signals = Signals::register()?;
    let selection = SelectedStore::resolve(&args.store)?;
    let lock = acquire::connect(&args, &selection, &mut signals).await?;
    warnings::follow(lock.core());
    let timing = ShutdownTiming::new(args.ttl.unwrap_or(lock.core().settings().ttl), args.grace)?;
    let guard = acquire::acquire(&lock, &args, &key, selection.url(), &mut signals).await?;
    let timing = timing.fit_to_lease(guard.remaining());
    let outcome = run_locked(&guard, &lock, &args, timing, &mut signals).await?;
    if !outcome.lost {
        close(&lock, args.min_hold.unwrap_or_default(), &mut signals).await;
    }
    Ok(outcome.exit)
}

/// The exit status, and whether the lock was lost and therefore needs no clean-up.
struct Outcome {
    exit: Exit,
    lost: bool,
}

/// Runs the command while `guard` is held, and releases it.
async fn run_locked(
    guard: &Guard,
    lock: &Arc<dyn DistributedLock>,
    args: &RunArgs,
    timing: ShutdownTiming,
    signals: &mut Signals,
) -> Result<Outcome, Exit> {
    signals.add(Signal::TSTP)?;
    let sigchld = signals::listen(Signal::CHILD)?;
    let mut supervisor = Supervisor::start();
    let mut child = match Child::start(&args.command, &environment(guard, lock), sigchld) {
        Ok(child) => child,
        Err(error) => {
            let released = guard.release().await;
            return Ok(not_started(args, &error, released.err()));
        }
    };
    child.resume(|group| hold::arm_supervisor(&mut supervisor, group, guard, timing)).await;
    let mut terminal = Terminal::open(child.group());
    let cause =
        hold::monitor(guard, timing, &mut child, &mut terminal, &mut supervisor, signals).await;
    // Stop the supervisor first: once the command is reaped, the kernel may reuse its group ID.
    drop(supervisor);
    let status = child.reap();
    terminal.restore(status.is_none_or(|status| status.code().is_none()));
    Ok(outcome(cause, status, guard.release().await))
}

fn environment(
    guard: &Guard,
    lock: &Arc<dyn DistributedLock>,
) -> [(&'static str, Option<String>); 3] {
    [
        ("LOCKKIT_KEY", Some(guard.key().as_str().to_owned())),
        ("LOCKKIT_FENCE", guard.fence().map(|fence| fence.to_string())),
        ("LOCKKIT_BACKEND", Some(lock.core().capabilities().name.to_owned())),
    ]
}

fn not_started(args: &RunArgs, error: &std::io::Error, release: Option<Error>) -> Outcome {
    if let Some(error) = release {
        stderr::print(unacknowledged_release(&error));
    }
    let command = args.command.first().map(OsString::as_os_str).unwrap_or_default();
    let reason = exec_shim::error_message(command, error);
    Outcome { exit: Exit::new(exec_shim::error_code(error), reason), lost: false }
}

/// Combines the command's status with the result of the release. A lost lock takes precedence.
fn outcome(cause: ExitCause, status: Option<ExitStatus>, release: Result<(), Error>) -> Outcome {
    let description = child::describe(status);
    let exit = match (cause, status, release) {
        (_, _, Err(Error::Lost(lost))) => Exit::new(exit::LOST, format!("{lost}; {description}")),
        (ExitCause::LockLost, _, _) => {
            Exit::new(exit::LOST, format!("the lock was about to be lost; {description}"))
        }
        (ExitCause::Finished, status, release) => {
            let exit = Exit {
                code: status.map_or(exit::INTERNAL, child::exit_code),
                reason: release.err().map(|error| unacknowledged_release(&error)),
            };
            return Outcome { exit, lost: false };
        }
    };
    Outcome { exit, lost: true }
}

fn unacknowledged_release(error: &Error) -> String {
    format!(
        "the release was not acknowledged, so the key may stay locked for up to its TTL: {error}"
    )
}

/// Waits until the release is acknowledged and, if the lock depends on this process, until
/// `min_hold` has elapsed. A signal ends the wait.
async fn close(lock: &Arc<dyn DistributedLock>, min_hold: Duration, signals: &mut Signals) {
    let signal = async {
        // Suspending this process would let the lock expire.
        while signals.next().await == Signal::TSTP {
            terminal::print_suspend_refusal();
        }
    };
    tokio::select! {
        () = signal => {}
        _ = lock.close(min_hold + RELEASE_TIMEOUT) => {}
    }
}
