//! The program of a holder process: acquires one key in a loop, works under it, and reports what it
//! observes. It releases its lock and exits when its input ends.

use std::io::Write;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit_measure::history::{self, OUTCOME_UNKNOWN};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::holder::{Config, Grant, Message, Span, nanos, now, request};
use crate::cli::output::exit;
use crate::cli::output::stderr;
use crate::cli::store::LockClient;
use crate::{BootInstant, Error, Guard, LockExt};

/// The internal subcommand that runs [`main`].
pub(crate) const SUBCOMMAND: &str = ".holder";

/// The time between a check of the guard and the write that relies on it.
const WORK: Duration = Duration::from_millis(10);

/// The pause after each cycle, in which another holder can acquire the key.
const PAUSE: Duration = Duration::from_millis(100);

const GRACE_POLL_INTERVAL: Duration = Duration::from_millis(50);

const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether to hold the current lock until it is lost.
static KEEP: AtomicBool = AtomicBool::new(false);

pub(crate) fn main() -> ExitCode {
    // A paused process must resume to notice that its parent has died. Elsewhere, the kernel
    // signals the orphaned process group.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::CONT));
    let line = std::io::stdin().lines().next().and_then(Result::ok);
    let Some(config) = line.and_then(|line| serde_json::from_str::<Config>(&line).ok()) else {
        stderr::print(format_args!("`{SUBCOMMAND}` is an internal subcommand"));
        return ExitCode::from(exit::USAGE);
    };
    KEEP.store(config.keep, Ordering::Relaxed);
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return ExitCode::from(exit::INTERNAL);
    };
    runtime.block_on(async {
        let lock = match crate::open(&config.url) {
            Ok(lock) => lock,
            Err(error) => return report_error("connect", &error),
        };
        let input = tokio::task::spawn_blocking(|| {
            for _ in std::io::stdin().lines().map_while(Result::ok) {
                KEEP.store(true, Ordering::Relaxed);
            }
        });
        tokio::select! {
            () = contend(&lock, &config, input) => {}
            never = report_grace_periods(&lock) => never,
        }
        lock.close(CLOSE_TIMEOUT).await;
    });
    runtime.shutdown_background();
    ExitCode::SUCCESS
}

/// An acquire that outlasts a grace period returns no error, so the client is polled.
async fn report_grace_periods(lock: &LockClient) -> ! {
    loop {
        let from = now();
        let left = lock.core().grace_periods_left().min();
        if let Some(left) = left {
            report(&Message::GracePeriod(Span { from, until: from + nanos(left) }));
        }
        sleep(left.unwrap_or(GRACE_POLL_INTERVAL)).await;
    }
}

/// Runs until `input` ends.
async fn contend(lock: &LockClient, config: &Config, mut input: JoinHandle<()>) {
    loop {
        let result = tokio::select! {
            _ = &mut input => return,
            result = lock.ping() => result,
        };
        let Err(error) = result else { break };
        report_error("connect", &error);
        sleep(PAUSE).await;
    }
    report(&Message::Connected);
    loop {
        let requested = now();
        let request = request(&config.key, config.ttl).timeout(config.ttl);
        let result = tokio::select! {
            biased;
            _ = &mut input => return,
            result = lock.acquire(request) => result,
        };
        match result {
            Ok(guard) => hold(guard, requested, config.ttl, &input).await,
            Err(error) if error.is_busy() => continue,
            Err(error) => report_error("acquire", &error),
        }
        sleep(PAUSE).await;
    }
}

/// Works for at least a third of the TTL, and until a renewal is acknowledged. During an outage, a
/// holder therefore keeps working for as long as its guard allows, which exposes overlaps.
async fn hold(guard: Guard, requested: u64, ttl: Duration, input: &JoinHandle<()>) {
    let start = Instant::now();
    let mut lost = pin!(guard.lost());
    let mut observer = history::Holder::new(guard);
    let mut held = observer.poll();
    let mut notified = None;
    let mut first_deadline = observer.hold().deadline;
    let report_grant = |hold: &history::Hold, released, notified| {
        let Some((from, until)) = hold.held_interval else { return };
        let [from, until, deadline] = [from, until, hold.deadline].map(BootInstant::as_nanos);
        let fence = hold.fence;
        let grant = Grant { requested, from, until, deadline, fence, released, notified };
        report(&Message::Grant(grant));
    };
    while held && notified.is_none() && !input.is_finished() {
        report_grant(observer.hold(), false, None);
        let elapsed = start.elapsed();
        let deadline = observer.hold().deadline;
        if elapsed < ttl / 6 {
            // This renewal may have been acknowledged before the fault.
            first_deadline = deadline;
        } else if elapsed >= ttl / 3 && deadline > first_deadline && !KEEP.load(Ordering::Relaxed) {
            break;
        }
        let work_end = Instant::now() + WORK;
        if timeout_at(work_end, &mut lost).await.is_ok() {
            notified = Some(now());
            sleep_until(work_end).await;
        }
        // Check the guard for the next write before completing this one. A write is then always in
        // progress, so a pause at any point delays one.
        held = observer.poll();
        report(&Message::Write(now()));
    }
    if !held && notified.is_none() {
        notified = timeout(ttl, lost).await.ok().map(|_| now());
    }
    report_grant(observer.hold(), held, notified);
    // Before the release, so that a request for this lock cannot apply to the next.
    KEEP.store(false, Ordering::Relaxed);
    let last = observer.hold().clone();
    let Some((_, reason)) = observer.release().await.loss else { return };
    let kind = if !held {
        format!("lost: {reason}")
    } else if reason == OUTCOME_UNKNOWN {
        "release: unavailable".to_owned()
    } else {
        report_grant(&last, true, Some(now()));
        "release: lost".to_owned()
    };
    report(&Message::Error { message: kind.clone(), kind, permanent: false });
}

fn report_error(operation: &str, error: &Error) {
    let kind = format!("{operation}: {}", error.reason());
    report(&Message::Error { kind, message: error.to_string(), permanent: !error.is_retryable() });
}

fn report(message: &Message) {
    if let Ok(line) = serde_json::to_string(message) {
        // If the parent has died, the input ends too.
        let _ = writeln!(std::io::stdout(), "{line}");
    }
}
