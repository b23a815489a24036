//! Finds out what holds a job's key, and whether that is alive.

use std::time::Duration;

use super::decision::Occupant;
use crate::api::DistributedLock;
use crate::types::{BootInstant, Error, Key, Mode, Request, Result};

/// How long after its lease a store may still report a holder.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(5);

/// How much the instances of a Redlock may differ about the remaining time of a lease.
const EXPIRY_NOISE: Duration = Duration::from_millis(250);

/// An exclusive holder.
#[derive(Debug, Clone)]
pub(super) struct Observed {
    pub(super) occupant: Occupant,
    pub(super) label: Option<String>,
    pub(super) expires_in: Option<Duration>,
}

/// Watches a holder for proof that it has not crashed.
#[derive(Debug)]
pub(super) struct RenewalWatch {
    /// A crashed holder is gone by then.
    expired_by: BootInstant,
    shortest_remaining: Duration,
}

impl RenewalWatch {
    /// `ttl` stands in for the holder's, if the store does not report when its lease expires.
    pub(super) fn new(holder: &Observed, observed_by: BootInstant, ttl: Duration) -> Self {
        let remaining = holder.expires_in.unwrap_or_default().max(ttl);
        let expired_by = observed_by + remaining.saturating_add(EXPIRY_TOLERANCE);
        Self { expired_by, shortest_remaining: Duration::MAX }
    }

    /// Whether `holder`, which was observed after the time `requested`, has renewed its lease.
    pub(super) fn shows_life(&mut self, holder: &Observed, requested: BootInstant) -> bool {
        let mut has_risen = false;
        if let Some(remaining) = holder.expires_in {
            has_risen = remaining.saturating_sub(EXPIRY_NOISE) > self.shortest_remaining;
            self.shortest_remaining = self.shortest_remaining.min(remaining);
        }
        has_risen || requested > self.expired_by
    }
}

/// Returns the holder of `key`, unless the key is free or held in another mode.
pub(super) async fn observe<L>(lock: &L, key: &Key) -> Result<Option<Observed>>
where
    L: DistributedLock + ?Sized,
{
    let holder = match lock.inspect(key).await {
        Err(Error::Unsupported(_) | Error::Permission(_)) => return probe(lock, key).await,
        // The key has a value that is not a claim.
        Err(Error::Configuration(_)) => None,
        holder => holder?,
    };
    Ok(holder.filter(|holder| holder.mode == Mode::Exclusive).map(|holder| Observed {
        occupant: holder.token.map_or(Occupant::Foreign, |token| Occupant::Claim(token.into())),
        label: holder.label,
        expires_in: holder.expires_in,
    }))
}

/// Tries to acquire the key. In shared mode, only an exclusive holder prevents that, and other
/// callers do not mistake the probe for a run.
async fn probe<L: DistributedLock + ?Sized>(lock: &L, key: &Key) -> Result<Option<Observed>> {
    let mode = if lock.core().capabilities().shared { Mode::Shared } else { Mode::Exclusive };
    match lock.try_acquire_with(Request::from(key).mode(mode)).await {
        Ok(Some(guard)) => {
            // A failed release is retried in the background.
            let _ = guard.release().await;
            Ok(None)
        }
        Ok(None) => {
            Ok(Some(Observed { occupant: Occupant::Unidentified, label: None, expires_in: None }))
        }
        // The key is held as a semaphore.
        Err(Error::Configuration(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
