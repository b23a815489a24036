//! Leader election: one instance does the work, and another takes over if it fails.

use std::sync::Arc;
use std::time::Duration;

use super::with::with;
use crate::api::{Core, DistributedLock, Guard};
use crate::types::{BootInstant, Error, Request, Result, Wait};
use crate::util::Backoff;

/// The maximum delay before a former leader tries to acquire the lock again.
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// How many times per TTL a candidate tries again while it is denied access.
const DENIAL_RETRIES: u32 = 10;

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
            Ok(term) => term,
            Err(error) => {
                campaign.retry_after(error)?.await;
                continue;
            }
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
    /// The first and the last time of the latest denial of access.
    denied: Option<(BootInstant, BootInstant)>,
    core: Core,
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
        request.is_campaign = true;
        let settings = core.settings();
        let ttl = core.ttl_of(&request);
        let backoff = Backoff::between(settings.poll.0, MAX_BACKOFF.max(settings.poll.0));
        Ok(Self { request, ttl, backoff, denied: None, core: core.clone() })
    }

    pub(crate) fn now(&self) -> BootInstant {
        self.core.scheduler().now()
    }

    pub(crate) fn request(&self) -> Request {
        self.request.clone()
    }

    /// Returns the delay before the next acquire, or `error` if it ends the campaign. A candidate
    /// with a timeout or an attempt limit does not retry.
    pub(crate) fn retry_after(&mut self, error: Error) -> Result<impl Future<Output = ()> + use<>> {
        if self.request.wait != Some(Wait::Forever) || self.request.attempts.is_some() {
            return Err(error);
        }
        let now = self.now();
        match error {
            // The lock was granted, but released because the future was not polled for a whole TTL.
            Error::NotAcquired(_) => Ok(self.sleep_until(now)),
            // A leader outlasts a denial for up to one TTL, so its standby must too.
            Error::Permission(_) => {
                let ongoing = self.denied.filter(|(_, last)| now.since(*last) <= self.ttl);
                let first = ongoing.map_or(now, |(first, _)| first);
                if now.since(first) >= self.ttl {
                    return Err(error);
                }
                self.denied = Some((first, now));
                Ok(self.sleep_until(now + self.ttl / DENIAL_RETRIES))
            }
            _ => Err(error),
        }
    }

    /// Waits before campaigning again after losing a term that began at `started`. The delay lets
    /// another candidate win, which is usually the purpose of a forced release.
    pub(crate) fn back_off(&mut self, started: BootInstant) -> impl Future<Output = ()> + use<> {
        let now = self.now();
        if now.since(started) > self.ttl {
            self.backoff.reset();
        }
        let delay = self.backoff.next_delay();
        self.sleep_until(now + delay)
    }

    /// Ends early if the client is closed, which the next acquire then reports.
    fn sleep_until(&self, at: BootInstant) -> impl Future<Output = ()> + use<> {
        let core = self.core.clone();
        async move {
            tokio::select! {
                () = core.scheduler().sleep_until(at) => {}
                () = core.client().closed() => {}
            }
        }
    }
}
