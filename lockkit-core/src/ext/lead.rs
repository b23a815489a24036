//! Leader election: one instance does the work, and another takes over if it fails.

use std::sync::Arc;
use std::time::Duration;

use super::with::with;
use crate::api::{Core, DistributedLock, Guard};
use crate::runtime::Scheduler;
use crate::types::{BootInstant, Error, Request, Result, Wait};
use crate::util::Backoff;

/// The maximum delay before a former leader tries to acquire the lock again.
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// See [`LockExt::lead`](crate::LockExt::lead).
pub(crate) async fn lead<L, T, W>(
    lock: &L,
    request: Request,
    mut work: impl FnMut(Arc<Guard>) -> W,
) -> Result<T>
where
    L: DistributedLock + ?Sized,
    W: Future<Output = T>,
{
    let mut campaign = Campaign::new(lock.core(), request)?;
    loop {
        let term = match lock.acquire_with(campaign.request()).await {
            Err(error) if campaign.is_missed_grant(&error) => continue,
            term => term?,
        };
        let started = campaign.now();
        // If `work` returns while the lock is held, the leader resigns. If the lock was lost,
        // `work` may have returned only because of the loss, so run for election again.
        if let Ok(output) = with(term, &mut work).await {
            return Ok(output);
        }
        campaign.back_off(started).await;
    }
}

/// The state that a candidate keeps between elections.
#[derive(Debug)]
pub(crate) struct Campaign {
    request: Request,
    ttl: Duration,
    backoff: Backoff,
    scheduler: Scheduler,
}

impl Campaign {
    pub(crate) fn new(core: &Core, mut request: Request) -> Result<Self> {
        if request.owner.is_some() {
            return Err(Error::configuration(
                "leader election (`lead`) does not accept an `owner`: an owner makes the lock \
                 re-entrant, so all candidates with that owner would lead at the same time",
            ));
        }
        request.wait.get_or_insert(Wait::Forever);
        let settings = core.settings();
        let ttl = request.ttl.unwrap_or(settings.ttl);
        let backoff = Backoff::between(settings.poll.0, MAX_BACKOFF.max(settings.poll.0));
        Ok(Self { request, ttl, backoff, scheduler: core.scheduler().clone() })
    }

    pub(crate) fn now(&self) -> BootInstant {
        self.scheduler.now()
    }

    pub(crate) fn request(&self) -> Request {
        self.request.clone()
    }

    /// Whether the lock was granted but released again because the future was not polled for a
    /// whole TTL. An unlimited wait returns `NotAcquired` for no other reason.
    pub(crate) fn is_missed_grant(&self, error: &Error) -> bool {
        let request = &self.request;
        error.is_not_acquired() && request.wait == Some(Wait::Forever) && request.attempts.is_none()
    }

    /// Waits before campaigning again after losing a term that began at `started`. The delay lets
    /// another candidate win, which is usually the purpose of a forced release.
    pub(crate) fn back_off(&mut self, started: BootInstant) -> impl Future<Output = ()> + use<> {
        let now = self.now();
        if now.since(started) > self.ttl {
            self.backoff.reset();
        }
        let (scheduler, at) = (self.scheduler.clone(), now + self.backoff.next_delay());
        async move { scheduler.sleep_until(at).await }
    }
}
