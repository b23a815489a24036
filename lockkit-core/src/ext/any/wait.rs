//! Waits for whichever key of a pool is freed first.
//!
//! The waiter has a claim on one key, which keeps it from starving. It only [watches](KeyWatch) the
//! others, and tries one when it may be free.
//!
//! The watching tasks only read. Otherwise a waiter that is no longer polled would collect the whole pool.

use std::future::pending;
use std::num::NonZeroU32;
use std::time::Duration;

use super::Pool;
use super::scan::Scan;
use crate::api::{DistributedLock, Guard};
use crate::backend::Claim;
use crate::driver::KeyWatch;
use crate::types::{BootInstant, Error, Key, Mode, Result};
use crate::util::jitter;

/// The most keys that are tried before the wait. The watches then read the others concurrently.
const MAX_SCAN: usize = 32;

/// The longest time for which a claim first stays on a key that keeps its holder, while another does not.
const MAX_PATIENCE: Duration = Duration::from_secs(10);

impl<L: DistributedLock + ?Sized> Pool<'_, L> {
    pub(super) async fn wait(&self, deadline: BootInstant) -> Result<Guard> {
        let timeout = deadline.since(self.now());
        let mut watches = Vec::new();
        for request in &self.requests {
            let key = Key::from_arc(request.key.clone())?;
            watches.push(KeyWatch::join(self.lock.core().client(), key));
        }
        // The scan ends early, so that a slow store leaves time for the wait.
        if let Some(guard) = self.scan_unwatched(&watches, self.now() + timeout / 4).await? {
            return Ok(guard);
        }
        for watch in &watches {
            self.start_watch(watch);
        }
        let mut patience = (timeout / 4).min(MAX_PATIENCE);
        let mut own = 0;
        loop {
            let claim = self.acquire(self.requests[own].clone(), deadline);
            tokio::select! {
                biased;
                result = claim => return result.map_err(|error| with_doubt(error, &watches, own)),
                result = self.try_offers(&watches, own, deadline) => return result,
                better = self.find_better_key(&watches, own, &mut patience) => own = better,
            }
        }
    }

    /// Tries some of the keys that no other waiter of this client is watching.
    async fn scan_unwatched(
        &self,
        watches: &[KeyWatch],
        until: BootInstant,
    ) -> Result<Option<Guard>> {
        let mut scan = Scan::new(self, until);
        for _ in 0..MAX_SCAN {
            scan.skip(|index| watches[index].is_running());
            let tried = scan.try_next(|request| request.timeout(Duration::ZERO)).await;
            let Some((index, result)) = tried else { break };
            for held in scan.take_held() {
                watches[held].record_busy();
            }
            let error = match result {
                Err(error) if error.is_retryable() => error,
                result => return result.map(Some),
            };
            let is_busy = error.is_busy();
            watches[index].record_try(Err(error));
            if !is_busy || self.now() >= until {
                break;
            }
        }
        Ok(None)
    }

    fn start_watch(&self, watch: &KeyWatch) {
        let core = self.lock.core();
        watch.start(core.settings(), self.requests.len(), || {
            let mut claim = Claim::new(watch.key().clone(), Mode::Exclusive, core.settings().ttl);
            claim.op_timeout = core.op_timeout();
            (claim.clone(), self.lock.contend(claim))
        });
    }

    /// Tries each key that is offered, other than the `own` one. The claim on that key decides when
    /// the wait ends.
    async fn try_offers(
        &self,
        watches: &[KeyWatch],
        own: usize,
        deadline: BootInstant,
    ) -> Result<Guard> {
        // Taking turns keeps a key that is offered often from hiding the others.
        let mut next = 0;
        loop {
            let offered = self.lock.core().client().watches.offered();
            let mut others = (next..watches.len()).chain(0..next).filter(|index| *index != own);
            let Some(index) = others.find(|index| watches[*index].take_offer()) else {
                offered.await;
                continue;
            };
            next = index + 1;
            // Unlike a zero timeout, this lets the try outlast `op_timeout` on a slow store.
            let single = self.requests[index].clone().attempts(NonZeroU32::MIN);
            match self.acquire(single, deadline).await {
                Ok(guard) => {
                    watches[index].record_try(Ok(guard.token()));
                    return Ok(guard);
                }
                // A try that the deadline has cut short shows nothing.
                Err(error) if error.is_retryable() && self.now() >= deadline => pending().await,
                Err(error) if error.is_retryable() => watches[index].record_try(Err(error)),
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns a key that has changed hands while the `own` one has not. Such a key may pass from one
    /// queued claim to the next without ever being free.
    ///
    /// A move costs the claim its place in the queue. So `patience` doubles with each hand-over, until
    /// it exceeds the time for which keys are held.
    async fn find_better_key(
        &self,
        watches: &[KeyWatch],
        own: usize,
        patience: &mut Duration,
    ) -> usize {
        let scheduler = self.lock.core().scheduler();
        loop {
            let since = self.now();
            scheduler.sleep_until(since + jitter(*patience)).await;
            let has_changed = |watch: &KeyWatch| watch.has_changed_hands_since(since);
            let Some(index) = watches.iter().position(has_changed) else { continue };
            *patience *= 2;
            if !has_changed(&watches[own]) {
                return index;
            }
        }
    }
}

/// The pool counts as busy only if every key was.
fn with_doubt(mut error: Error, watches: &[KeyWatch], own: usize) -> Error {
    if let Error::NotAcquired(refusal) = &mut error
        && refusal.last_error.is_none()
    {
        let mut others = watches.iter().enumerate().filter(|(index, _)| *index != own);
        refusal.last_error = others.find_map(|(_, watch)| watch.doubt());
    }
    error
}
