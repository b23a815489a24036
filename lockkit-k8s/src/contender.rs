//! Acquires, renews, releases and resumes one claim.
//!
//! Every write except a create is conditional on one version of one Lease. A delayed or repeated
//! request therefore has no effect once any other write has succeeded.
//!
//! The fencing token is the `resourceVersion` of the grant. Unlike `leaseTransitions`, it keeps
//! increasing when the Lease is deleted and created again.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use k8s_openapi::jiff::Timestamp;
use lockkit_core::{
    Attempt, BootInstant, Claim, ClaimOps, Deadline, Error, Lease, Released, Renewal, Result,
    Resumption, Stage, Token, Wake, Watched,
};

use crate::client::Budget;
use crate::error::{Code, K8sError, K8sResult};
use crate::expiry::Observed;
use crate::format::{Record, StoredClaim, redact_name};
use crate::shared::Shared;

/// An attempt reports a busy key after losing this many races for it.
const MAX_CONFLICTS: u32 = 3;

const NO_STAMP: &str = "a Lease has no `managedFields`, so a client can take it over only after \
    observing it for its whole duration, and a process that tries once always finds it busy; stop \
    the program that erases them, and delete the Lease";

pub(crate) struct K8sContender {
    shared: Arc<Shared>,
    claim: Claim,
    name: String,
    /// The wall clock is read only once, so that `renewTime` advances even if that clock does not.
    /// The server ignores a write that changes nothing, and client-go would not notice it.
    created: (Timestamp, BootInstant),
    held: Option<Held>,
    first_attempt_failed: bool,
    /// Whether a write may have stored this claim.
    may_be_stored: bool,
    /// See [`ClaimOps::take_round_trips`].
    round_trips: u32,
}

#[derive(Debug)]
struct Held {
    /// The last version that is known to have this claim.
    lease: Observed,
    fence: u64,
}

impl K8sContender {
    pub(crate) fn new(shared: Arc<Shared>, claim: Claim, name: String) -> Self {
        let wall_clock = Timestamp::try_from(SystemTime::now()).unwrap_or_default();
        let created = (wall_clock, BootInstant::now());
        Self {
            shared,
            claim,
            name,
            created,
            held: None,
            first_attempt_failed: false,
            may_be_stored: false,
            round_trips: 0,
        }
    }

    /// Starts an operation. One that was cancelled has left its count behind.
    fn begin(&mut self, deadline: Deadline) -> Budget {
        self.round_trips = 0;
        Budget::new(deadline)
    }

    fn count_round_trip(&mut self) {
        self.round_trips = self.round_trips.saturating_add(1);
    }

    async fn read(&mut self, budget: Budget) -> Result<Option<Observed>> {
        self.count_round_trip();
        let current = self.shared.leases.get(&self.claim.key, &self.name, budget).await?;
        Ok(current.map(|current| match &self.held {
            Some(held) => current.or_as_seen_in(&held.lease),
            None => current,
        }))
    }

    /// Stores this claim in place of `base`. Without a `fence`, this is a new grant. Returns the
    /// fencing token and the lease, or `None` on a conflict.
    async fn write(
        &mut self,
        base: &Record,
        ttl: Duration,
        fence: Option<u64>,
        budget: Budget,
    ) -> K8sResult<Option<(u64, Lease)>> {
        let (wall_clock, created) = self.created;
        let sent = BootInstant::now();
        let now = wall_clock.checked_add(sent.since(created)).unwrap_or(wall_clock);
        let label = self.claim.label.as_deref().map(str::to_owned);
        let next =
            base.with_claim(&StoredClaim { token: self.claim.token, ttl, fence, label }, now);
        self.may_be_stored = true;
        self.count_round_trip();
        let Some(lease) = self.shared.leases.write(&next, budget).await? else { return Ok(None) };
        // A mutating admission webhook can change any field, or undo the whole write.
        let stored = &lease.record;
        if !self.is_in(stored)
            || stored.version() == base.version()
            || stored.duration() < Some(ttl)
        {
            return Err(K8sError::configuration(format!(
                "the API server did not store the Lease `{}` as written; exempt it from mutating \
                 admission webhooks and policies",
                redact_name(&self.name, self.claim.key.as_str())
            )));
        }
        let fence = fence.or_else(|| stored.version().parse().ok()).ok_or_else(|| {
            K8sError::configuration("the API server's resource versions are not integers")
        })?;
        self.held = Some(Held { lease, fence });
        Ok(Some((fence, Lease::new(sent, ttl))))
    }

