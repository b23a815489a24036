//! Finds out what holds a job's key, and whether that is alive.

use std::time::Duration;

use super::decision::Occupant;
use crate::LockExt;
use crate::api::{Administrator, DistributedLock};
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

/// Whether a key has an exclusive holder.
#[derive(Debug)]
pub(super) enum Occupancy {
    Vacant,
    Held(Observed),
    /// The client can neither inspect nor lock the key.
    Unknown {
        cause: String,
    },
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
pub(super) async fn observe<L>(
    lock: &L,
    admin: Administrator<'_>,
    key: &Key,
    outlasts_close: bool,
) -> Result<Option<Observed>>
where
    L: DistributedLock + ?Sized,
{
    let request = Request { outlasts_close, ..Request::from(key) };
    match inspect(admin, key).await {
        Err(Error::Unsupported(_) | Error::Permission(_)) => match probe(lock, request).await {
            // The key is held as a semaphore.
            Err(Error::Configuration(_)) => Ok(None),
            holder => holder,
        },
        holder => holder,
    }
}

/// Like [`observe`], for a report, whose client may be unable to lock.
pub(super) async fn occupancy<L>(lock: &L, key: &Key) -> Result<Occupancy>
where
    L: DistributedLock + ?Sized,
{
    let holder = match inspect(lock.administer(), key).await {
        Err(Error::Unsupported(_)) => probe(lock, key.into()).await.map_err(|error| {
            format!("this store reveals a holder only to a client that can lock the key: {error}")
        }),
        Err(denied @ Error::Permission(_)) => {
            probe(lock, key.into()).await.map_err(|_| denied.to_string())
        }
        holder => Ok(holder?),
    };

    Ok(match holder {
        Ok(Some(holder)) => Occupancy::Held(holder),
        Ok(None) => Occupancy::Vacant,
        Err(cause) => Occupancy::Unknown { cause },
    })
}

async fn inspect(admin: Administrator<'_>, key: &Key) -> Result<Option<Observed>> {
    let holder = match admin.inspect(key).await {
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
async fn probe<L: DistributedLock + ?Sized>(
    lock: &L,
    request: Request,
) -> Result<Option<Observed>> {
    let mode = if lock.core().capabilities().shared { Mode::Shared } else { Mode::Exclusive };
    let Some(guard) = lock.try_acquire(request.mode(mode)).await? else {
        return Ok(Some(Observed {
            occupant: Occupant::Unidentified,
            label: None,
            expires_in: None,
        }));
    };

    // A failed release is retried in the background.
    let _ = guard.release().await;
    Ok(None)
}
