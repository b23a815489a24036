//! Connects and acquires the lock. A signal cancels either step without leaving a lock or a wait
//! queue entry in the store.

use std::time::{Duration, Instant, SystemTime};

use crate::{Error, Guard, Key, LockExt};
use lockkit_core::support::JobRun;
use tokio::time::sleep;

use super::args::RunArgs;
use super::job;
use super::request::Target;
use crate::cli::output::exit::Exit;
use crate::cli::output::stderr;
use crate::cli::process::signals::Signals;
use crate::cli::store::selection::SelectedStore;
use crate::cli::store::{self, LockClient};

/// The timeout for cleaning up after a failed or interrupted acquire.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum time to retry connecting to an unavailable store.
const CONNECT_RETRY_TIME: Duration = Duration::from_secs(5);

/// How long to wait before printing the status message to a terminal.
const STATUS_DELAY: Duration = Duration::from_secs(1);

/// A held lock.
pub(crate) enum Acquired {
    Lock(Guard),
    /// A job that is due, and its occurrence if it has a schedule.
    Job(Box<JobRun>, Option<SystemTime>),
}

impl Acquired {
    pub(crate) fn guard(&self) -> &Guard {
        match self {
            Self::Lock(guard) => guard,
            Self::Job(run, _) => run.guard(),
        }
    }
}

pub(crate) async fn connect(
    args: &RunArgs,
    selection: &SelectedStore,
    signals: &mut Signals,
) -> Result<LockClient, Exit> {
    // Limit the retries even if the wait is unlimited, so that a wrong address is reported.
    let retry_for = args.wait_timeout().unwrap_or(Duration::MAX).min(CONNECT_RETRY_TIME);
    // Not waiting for the lock is no reason to hurry a credential plugin.
    let wait = args.wait_timeout().filter(|wait| !wait.is_zero());
    tokio::select! {
        biased;
        signal = signals.next() => Err(Exit::signal(signal, "connecting")),
        lock = store::connect(selection, retry_for, wait) => lock,
    }
}

pub(crate) async fn acquire(
    lock: &LockClient,
    args: &RunArgs,
    key: &Key,
    target: Target,
    signals: &mut Signals,
) -> Result<Acquired, Exit> {
    let start = Instant::now();
    let result = tokio::select! {
        biased;
        signal = signals.next() => Err(Exit::signal(signal, "waiting for the key")),
        never = report_progress(lock, args, key) => never,
        result = acquire_or_begin_job(lock, args, key, target) => result,
    };
    let failure = match result {
        Ok(acquired) => {
            let key = acquired.guard().key();
            let fence = acquired.guard().fence();
            let fence = fence.map_or_default(|n| format!(" with fencing token {n}"));
            args.log(format_args!(
                "acquired `{key}`{fence} after {:.1?}",
                start.elapsed(),
                key = key.redacted()
            ));
            return Ok(acquired);
        }
        Err(exit) => exit,
    };
    // Wait until the client has removed whatever the failed or cancelled acquire wrote to the
    // store. A further signal ends the wait.
    tokio::select! {
        biased;
        _ = signals.next() => {}
        _ = lock.close(CLEANUP_TIMEOUT) => {}
    }
    Err(failure)
}

async fn acquire_or_begin_job(
    lock: &LockClient,
    args: &RunArgs,
    key: &Key,
    target: Target,
) -> Result<Acquired, Exit> {
    let request = match target {
        Target::Key(request) => request,
        Target::Pool(requests) => {
            let guard = lock.core().outlast_grace_periods(|| lock.any(requests.clone())).await;
            return guard.map(Acquired::Lock).map_err(|error| args.acquire_failed(&error));
        }
    };
    if let Some(period) = args.once_per {
        return job::begin(lock, args, key, request, period)
            .await
            .map(|run| Acquired::Job(Box::new(run), None));
    }
    if let Some(schedule) = args.schedule()? {
        let (run, at) = job::begin_occurrence(lock, args, key, request, &schedule).await?;
        return Ok(Acquired::Job(Box::new(run), Some(at)));
    }
    let guard = lock.core().outlast_grace_periods(|| lock.acquire_with(request.clone())).await;
    guard.map(Acquired::Lock).map_err(|error| args.acquire_failed(&error))
}

/// While waiting, prints the current holder at the interval that `--heartbeat` sets. Without that
/// flag, prints the holder once, on a terminal or with `--verbose`.
async fn report_progress(lock: &LockClient, args: &RunArgs, key: &Key) -> ! {
    let start = Instant::now();
    if args.heartbeat.is_some() || args.shows_status() {
        loop {
            sleep(args.heartbeat.unwrap_or(STATUS_DELAY)).await;
            print_status(lock, args, key, start.elapsed()).await;
            if args.heartbeat.is_none() {
                break;
            }
        }
    }
    std::future::pending().await
}

async fn print_status(lock: &LockClient, args: &RunArgs, key: &Key, waited: Duration) {
    let tenths = u64::try_from(waited.as_millis() / 100).unwrap_or(u64::MAX);
    let waited = humantime::format_duration(Duration::from_millis(tenths.saturating_mul(100)));
    if args.any.len() > 1 {
        return stderr::print(format_args!(
            "waiting for any of {} keys for {waited}",
            args.any.len()
        ));
    }
    if let Some(left) = lock.core().grace_periods_left().max() {
        return stderr::print(format_args!(
            "waiting for `{}` for {waited}; the store's grace period after a restart or failover ends \
             in {left:.1?}",
            key.redacted()
        ));
    }
    let state = match lock.inspect(key).await {
        Ok(Some(holder)) => format!(", {holder}"),
        Err(error @ Error::Unavailable(_)) => format!("; {error}"),
        // The key has just been released, or the backend cannot report its holder.
        _ => String::new(),
    };
    stderr::print(format_args!("waiting for `{}` for {waited}{state}", key.redacted()));
}
