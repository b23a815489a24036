//! Attempts, renews and releases the claim of a migrating client.
//!
//! A claim takes the key in the old store and keeps it while it waits in the new one, so migrating
//! clients cannot deadlock each other. If it cannot keep it, it *withdraws*: it leaves both stores
//! and starts again.
//!
//! Without the key, it would starve beside clients that queue in the new store, and its place in that
//! queue would block the next holder in the old one. It polls outside the client's queue, because the
//! waiters ahead of it may be waiting for the key that it holds.
//!
//! A migrating lock is one claim that drives two others, so it has one deadline and one stream of events,
//! and works with jobs and the other operations. Two guards would each be renewed and reported on their
//! own.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{
    Attempt, BootInstant, Claim, ClaimOps, Deadline, Error, Holder, Lease, Released, Renewal,
    Result, Resumption, Stage, Token, Watched,
};
use tokio::time::Instant;

use super::pair::{Pair, Progress, remaining, timed_out};
use super::stores::Stores;
use super::tokens::Side;

/// How often a claim is renewed before its grant, to make room for the stop margin. A store's first
/// renewal can be its slowest: etcd may have to move the key to another lease.
const MAX_RENEWALS_BEFORE_GRANT: usize = 2;

#[derive(Debug)]
pub(super) struct MigratingContender {
    stores: Arc<Stores>,
    claim: Claim,
    pair: Pair,
    withdrawn: Vec<Withdrawn>,
    /// If the last attempt failed: until when the claim may keep the key in the old store.
    failed: Option<Instant>,
    /// Whether the new store has been found available since the claim was refused by the old one.
    checked_new: bool,
    granted: bool,
}

/// A pair that has been given up, but may still have a claim in a store.
#[derive(Debug)]
struct Withdrawn {
    pair: Pair,
    /// Until when a failed request can re-create the claim.
    in_doubt_until: Instant,
}

impl MigratingContender {
    pub(super) fn new(stores: Arc<Stores>, claim: Claim) -> Self {
        let pair = Pair::new(&stores, &claim);
        let withdrawn = Vec::new();
        Self { stores, claim, pair, withdrawn, failed: None, checked_new: false, granted: false }
    }

    async fn acquire(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        let mut is_repeated = false;
        loop {
            self.release_withdrawn(deadline).await?;
            if self.pair.is_unsent() {
                within(deadline, self.stores.confirm_recovery(deadline)).await?;
            }
            let started = BootInstant::now();
            match self.pair.attempt(&self.stores, stage, deadline).await? {
                Progress::Granted { fences, lease } => {
                    let step = self.stores.while_blocking(deadline);
                    let fence = fencing_token(&self.stores, fences, step).await?;
                    if !is_repeated && self.needs_second_round(started, &lease, deadline) {
                        is_repeated = true;
                        continue;
                    }
                    let Renewal::Extended(lease) = self.fit_stop_margin(lease, deadline).await?
                    else {
                        self.withdraw();
                        continue;
                    };
                    self.granted = true;
                    return Ok(Attempt::Granted { fence, lease });
                }
                Progress::Busy { side, mut wake, holder, free_in } => {
                    let blocker = holder.as_ref().and_then(|holder| holder.token);
                    if side == Side::New && blocker == Some(self.claim.token) {
                        return Err(self.stores.blocked_by_own_claim());
                    }
                    if blocker.is_some_and(|token| self.has_withdrawn(token)) {
                        // The key is not busy: the next attempt starts by releasing that pair.
                        return Err(Error::unavailable(
                            "an earlier attempt reached the store after it had timed out",
                        ));
                    }
                    if side == Side::New && stage == Stage::Try {
                        self.withdraw();
                        self.release_withdrawn(deadline).await?;
                    }
                    if side == Side::Old && !self.checked_new {
                        // The key may be held only by a claim that is waiting for an unavailable new
                        // store. Reporting it as busy would make the caller skip its work.
                        let step = self.stores.while_blocking(deadline);
                        within(step, self.stores.probe(step))
                            .await
                            .inspect_err(|_| self.give_way())?;
                        self.checked_new = true;
                    }
                    // The claim holds the key in the old store, or is in that store's queue.
                    if side == Side::New || self.stores.client(side).core().capabilities().fair {
                        wake = wake.blocking_others();
                    }
                    let holder = holder.map(|holder| self.describe(side, holder));
                    return Ok(Attempt::Busy { wake, holder, free_in });
                }
                // Its place in the new store's queue would block the next holder in the old store.
                Progress::Lost => self.withdraw(),
            }
        }
    }

    /// Whether a round that `started` at that time has left too little of `lease`. A second round
    /// extends it, and is faster, because its connections are open.
    fn needs_second_round(&self, started: BootInstant, lease: &Lease, deadline: Deadline) -> bool {
        let now = BootInstant::now();
        let spent = now.since(started);
        let left = lease.deadline().since(now);
        if spent < deadline.remaining() {
            return spent > left / 2;
        }
        // An attempt has at most one TTL, so this caller can wait for another one.
        deadline.timeout() >= self.claim.ttl && spent > left * 2
    }

