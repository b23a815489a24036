//! `lockkit run`: acquires a lock, runs a command and releases the lock.

mod acquire;
pub(crate) mod args;
mod forward;
mod give_way;
mod hold;
mod job;
mod outcome;
mod request;

use std::time::Duration;

use crate::{Guard, Key, LockExt, LossReason, Request};
use humantime::format_duration;
use lockkit_core::support::{Check, rounded};
use rustix::process::Signal;

use self::acquire::Acquired;
use self::args::RunArgs;
use self::hold::ExitCause;
use self::outcome::{Ending, Outcome};
use crate::cli::output::exit::{Exit, LOST};
use crate::cli::output::{time, warnings};
use crate::cli::process::child::{self, Child, Launch};
use crate::cli::process::executable::{self, Start};
use crate::cli::process::orphans::OrphanReaper;
use crate::cli::process::signals::{JOB_CONTROL, Signals};
use crate::cli::process::terminal::{self, Terminal};
use crate::cli::process::timing::ShutdownTiming;
use crate::cli::process::{exec_shim, procfs};
use crate::cli::store::selection::SelectedStore;
use crate::cli::store::{LockClient, location, misplaced};

/// How long to wait before exiting if the store has not acknowledged the release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the command under the lock.
pub(crate) async fn run(mut args: RunArgs) -> Result<Exit, Exit> {
    let key = args.key()?;
    validate(&args)?;
    let failure = match check_command(&args) {
        Ok(start) => return run_locked(&args, &key, Ok(start)).await,
        Err(failure) => failure,
    };
    // Only a job records the failure. Otherwise a machine that lacks the command would keep the lock
    // for `--min-hold`, and block the machines that can run it.
    if args.is_job() {
        args.wait = Some(Duration::ZERO);
        let (Ok(exit) | Err(exit)) = run_locked(&args, &key, Err(failure.clone())).await;
        if let Some(reason) = exit.reason
            && ![0, failure.code].contains(&exit.code)
        {
            warnings::print_once(format!("no attempt was recorded: {reason}").into());
        }
    }
    Err(failure)
}

/// Holds the lock while the command runs, or while the failure to `start` it is recorded.
async fn run_locked(args: &RunArgs, key: &Key, start: Result<Start, Exit>) -> Result<Exit, Exit> {
    let mut signals = Signals::register()?;
    let reaper = OrphanReaper::start()?;
    let selection = SelectedStore::resolve(&args.store)?.with_ttl(args.ttl);
    let mut lock = acquire::connect(args, &selection, &mut signals).await?;
    args.log(format_args!("connected to {}", location::describe(selection.url())));
    // This process stays for `--min-hold` if the lock depends on it.
    lock.core().acknowledge(Check::MinHold);
    warnings::follow(lock.core());
    let ttl = args.ttl.unwrap_or(lock.core().settings().ttl);
    let ttl = ttl.max(lock.core().capabilities().smallest_ttl);
    let timing = ShutdownTiming::new(ttl, args.grace)?;
    match start {
        Err(_) => lock = give_way::client(lock, &mut signals).await?,
        Ok(Start::Uncertain(_)) if args.is_job() => give_way::head_start(&mut signals).await?,
        Ok(_) => {}
    }
    let target = request::build(&lock, args, key, selection.url());
    let acquired = acquire::acquire(&lock, args, key, target, &mut signals).await?;
    let timing = fit_to_lease(timing, acquired.guard(), &lock, args);
    let ending = match start {
        Err(failure) => Err(failure),
        Ok(_) => run_command(&acquired, &lock, args, timing, &reaper, &mut signals).await,
    };
    let ending = ending.unwrap_or_else(Ending::NotStarted);
    Ok(finish(&acquired, &lock, args, &ending, &mut signals).await)
}

/// Warns if `--grace` or the stop margin needs more time than an expiring lease has.
fn fit_to_lease(
    timing: ShutdownTiming,
    guard: &Guard,
    lock: &LockClient,
    args: &RunArgs,
) -> ShutdownTiming {
    // The command does not start if the lock is already lost.
    let Some(granted_ttl) = guard.granted_ttl() else { return timing };
    let fitted = timing.fit_to_lease(granted_ttl, guard.max_lead_time());
    let has_margin = !lock.core().settings().stop_margin.is_zero();
    if fitted.expiry_grace < fitted.grace && (has_margin || args.grace.is_some()) {
        let settings = if has_margin { "--grace or `stop_margin`" } else { "--grace" };
        let warning = format!(
            "if the lock cannot be renewed, the granted TTL of {:?} leaves a shutdown time of only \
             {:?}; lower {settings}, or raise the TTL",
            rounded(granted_ttl),
            rounded(fitted.expiry_grace)
        );
        warnings::print_once(warning.into());
    }
    fitted
}

/// Checks what can be checked without connecting.
fn validate(args: &RunArgs) -> Result<(), Exit> {
    args.schedule()?;
    if let Some(ttl) = args.ttl {
        ShutdownTiming::new(ttl, args.grace)?;
    }
    if args.max_hold.is_some() && args.max_hold <= args.min_hold {
        return Err(Exit::usage("--max-hold must be longer than --min-hold"));
    }
    if args.label.as_ref().is_some_and(|label| label.len() > Request::MAX_LABEL_BYTES) {
        let limit = Request::MAX_LABEL_BYTES;
        return Err(Exit::usage(format!("--label must not be longer than {limit} bytes")));
    }
    args.any.iter().for_each(|key| misplaced::warn_about_url(key, "key"));
    Ok(())
}