    /// Takes the Lease unless another claim holds it.
    async fn acquire(
        &mut self,
        stage: Stage,
        wake: Wake,
        is_deleted: bool,
        budget: Budget,
    ) -> Result<Attempt> {
        // A create counts against the namespace's quota even if the Lease exists, so the read is
        // skipped only after a deletion. With raw names, the Role may not allow `create`.
        let creates_first = is_deleted && !self.shared.locks.is_raw();
        let mut current = if creates_first { None } else { self.read(budget).await? };
        let mut conflicts = 0;
        loop {
            let is_own = current.as_ref().is_some_and(|current| self.is_in(&current.record));
            if let Some(current) = &current {
                self.check_uncoordinated(&current.record)?;
                if !is_own && let Some(holder) = current.holder() {
                    if stage == Stage::Try && current.record.write_stamp().is_none() {
                        self.shared.core.warn(NO_STAMP);
                    }
                    let free_in = holder.expires_in;
                    return Ok(Attempt::Busy { wake, holder: Some(holder), free_in });
                }
            }
            // Another round might outlast the caller's timeout, and then look like an outage.
            let is_late = conflicts > 0 && stage != Stage::Try && budget.is_half_used();
            if (conflicts >= MAX_CONFLICTS || is_late) && !is_own {
                return Ok(Attempt::Busy { wake, holder: None, free_in: Some(Duration::ZERO) });
            }
            let new_record = || self.shared.locks.new_record(&self.claim.key, &self.name);
            let base = current.map_or_else(new_record, |current| current.record);
            match self.write(&base, self.claim.ttl, None, budget).await {
                Ok(Some((fence, lease))) => {
                    // A Role for the Lease of another program may not allow a sweep.
                    if base.is_deletable() {
                        self.shared.sweeper.start_if_due();
                    }
                    return Ok(Attempt::Granted { fence: Some(fence), lease });
                }
                Ok(None) => {}
                Err(error) if error.code == Some(Code::OverQuota) => {
                    self.shared.sweeper.start_if_due();
                    // The server checks the quota first, so the Lease may exist.
                    if !creates_first || conflicts > 0 {
                        return Err(error.into());
                    }
                }
                Err(error) => return Err(error.into()),
            }
            conflicts += 1;
            current = self.read(budget).await?;
        }
    }

    /// Makes the held claim expire after `ttl`. Returns `None` if it is gone.
    async fn extend(&mut self, ttl: Duration, deadline: Deadline) -> Result<Option<Lease>> {
        let budget = self.begin(deadline);
        let Some(Held { lease, fence }) = &self.held else { return Ok(None) };
        let fence = Some(*fence);
        // A request without a response may have extended the version that seems to have expired.
        let mut current =
            if lease.is_held() { Some(lease.clone()) } else { self.read(budget).await? };
        while let Some(base) = current.filter(|current| self.holds(current)) {
            if let Some((_, lease)) = self.write(&base.record, ttl, fence, budget).await? {
                return Ok(Some(lease));
            }
            current = self.read(budget).await?;
        }
        Ok(None)
    }

    fn is_in(&self, record: &Record) -> bool {
        record.token() == Some(self.claim.token)
    }

    /// A delayed create can store the claim token again, after other holders have come and gone.
    /// That Lease has another `uid`, and does not continue the grant.
    fn holds(&self, current: &Observed) -> bool {
        let is_granted_lease = |held: &Held| held.lease.record.uid() == current.record.uid();
        self.is_in(&current.record)
            && current.is_held()
            && self.held.as_ref().is_none_or(is_granted_lease)
    }

    fn check_uncoordinated(&self, record: &Record) -> Result<()> {
        if !record.is_coordinated() {
            return Ok(());
        }
        Err(Error::configuration(format!(
            "the Lease `{}` belongs to a coordinated leader election (it has `strategy` or \
             `preferredHolder`); use another key",
            redact_name(&self.name, self.claim.key.as_str())
        )))
    }
}

impl ClaimOps for K8sContender {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        let budget = self.begin(deadline);
        // A failed first attempt is repeated as it was. A watch and a read for each waiter that has
        // timed out would keep an overloaded server from ever reaching the writes.
        if stage != Stage::Wait || self.first_attempt_failed {
            self.first_attempt_failed = true;
            let attempt = self.acquire(stage, Wake::never(), false, budget).await?;
            self.first_attempt_failed = false;
            if stage != Stage::Wait || !matches!(attempt, Attempt::Busy { .. }) {
                return Ok(attempt);
            }
        }
        let (wake, is_deleted) = self.shared.notifier.subscribe(&self.name);
        self.acquire(stage, wake, is_deleted, budget).await
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        let (wake, _) = self.shared.notifier.subscribe(&self.name);
        let budget = self.begin(deadline);
        let lease = self.read(budget).await?;
        Ok(Watched::of(lease.and_then(|lease| lease.holder()), wake))
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        Ok(self.extend(self.claim.ttl, deadline).await?.map_or(Renewal::Gone, Renewal::Extended))
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        if !self.may_be_stored {
            return Ok(Released::NotFound);
        }
        let budget = self.begin(deadline);
        let mut current = match &self.held {
            Some(held) => Some(held.lease.clone()),
            None => self.read(budget).await?,
        };
        let mut released = Released::NotFound;
        while let Some(own) = current.filter(|current| self.is_in(&current.record)) {
            let was_held = self.holds(&own);
            self.count_round_trip();
            if self.shared.leases.free(&own.record, budget).await? {
                released = if was_held { Released::Freed } else { Released::NotFound };
                break;
            }
            current = self.read(budget).await?;
        }
        self.held = None;
        Ok(released)
    }

    fn take_round_trips(&mut self) -> u32 {
        std::mem::take(&mut self.round_trips)
    }

    async fn linger(&mut self, rest: Duration, deadline: Deadline) -> Result<Option<Released>> {
        let lease = self.extend(rest, deadline).await?;
        Ok(Some(lease.map_or(Released::NotFound, |_| Released::Freed)))
    }

    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption> {
        let budget = self.begin(deadline);
        while let Some(current) = self.read(budget).await?.filter(Observed::is_held) {
            let is_resumable = |claim: &StoredClaim| {
                from.contains(&claim.token) || claim.token == self.claim.token
            };
            // A detached claim always has its fencing token, which a delayed create has not.
            let fence = current.record.claim().filter(is_resumable).and_then(|claim| claim.fence);
            if fence.is_none() {
                break;
            }
            let written = self.write(&current.record, self.claim.ttl, fence, budget).await?;
            if let Some((_, lease)) = written {
                return Ok(Resumption::Resumed { fence, lease });
            }
        }
        Ok(Resumption::Gone)
    }
}