    /// Renews `lease` while the stop margin leaves too little of it for the holder's first renewal. A
    /// round takes three round trips, so on a slow store even a second one does not leave enough.
    async fn fit_stop_margin(&mut self, mut lease: Lease, deadline: Deadline) -> Result<Renewal> {
        let margin = self.claim.stop_margin;
        for _ in 0..MAX_RENEWALS_BEFORE_GRANT {
            let left = lease.deadline().since(BootInstant::now());
            if margin.is_zero() || left >= margin + lease.ttl / 3 {
                break;
            }
            match self.pair.renew(remaining(deadline)?).await? {
                Renewal::Extended(renewed) => lease = renewed,
                Renewal::Gone => return Ok(Renewal::Gone),
            }
        }
        Ok(Renewal::Extended(lease))
    }

    fn describe(&self, side: Side, mut holder: Holder) -> Holder {
        match self.stores.known_source() {
            Ok(source) if self.stores.has_tokens() && source.store == side => {
                source.offset.apply_to(holder)
            }
            _ => {
                holder.fence = None;
                holder
            }
        }
    }

    /// Whether the claim blocks the old store although one attempt has timed out or two have failed.
    fn is_stalled(&self) -> bool {
        self.pair.holds_old() && self.failed.is_some_and(|limit| Instant::now() >= limit)
    }

    /// Withdraws, and keeps this client's claims out of the old store until the new one recovers.
    fn give_way(&mut self) {
        self.stores.report_failure_of_new();
        self.withdraw();
    }

    /// Replaces the pair. The next one has a new claim token, because a delayed release of this one
    /// must not delete it.
    fn withdraw(&mut self) {
        self.claim.token = Token::new();
        let pair = std::mem::replace(&mut self.pair, Pair::new(&self.stores, &self.claim));
        let late_effects = if pair.is_in_doubt() { pair.late_effects() } else { Duration::ZERO };
        let in_doubt_until = Instant::now() + late_effects.min(self.claim.ttl);
        self.withdrawn.push(Withdrawn { pair, in_doubt_until });
        self.failed = None;
        self.granted = false;
    }

    fn has_withdrawn(&self, token: Token) -> bool {
        self.withdrawn.iter().any(|withdrawn| withdrawn.pair.stored_tokens().contains(&token))
    }

    /// Releases the withdrawn pairs, and forgets those that no failed request can re-create.
    async fn release_withdrawn(&mut self, deadline: Deadline) -> Result<()> {
        let now = Instant::now();
        release_all(&mut self.withdrawn, deadline).await?;
        self.withdrawn.retain(|withdrawn| now < withdrawn.in_doubt_until);
        Ok(())
    }

    /// Runs `request` on the current pair, and concurrently repeats the release of withdrawn ones.
    async fn finish<T>(
        withdrawn: &mut [Withdrawn],
        deadline: Deadline,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let clean_up = release_all(withdrawn, deadline);
        let (result, cleaned_up) = tokio::join!(request, clean_up);
        cleaned_up.and(result)
    }
}

/// Starts with the latest pair, which may still hold the old store.
async fn release_all(withdrawn: &mut [Withdrawn], deadline: Deadline) -> Result<()> {
    for withdrawn in withdrawn.iter_mut().rev() {
        withdrawn.pair.release(remaining(deadline)?).await?;
    }
    Ok(())
}

/// The record is read while the key is held in both stores, so each holder of a key sees at least
/// the record that the previous one saw.
async fn fencing_token(
    stores: &Stores,
    fences: [Option<u64>; 2],
    deadline: Deadline,
) -> Result<Option<u64>> {
    if !stores.has_tokens() {
        return Ok(None);
    }
    let source = within(deadline, stores.confirm_source(deadline)).await?;
    source.store.of(fences).map(|stored| source.offset.apply(stored)).transpose()
}

async fn within<T>(deadline: Deadline, request: impl Future<Output = Result<T>>) -> Result<T> {
    deadline.limit(request).await.map_err(|_| timed_out(deadline))?
}

impl ClaimOps for MigratingContender {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        if self.is_stalled() {
            self.give_way();
        }

        // Counted in advance, because the engine may cancel this call.
        let allowed = if self.failed.is_none() { deadline.op_timeout() } else { Duration::ZERO };
        self.failed = Some(Instant::now() + allowed);
        self.acquire(stage, deadline).await.inspect(|_| self.failed = None)
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        self.pair.renew(deadline).await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        if self.is_stalled() {
            self.stores.report_failure_of_new();
        }
        // The engine repeats this call long after the failure, when the new store may have recovered.
        self.failed = None;

        let request = self.pair.release(deadline);
        let released = Self::finish(&mut self.withdrawn, deadline, request).await?;
        // For a claim that was never granted, the engine infers from `Freed` that a failed attempt has
        // taken effect, and stops repeating the release. With two stores, that does not follow.
        Ok(if self.granted { released } else { Released::NotFound })
    }

    fn take_round_trips(&mut self) -> u32 {
        self.pair.take_round_trips()
    }

    fn late_effects(&self) -> Duration {
        self.pair.late_effects()
    }

    async fn linger(
        &mut self,
        remaining: Duration,
        deadline: Deadline,
    ) -> Result<Option<Released>> {
        let request = self.pair.linger(remaining, deadline);
        Self::finish(&mut self.withdrawn, deadline, request).await
    }

    fn stored_tokens(&self) -> Vec<Token> {
        self.pair.stored_tokens()
    }

    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption> {
        let Some((fences, lease)) = self.pair.resume(from, deadline).await? else {
            return Ok(Resumption::Gone);
        };
        let fence = fencing_token(&self.stores, fences, deadline).await?;
        self.granted = true;
        Ok(Resumption::Resumed { fence, lease })
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        self.pair.watch(deadline).await
    }
}
