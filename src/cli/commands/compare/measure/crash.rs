//! The `crash` workload: kills a holder and measures how long a waiter needs to acquire its lock.

use std::time::Duration;

use crate::{Error, LockExt, Request};
use lockkit_measure::{ExclusionChecker, Violations};
use tokio::task::JoinSet;

use crate::cli::commands::compare::candidate::Candidate;
use crate::cli::commands::compare::faults::holder::{Holder, now, wait_until};
use crate::cli::commands::compare::report::Crashes;
use crate::cli::output::exit::{self, Exit};
use crate::cli::store::LockClient;
use crate::cli::store::key_state::millis;

/// The number of holders to kill on each store.
const HOLDERS: usize = 3;

/// The lower bound on the TTL. It applies even if the backend allows a shorter TTL, so that
/// renewals succeed on a busy machine.
const MIN_TTL: Duration = Duration::from_secs(2);

/// How long a holder may take to acquire its lock.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Tests all stores concurrently. They mostly wait for leases to expire, so they do not
/// interfere.
pub(super) async fn run(candidates: &[Candidate]) -> Result<Vec<Crashes>, Exit> {
    let mut trials = JoinSet::new();
    let ttls = candidates.iter().map(|c| c.capabilities().smallest_ttl.max(MIN_TTL));
    let mut crashes: Vec<_> =
        ttls.map(|ttl| Crashes { ttl_ms: millis(ttl), ..Default::default() }).collect();
    for (index, candidate) in candidates.iter().enumerate() {
        let ttl = Duration::from_millis(crashes[index].ttl_ms);
        for number in 0..HOLDERS {
            let client = candidate.clients[number % candidate.clients.len()].clone();
            let url = candidate.url.clone();
            let key = format!("measure:crash:{index}:{number}");
            let name = candidate.name.clone();
            trials.spawn(async move {
                let result = kill_and_recover(client, url, key, ttl).await;
                result.map(|result| (index, result)).map_err(|exit| exit.context(&name))
            });
        }
    }
    while let Some(result) = trials.join_next().await {
        let (index, (recovery_time, faults)) = result.map_err(task_failed)??;
        crashes[index].free_after_ms.push(millis(recovery_time));
        crashes[index].faults += faults.into();
    }
    for crashes in &mut crashes {
        crashes.free_after_ms.sort_unstable();
    }
    Ok(crashes)
}

/// Kills one holder. Returns the time until the waiter acquired the lock, and any violations.
async fn kill_and_recover(
    client: LockClient,
    url: String,
    key: String,
    ttl: Duration,
) -> Result<(Duration, Violations), Exit> {
    let request = Request::new(key.as_str()).timeout(ttl * 3 + Duration::from_secs(30));
    let mut holder =
        Holder::start(&url, &key, ttl, true).map_err(|error| Exit::new(exit::INTERNAL, error))?;
    let started = || (holder.last_grant().is_some() || holder.has_failed()).then_some(());
    wait_until(START_TIMEOUT, started).await;
    let Some(grant) = holder.last_grant() else {
        let cause = holder.last_error().map_or_default(|error| format!(": {error}"));
        let reason = format!("the holder process failed to acquire its lock{cause}");
        return Err(Exit::new(exit::UNAVAILABLE, reason));
    };
    let checker = ExclusionChecker::default();
    checker.enter(grant.fence);
    let waiter = tokio::spawn(async move {
        let guard = client.acquire(request).await?;
        Ok::<_, Error>((guard, now()))
    });
    // Let the waiter start waiting before the holder is killed.
    tokio::time::sleep(Duration::from_millis(100)).await;
    let killed_at = now();
    holder.crash();
    let (guard, acquired_at) = waiter.await.map_err(task_failed)??;
    if !holder.held_at(acquired_at) {
        checker.leave();
    }
    checker.enter(guard.fence());
    guard.release().await?;
    Ok((Duration::from_nanos(acquired_at.saturating_sub(killed_at)), checker.faults()))
}

fn task_failed(error: tokio::task::JoinError) -> Exit {
    Exit::new(exit::INTERNAL, format!("a benchmark task failed: {error}"))
}
