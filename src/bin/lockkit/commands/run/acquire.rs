//! Connects and acquires the lock. A signal cancels either step without leaving a lock or a wait
//! queue entry in the store.

use std::convert::Infallible;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use lockkit::backend::url::ConnectUrl;
use lockkit::migration;
use lockkit::{Error, Guard, Key, LockExt, Request};
use tokio::time::sleep;

use super::args::{OnBusy, RunArgs};
use crate::output::exit::Exit;
use crate::output::stderr;
use crate::process::signals::Signals;
use crate::store::selection::SelectedStore;
use crate::store::{self, LockClient};

/// The timeout for cleaning up after a failed or interrupted acquire.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum time to retry connecting to an unavailable store.
const CONNECT_RETRY_TIME: Duration = Duration::from_secs(5);

/// How long to wait before printing the status message to a terminal.
const STATUS_DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn connect(
    args: &RunArgs,
    selection: &SelectedStore,
    signals: &mut Signals,
) -> Result<LockClient, Exit> {
    // Limit the retries even if the wait is unlimited, so that a wrong address is reported.
    let retry_for = args.wait_timeout().unwrap_or(Duration::MAX).min(CONNECT_RETRY_TIME);
    tokio::select! {
        biased;
        signal = signals.next() => Err(Exit::signal(signal, "connecting")),
        lock = store::connect(selection, retry_for) => lock,
    }
}

pub(crate) async fn acquire(
    lock: &LockClient,
    args: &RunArgs,
    key: &Key,
    url: &str,
    signals: &mut Signals,
) -> Result<Guard, Exit> {
    let failure = match acquire_until_signal(lock, args, key, url, signals).await {
        Ok(guard) => return Ok(guard),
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

async fn acquire_until_signal(
    lock: &LockClient,
    args: &RunArgs,
    key: &Key,
    url: &str,
    signals: &mut Signals,
) -> Result<Guard, Exit> {
    tokio::select! {
        biased;
        signal = signals.next() => Err(Exit::signal(signal, "waiting for the key")),
        never = report_progress(lock, args, key) => match never {},
        guard = lock.acquire_with(request(args, key, url)) => {
            guard.map_err(|error| exit_for_acquire_error(args, &error))
        }
    }
}

fn exit_for_acquire_error(args: &RunArgs, error: &Error) -> Exit {
    let busy = matches!(error, Error::NotAcquired(details) if details.last_error.is_none());
    if !busy || args.on_busy != Some(OnBusy::Skip) {
        return Exit::not_acquired(error, args.conflict_exit_code);
    }
    // Print only on a terminal, because cron emails any output.
    let reason = std::io::stderr().is_terminal().then(|| format!("skipped: {error}"));
    Exit { code: 0, reason }
}

fn request(args: &RunArgs, key: &Key, url: &str) -> Request {
    let mut request = Request::new(key.as_str()).label(label());
    if let Some(ttl) = args.ttl {
        request = request.ttl(ttl);
    }
    if let Some(limit) = args.permits {
        request = request.permit(limit);
    } else if args.shared {
        request = request.shared();
    }
    if let Some(min_hold) = args.min_hold {
        request = request.min_hold(min_hold);
    }
    match args.wait_timeout() {
        Some(wait) => request.timeout(wait),
        None if url_sets_timeout(url) => request,
        None => request.wait_forever(),
    }
}

/// A migration has the settings of its new URL.
fn url_sets_timeout(url: &str) -> bool {
    let url = migration::url::stores(url).pop().unwrap_or(url);
    ConnectUrl::parse(url)
        .is_ok_and(|url| url.into_params().text("timeout").is_ok_and(|limit| limit.is_some()))
}

/// The holder label that `inspect` shows. Omits the command's arguments, which may be secret.
fn label() -> String {
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    format!("lockkit run, process {} on {host}", std::process::id())
}

/// While waiting, prints the current holder at the interval that `--heartbeat` sets. Without that
/// flag, prints the holder once if stderr is a terminal.
async fn report_progress(lock: &LockClient, args: &RunArgs, key: &Key) -> Infallible {
    let start = Instant::now();
    if args.heartbeat.is_some() || std::io::stderr().is_terminal() {
        loop {
            sleep(args.heartbeat.unwrap_or(STATUS_DELAY)).await;
            print_status(lock, key, start.elapsed()).await;
            if args.heartbeat.is_none() {
                break;
            }
        }
    }
    std::future::pending().await
}

async fn print_status(lock: &LockClient, key: &Key, waited: Duration) {
    let state = match lock.inspect(key).await {
        Ok(Some(holder)) => format!(", {holder}"),
        Err(error @ Error::Unavailable(_)) => format!("; {error}"),
        // The key has just been released, or the backend cannot report its holder.
        _ => String::new(),
    };
    let tenths = u64::try_from(waited.as_millis() / 100).unwrap_or(u64::MAX);
    let waited = humantime::format_duration(Duration::from_millis(tenths.saturating_mul(100)));
    stderr::print(format_args!("waiting for `{key}` for {waited}{state}"));
}
