//! Reserves the connections for several claims together, on clients that have a [`ClaimPool`].
//!
//! A background task owns the reservations, so that a caller that stops polling cannot keep them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use super::LiveClaim;
use crate::backend::{Claim, ClaimPool};
use crate::machine::Status;
use crate::runtime::Scheduler;
use crate::types::{BootInstant, Error, Mode, NotAcquired, Result};

/// The connections for the claims that have yet to be granted. Dropping it frees them.
#[derive(Debug, Default)]
pub(crate) struct Reservation(Option<watch::Sender<usize>>);

/// The claims that need a connection of one pool.
struct Share {
    pool: Arc<dyn ClaimPool>,
    claims: Vec<Claim>,
    /// The index of each claim in the whole call.
    positions: Vec<usize>,
    /// Also counts re-entries, which already have their connections.
    keys: usize,
}

impl Reservation {
    /// Waits for the connections of `claims`, which will be acquired in that order by `deadline`.
    ///
    /// # Errors
    /// [`Error::Configuration`] if they exceed a pool. Otherwise the error with which the first claim
    /// should time out.
    pub(crate) async fn new(claims: &[&Arc<LiveClaim>], mut deadline: BootInstant) -> Result<Self> {
        let [first, _, ..] = claims else { return Ok(Self::default()) };
        let shares = shares(claims)?;
        if shares.is_empty() {
            return Ok(Self::default());
        }

        let options = first.options();
        let waits_for_key = !options.is_try() && options.attempts.is_none();
        if !waits_for_key {
            deadline = deadline.min(first.now() + options.op_timeout);
        }
        let task = Task {
            scheduler: first.client.scheduler.clone(),
            claims: claims.iter().map(|live| Arc::downgrade(live)).collect(),
            check_interval: options.ttl / 2,
            reserved: Vec::new(),
        };
        let (report, outcome) = oneshot::channel();
        let (progress, granted) = watch::channel(0);
        first.client.scheduler.spawn(task.run(shares, deadline, waits_for_key, report, granted));

        let stopped = || Error::unavailable("the reservation of connections ended unexpectedly");
        match outcome.await.map_err(|_| stopped())? {
            Ok(()) => Ok(Self(Some(progress))),
            Err(cause) => Err(timeout_error(first, cause)),
        }
    }

    /// Records that the first `count` claims have been granted.
    pub(crate) fn set_granted(&self, count: usize) {
        if let Some(progress) = &self.0 {
            progress.send_replace(count);
        }
    }
}

/// Groups `claims` by pool. Every call in the process gets the pools in the same order, so that no two
/// wait for each other.
fn shares(claims: &[&Arc<LiveClaim>]) -> Result<Vec<Share>> {
    let mut shares = BTreeMap::new();
    for (position, live) in claims.iter().enumerate() {
        for pool in live.client.claim_pools() {
            let share = shares.entry(Arc::as_ptr(pool).addr()).or_insert_with(|| Share {
                pool: Arc::clone(pool),
                claims: Vec::new(),
                positions: Vec::new(),
                keys: 0,
            });
            share.keys += 1;
            if !live.client.owners.holds(live) {
                share.claims.push(live.claim.clone());
                share.positions.push(position);
            }
        }
    }
    if let Some(Share { pool, keys, .. }) = shares.values().find(|it| it.keys > it.pool.size()) {
        return Err(Error::configuration(format!(
            "`all` needs a connection for each of its {keys} keys, but the client has only {}; set \
             `pool` to at least {keys}, or use fewer keys",
            pool.size()
        )));
    }
    Ok(shares.into_values().filter(|share| !share.claims.is_empty()).collect())
}

/// The key counts as busy if the `first` claim would have waited behind another of its client.
fn timeout_error(first: &LiveClaim, cause: Error) -> Error {
    let client = &first.client;
    let key = &first.claim.key;
    let at_once = first.options().is_try();
    let held_by_this_client = client.queues.is_held(key);
    let is_awaited = client.queues.has_waiters(key) && !client.is_in_outage();
    let is_busy = first.claim.mode == Mode::Exclusive && (held_by_this_client || is_awaited);
    if at_once && !is_busy {
        return cause;
    }
    Error::NotAcquired(Box::new(NotAcquired {
        last_error: (!is_busy).then(|| Arc::new(cause)),
        at_once,
        held_by_this_client,
        ..NotAcquired::new(key.clone())
    }))
}

fn exhausted(share: &Share) -> Error {
    Error::unavailable(format!(
        "`all` needs {} connections together, but too many of this client's {} were busy; `pool` \
         sets their number",
        share.claims.len(),
        share.pool.size()
    ))
}

struct Task {
    scheduler: Scheduler,
    claims: Vec<Weak<LiveClaim>>,
    check_interval: Duration,
    /// Each reservation, with the index of its claim.
    reserved: Vec<(usize, Box<dyn Send>)>,
}

impl Task {
    async fn run(
        mut self,
        shares: Vec<Share>,
        deadline: BootInstant,
        waits_for_key: bool,
        mut report: oneshot::Sender<Result<()>>,
        granted: watch::Receiver<usize>,
    ) {
        for share in shares {
            let reserved = tokio::select! {
                biased;
                () = report.closed() => return,
                reserved = share.pool.reserve(&share.claims, deadline, waits_for_key) => reserved,
                () = self.scheduler.sleep_until(deadline) => {
                    return drop(report.send(Err(exhausted(&share))));
                }
            };
            self.reserved.extend(share.positions.into_iter().zip(reserved));
        }
        if report.send(Ok(())).is_ok() {
            self.hold(granted).await;
        }
    }

    /// Keeps each reservation until its claim is granted, or the caller has gone or stopped polling.
    async fn hold(mut self, mut granted: watch::Receiver<usize>) {
        loop {
            let count = *granted.borrow_and_update();
            self.reserved.retain(|(position, _)| *position >= count);
            let next_check = self.scheduler.now() + self.check_interval;
            let continues = tokio::select! {
                biased;
                changed = granted.changed() => changed.is_ok(),
                () = self.scheduler.sleep_until(next_check) => is_pending(self.claims.get(count)),
            };
            if !continues {
                return;
            }
        }
    }
}

fn is_pending(claim: Option<&Weak<LiveClaim>>) -> bool {
    let status = claim.and_then(Weak::upgrade).map(|live| live.status());
    matches!(status, Some(Status::Attempting | Status::Waiting | Status::Granted))
}