fn check_command(args: &RunArgs) -> Result<Start, Exit> {
    let Some(command) = args.command.first() else { return Ok(Start::Expected) };
    executable::check(command).map_err(|error| {
        Exit::new(exec_shim::error_code(&error), exec_shim::error_message(command, &error))
    })
}

/// Runs the command while the lock is held. Fails if it cannot be started.
async fn run_command(
    acquired: &Acquired,
    lock: &LockClient,
    args: &RunArgs,
    timing: ShutdownTiming,
    reaper: &OrphanReaper,
    signals: &mut Signals,
) -> Result<Ending, Exit> {
    let guard = acquired.guard();
    if cfg!(target_os = "linux") && !procfs::is_available() {
        let warning = "/proc is not mounted for this PID namespace, so processes that leave the \
                       command's process group can outlive the lock";
        warnings::print_once(warning.into());
    }
    let mut terminal = Terminal::open();
    let share_group = terminal.shares_group();
    // A suspended lockkit cannot renew the lock.
    signals.add(if share_group { &JOB_CONTROL } else { &[Signal::TSTP] })?;
    let launch = Launch {
        command: &args.command,
        environment: &environment(acquired, lock),
        share_group,
        deadline: hold::supervisor_deadline(guard, timing).ok_or_else(child::lost_before_start)?,
    };
    let mut child = Child::start(&launch, reaper).await?;
    let cause =
        hold::monitor(guard, timing, args.max_hold, &mut child, &mut terminal, signals).await;
    let has_failed_to_start = cause == ExitCause::Finished && child.has_failed_to_start();
    let status = child.finish();
    terminal.restore(status.is_none_or(|status| status.code().is_none()));
    if has_failed_to_start && let Some(status) = status {
        // The shim has printed the cause.
        return Err(Exit::silent(child::exit_code(status)));
    }
    args.log(child::describe(status));
    Ok(Ending::Ran(cause, status))
}

fn environment(acquired: &Acquired, lock: &LockClient) -> Vec<(&'static str, Option<String>)> {
    let guard = acquired.guard();
    let mut variables = vec![
        ("LOCKKIT_KEY", Some(guard.key().as_str().to_owned())),
        ("LOCKKIT_FENCE", guard.fence().map(|fence| fence.to_string())),
        ("LOCKKIT_BACKEND", Some(lock.core().capabilities().name.to_owned())),
    ];
    // Otherwise the command inherits the occurrence of an enclosing job.
    if let Acquired::Job(_, Some(occurrence)) = acquired {
        variables.push(("LOCKKIT_SCHEDULED_AT", Some(time::occurrence(*occurrence))));
    }
    variables
}

/// Records how a job has ended, releases the lock and closes the client.
async fn finish(
    acquired: &Acquired,
    lock: &LockClient,
    args: &RunArgs,
    ending: &Ending,
    signals: &mut Signals,
) -> Exit {
    let guard = acquired.guard();
    let mut exit = ending.exit(args);
    if let Acquired::Job(run, _) = acquired {
        if ending.is_success() {
            match job::record_success(lock, run, signals).await {
                Ok(()) => {
                    args.log(format_args!("recorded the success of `{}`", guard.key().redacted()));
                }
                Err(failure) => exit = failure,
            }
        } else {
            let code = if guard.is_held() { exit.code } else { LOST };
            job::record_failure(lock, run, code, signals).await;
        }
    }
    if ending.was_cancelled() {
        wait_for_stop_margin(lock, guard, signals).await;
    }
    let mut min_hold = args.min_hold.unwrap_or_default();
    // A machine that cannot start the command must not block those that can.
    if matches!(ending, Ending::NotStarted(_)) || args.release_on_failure && !ending.is_success() {
        guard.skip_min_hold();
        min_hold = Duration::ZERO;
    }
    let released = guard.release().await;
    if released.is_ok() && min_hold.is_zero() {
        args.log(format_args!("released `{}`", guard.key().redacted()));
    } else if released.is_ok() {
        let key = guard.key();
        let min_hold = format_duration(min_hold);
        args.log(format_args!(
            "`{}` is released once it has been held for {min_hold}",
            key.redacted()
        ));
    }
    let outcome = Outcome::new(ending, exit, released);
    if !outcome.lost {
        close(lock, min_hold, signals).await;
    }
    outcome.exit
}

/// Keeps the key locked while requests of the cancelled command may still take effect. Even after the
/// lease has expired locally, exiting would close a connection that holds the lock. A signal ends the
/// wait.
async fn wait_for_stop_margin(lock: &LockClient, guard: &Guard, signals: &mut Signals) {
    let margin = lock.core().settings().stop_margin;
    let is_gone =
        guard.loss().is_some_and(|lost| !matches!(lost.reason, LossReason::Expired { .. }));
    if margin.is_zero() || is_gone {
        return;
    }
    tokio::select! {
        _ = next_interruption(signals) => {}
        () = tokio::time::sleep(margin) => {}
    }
}

/// Waits until the release is acknowledged and, if the lock depends on this process, until
/// `min_hold` has elapsed. A signal ends the wait.
async fn close(lock: &LockClient, min_hold: Duration, signals: &mut Signals) {
    tokio::select! {
        _ = next_interruption(signals) => {}
        _ = lock.close(min_hold + RELEASE_TIMEOUT) => {}
    }
}

/// Waits for a signal after the command has exited. Ignores job control signals, because suspending
/// this process would let the lock expire.
async fn next_interruption(signals: &mut Signals) -> Signal {
    loop {
        match signals.next().await {
            Signal::TSTP => terminal::print_suspend_refusal(),
            Signal::TTIN | Signal::TTOU => {}
            signal => return signal,
        }
    }
}
