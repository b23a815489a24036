//! Runs the checks in order: reachability, server settings, locking and notifications.

use std::time::{Duration, Instant};

use crate::{Error, Guard, LockExt, Request};
use lockkit_core::support::{Check, Finding, Status};
use tokio::time::sleep;

use super::{Examination, members, servers, tls};
use crate::cli::commands::compare::measure::handover;
use crate::cli::output::time::latency;
use crate::cli::store::LockClient;

const KEY: &str = "lockkit:doctor";

/// How long to wait for warnings that a backend raises in the background.
const WARNING_DELAY: Duration = Duration::from_millis(100);

/// The number of slow hand-overs after which notifications are considered broken.
const MAX_HANDOVERS: usize = 5;

/// The most round trips that a hand-over with a notification is expected to take.
const HANDOVER_ROUND_TRIPS: u32 = 5;

/// The name and error of a failed check. Later checks depend on it and are skipped.
type FailedCheck = (&'static str, Error);

/// Whether `check` failed because the client cannot connect, log in or use the store, which says
/// nothing about its safety. An unmet requirement, in contrast, results from the server's settings.
pub(super) fn lacks_access(check: &str, error: &Error) -> bool {
    match error {
        Error::Unavailable(_) | Error::Permission(_) => true,
        Error::NotAcquired(details) => details.last_error.is_some(),
        Error::Unsupported(_) => false,
        _ => check == "answer",
    }
}

/// Uses the store as an application would, and appends the results to `examination`.
pub(in crate::cli::commands) async fn run_all(
    url: &str,
    clients: &[LockClient; 2],
    examination: &mut Examination,
) -> Result<(), FailedCheck> {
    let result = run_until_failure(url, clients, examination).await;
    if matches!(result, Err(("answer", _))) {
        let cause = "the servers' settings were not read";
        examination.findings.push(Finding::new(Check::Settings, Status::NotChecked, cause));
    }
    // Collect warnings after a failure too, because they may explain it.
    collect_warnings(clients, &mut examination.findings).await;
    result
}

async fn run_until_failure(
    url: &str,
    clients: &[LockClient; 2],
    examination: &mut Examination,
) -> Result<(), FailedCheck> {
    let lock = &clients[0];
    let findings = &mut examination.findings;
    // Keep the result of the first request: its error best explains a bad URL.
    let first = lock.ping().await;
    examination.members = members::check(url, lock, findings).await;
    findings.extend(tls::check(url, &examination.members).await);
    first.map_err(|error| ("answer", error))?;
    let start = Instant::now();
    lock.ping().await.map_err(|error| ("answer", error))?;
    let text = format!("the ping took {}", latency(start.elapsed()));
    findings.push(Finding::new(Check::Health, Status::Passed, text).topic("answer"));
    examination.servers = servers::check(lock, findings).await;
    lock.core().await_short_grace_period().await;
    let guard = lock.acquire(Request::new(KEY).label("lockkit doctor"));
    let guard = guard.await.map_err(|error| ("lock", error))?;
    check_ttl(lock, &guard, findings);
    guard.release().await.map_err(|error| ("lock", error))?;
    check_notifications(clients, findings).await.map_err(|error| ("wake-up", error))
}

/// Checks that the server grants the requested TTL. etcd and ZooKeeper impose their own limits.
fn check_ttl(lock: &LockClient, guard: &Guard, findings: &mut Vec<Finding>) {
    let requested = lock.core().settings().ttl;
    // The release reports a loss.
    let Some(granted) = guard.granted_ttl() else { return };
    let (status, text) = if granted < requested * 8 / 10 {
        let text = format!(
            "requested a TTL of {}, but the server grants {}, its maximum",
            humantime::format_duration(requested),
            humantime::format_duration(granted),
        );
        (Status::Failed, text)
    } else if granted > requested * 12 / 10 {
        let text = format!(
            "requested a TTL of {}, but the server grants {}, its minimum; a crashed holder \
             blocks the key for that long",
            humantime::format_duration(requested),
            humantime::format_duration(granted),
        );
        (Status::Failed, text)
    } else {
        (
            Status::Passed,
            format!("acquired a lock with a TTL of {}", humantime::format_duration(requested)),
        )
    };
    findings.push(Finding::new(Check::Ttl, status, text));
}

/// Checks that a release notifies a waiter, if the backend supports that. Poolers, proxies and
/// missing permissions can block notifications, in which case waiters fall back to polling.
async fn check_notifications(
    clients: &[LockClient; 2],
    findings: &mut Vec<Finding>,
) -> crate::Result<()> {
    let lock = &clients[0];
    clients[1].ping().await?;
    clients[1].core().await_short_grace_period().await;
    let poll_interval = lock.core().settings().poll.0;
    let mut series = handover::Series::default();
    let mut shortest = Duration::MAX;
    let mut round_trip = Duration::MAX;
    for _ in 0..MAX_HANDOVERS {
        let start = Instant::now();
        lock.ping().await?;
        round_trip = round_trip.min(start.elapsed());
        // Retry, because the subscription may still be connecting or the machine may be busy.
        series.round(clients, Duration::ZERO).await?;
        shortest = series.shortest().unwrap_or(shortest);
        if shortest < poll_interval * 8 / 10 {
            break;
        }
    }
    let (status, text) = if lock.core().capabilities().push {
        classify_handover(shortest, round_trip, poll_interval)
    } else {
        (Status::Passed, format!("waiters poll; a hand-over took {}", latency(shortest)))
    };
    findings.push(Finding::new(Check::Notifications, status, text));
    Ok(())
}

/// Decides from the duration of a hand-over whether the waiter was notified.
fn classify_handover(
    took: Duration,
    round_trip: Duration,
    poll_interval: Duration,
) -> (Status, String) {
    let time = latency(took);
    if took < poll_interval * 8 / 10 {
        (Status::Passed, format!("a waiter acquired the lock {time} after its release"))
    } else if took < round_trip.saturating_mul(HANDOVER_ROUND_TRIPS) {
        let text = format!(
            "not tested: with a round trip of {}, a hand-over of {time} does not show whether the \
             waiter was notified; raise `poll_min` to test it",
            latency(round_trip)
        );
        (Status::NotChecked, text)
    } else {
        let text = format!(
            "a hand-over took {time}, so the waiter polled instead of being notified; check whether a \
             pooler, proxy or missing permission blocks notifications"
        );
        (Status::Failed, text)
    }
}

/// Adds the warnings of both clients, except those that a check has already reported.
async fn collect_warnings(clients: &[LockClient; 2], findings: &mut Vec<Finding>) {
    sleep(WARNING_DELAY).await;
    for finding in clients.iter().flat_map(|client| client.core().findings()) {
        // A client does not name the server in each warning, and `doctor` words some differently.
        let is_known = |known: &Finding| {
            known.is_warning()
                && known.check == finding.check
                && (known.check != Check::Other || known.cause == finding.cause)
        };
        if !findings.iter().any(is_known) {
            findings.push(finding.topic("backend"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_hand_over_is_a_warning_unless_the_round_trip_explains_it() {
        let ms = Duration::from_millis;
        let status = |took, round_trip| classify_handover(ms(took), ms(round_trip), ms(100)).0;
        assert_eq!(status(5, 1), Status::Passed);
        assert_eq!(status(110, 1), Status::Failed);
        assert_eq!(status(110, 50), Status::NotChecked);
        assert_eq!(status(900, 50), Status::Failed);
    }
}
