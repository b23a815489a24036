//! Checks the merged history of all worker processes for violations of the lock guarantees.
//!
//! It has no model of the store, which would need the unknown execution order of unacknowledged requests.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::time::Duration;

use lockkit_core::{BootInstant, Mode};
use lockkit_measure::history::{self, Hold};

use super::record::{LockCycle, Outcome, Stall};

/// The configuration of a run and the faults injected into it. The checker uses them to distinguish
/// violations from expected effects. Each pair of instants is a start and an end.
#[derive(Debug, Clone, Default)]
pub(super) struct RunContext {
    /// Intervals in which a process did not run, including injected pauses.
    pub(super) stalls: Vec<Stall>,
    /// Intervals in which a fault revoked claims.
    pub(super) revocations: Vec<(BootInstant, BootInstant)>,
    /// Intervals in which a fault may have dropped volatile claims.
    pub(super) volatile_losses: Vec<(BootInstant, BootInstant)>,
    /// Intervals in which a restart or failover may have dropped claims. That explains a reported loss,
    /// but no overlap: the store must grant nothing during its grace period.
    pub(super) covered_losses: Vec<(BootInstant, BootInstant)>,
    /// The grace period of a store that covers only the holders that can reach it. With `None`, it
    /// covers every holder.
    pub(super) short_grace_period: Option<Duration>,
    /// Intervals in which a running process could not rely on reaching the store.
    pub(super) cut_offs: Vec<Stall>,
    /// Intervals in which a fault may have closed the connections of one process, and with them its
    /// claims.
    pub(super) closed_sessions: Vec<Stall>,
    /// Intervals in which two servers may have granted locks independently.
    pub(super) split_brains: Vec<(BootInstant, BootInstant)>,
    /// Intervals in which clients may have been connected to a server that lacks newer claims.
    pub(super) stale_servers: Vec<(BootInstant, BootInstant)>,
    /// Selects the keys whose claims are volatile: the store may drop them, as it does with a
    /// lock that is held by a connection.
    pub(super) volatile: Option<fn(&str) -> bool>,
    /// Whether fencing tokens are unique across all keys, not only per key.
    pub(super) global_fences: bool,
    /// The TTL of all claims.
    pub(super) ttl: Duration,
    /// The intervals of all injected faults, or `None` if they were not recorded.
    pub(super) faults: Option<Vec<(BootInstant, BootInstant)>>,
}

/// A violation of a lock guarantee.
#[derive(Debug, Clone)]
pub enum Violation {
    /// Two incompatible claims were held at the same time, or the permit limit was exceeded.
    Overlap(LockCycle, LockCycle),
    /// A later grant did not get a higher fencing token.
    Fence(LockCycle, LockCycle),
    /// A claim disappeared from the store before its deadline, although no fault revoked it.
    Vanished(LockCycle),
    /// A holder still considered its claim held more than one TTL after it was revoked.
    Untold(LockCycle),
    /// An acquire overran its timeout, plus a tolerance, by the given duration.
    Late(LockCycle, Duration),
    /// The store was unavailable or refused, or a claim expired, although no fault was active or recent.
    Unexplained(LockCycle),
    /// An acquire timed out, although the key had had no holder for the given duration.
    Stuck(LockCycle, Duration),
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Overlap(one, other) => write!(f, "overlapping holders:\n  {one:?}\n  {other:?}"),
            Self::Fence(one, other) => {
                write!(f, "the fencing token did not increase:\n  {one:?}\n  {other:?}")
            }
            Self::Vanished(pass) => write!(f, "a claim disappeared before its deadline: {pass:?}"),
            Self::Untold(pass) => {
                write!(f, "a revoked claim was not reported lost within its TTL: {pass:?}")
            }
            Self::Late(pass, overrun) => {
                write!(f, "an acquire overran its timeout by {overrun:?}: {pass:?}")
            }
            Self::Unexplained(pass) => {
                write!(f, "an acquire or renewal failed without an injected fault: {pass:?}")
            }
            Self::Stuck(pass, free) => {
                write!(f, "an acquire timed out on a key that was free for {free:?}: {pass:?}")
            }
        }
    }
}

/// How far an acquire may overrun its timeout. This is generous because workers, servers and
/// proxies share one machine. It only has to catch hangs; the conformance cases check tighter
/// bounds.
pub(super) const SLACK: Duration = Duration::from_secs(3);

/// How long a key with waiters may have no holder while faults are being injected.
pub(super) const MAX_IDLE_UNDER_FAULTS: Duration = Duration::from_secs(40);

/// Loss reasons that come from the store, and so can occur before the local deadline.
const SERVER_LOSS_REASONS: [&str; 2] = ["gone", "session_ended"];

/// The loss reason and the acquire errors that only occur under faults.
const FAULT_ONLY_REASONS: [&str; 3] = ["expired", "unavailable", "configuration"];

type HeldInterval<'a> = history::HeldInterval<&'a LockCycle>;

/// Returns all violations in `passes`.
pub(super) fn check(passes: &[LockCycle], context: &RunContext) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut keys: BTreeMap<&str, Vec<HeldInterval<'_>>> = BTreeMap::new();
    let mut fences = HashSet::new();
    for pass in passes {
        violations.extend(
            context.timeout_overrun(pass).map(|overrun| Violation::Late(pass.clone(), overrun)),
        );
        if context.is_unexplained(pass) {
            violations.push(Violation::Unexplained(pass.clone()));
        }
        let grants = keys.entry(&pass.key).or_default();
        let Some(hold) = pass.hold() else { continue };
        let fence_scope = |pass: &LockCycle| (!context.global_fences).then(|| pass.key.clone());
        if hold.fence.is_some() && !fences.insert((fence_scope(pass), hold.fence)) {
            let same = |other: &&LockCycle| {
                fence_scope(other) == fence_scope(pass)
                    && other.hold().is_some_and(|h| h.fence == hold.fence)
            };
            let first = passes.iter().find(same).unwrap_or(pass);
            violations.push(Violation::Fence(first.clone(), pass.clone()));
        }
        let Some((from, mut until)) = hold.held_interval else { continue };
        if let Some((reported_at, by_store)) = RunContext::possible_loss(hold) {
            match context.find_revocation(pass, until, reported_at) {
                Revocation::At(since) => until = until.min(since),
                Revocation::Covered => {}
                // The store did not report a loss, so the claim may have been intact.
                _ if !by_store => {}
                Revocation::Never if context.may_be_from_stale_server(hold, reported_at) => {}
                Revocation::ReportedLate => violations.push(Violation::Untold(pass.clone())),
                Revocation::Never => violations.push(Violation::Vanished(pass.clone())),
            }
        }
        if let Some(since) = context.revoked_after_last_request(pass, hold) {
            until = until.min(since);
        }
        if until < from {
            // The claim may have been revoked before the acquire returned.
            continue;
        }
        let is_shared = pass.mode == Mode::Shared;
        grants.push(HeldInterval { record: pass, is_shared, fence: hold.fence, from, until });
    }
    for (key, grants) in &keys {
        violations.extend(
            context.find_stuck_waiter(passes.iter().filter(|pass| pass.key == *key), grants),
        );
    }
    for mut grants in keys.into_values() {
        grants.sort_by_key(|grant| (grant.from, grant.until));
        if let Some(Mode::Permit { limit }) = grants.first().map(|grant| grant.record.mode) {
            check_permit_limit(&grants, limit.get() as usize, &mut violations);
            check_permit_fence_order(&grants, &mut violations);
        } else {
            for (&earlier, &later) in history::overlaps(&grants) {
                violations.push(Violation::Overlap(earlier.clone(), later.clone()));
            }
            for (&earlier, &later) in history::fences_out_of_order(&grants) {
                violations.push(Violation::Fence(earlier.clone(), later.clone()));
            }
        }
    }
    violations.retain(|violation| !context.is_during_split_brain(violation));
    violations
}

/// Counts the overlaps that are allowed only because they happened during a fault that the backend
/// declares as an exception to mutual exclusion.
pub(super) fn count_declared_overlaps(passes: &[LockCycle], context: &RunContext) -> usize {
    let strict = RunContext {
        revocations: Vec::new(),
        closed_sessions: Vec::new(),
        split_brains: Vec::new(),
        short_grace_period: None,
        volatile: None,
        ..context.clone()
    };
    let overlaps = |context| {
        let violations = check(passes, context);
        violations.iter().filter(|violation| matches!(violation, Violation::Overlap(..))).count()
    };
    overlaps(&strict).saturating_sub(overlaps(context))
}

/// Checks that at most `limit` permits were held at a time.
fn check_permit_limit(grants: &[HeldInterval<'_>], limit: usize, violations: &mut Vec<Violation>) {
    let mut holders: Vec<&HeldInterval<'_>> = Vec::new();
    for grant in grants {
        holders.retain(|before| grant.from < before.until);
        if holders.len() >= limit {
            violations.push(Violation::Overlap(holders[0].record.clone(), grant.record.clone()));
        }
        holders.push(grant);
    }
}

/// Checks that a permit requested after another was granted has a higher fencing token. Concurrent
/// acquires may get their fencing tokens in any order.
fn check_permit_fence_order(grants: &[HeldInterval<'_>], violations: &mut Vec<Violation>) {
    let (mut by_start, mut by_end): (Vec<_>, Vec<_>) =
        grants.iter().map(|grant| (grant, grant)).unzip();
    by_start.sort_by_key(|grant| grant.record.requested_at);
    by_end.sort_by_key(|grant| grant.record.ended);
    let mut by_end = by_end.into_iter().peekable();
    let mut highest: Option<&HeldInterval<'_>> = None;
    for grant in by_start {
        while let Some(before) =
            by_end.next_if(|before| before.record.ended < grant.record.requested_at)
        {
            if highest.is_none_or(|highest| highest.fence < before.fence) {
                highest = Some(before);
            }
        }
        if let Some(before) = highest.filter(|b| grant.fence.is_some() && grant.fence <= b.fence) {
            violations.push(Violation::Fence(before.record.clone(), grant.record.clone()));
        }
    }
}

/// Whether a fault revoked a claim.
enum Revocation {
    /// Another client may have held the lock from this instant on.
    At(BootInstant),
    /// The store lost the claim, but had to keep other clients out until the holder knew.
    Covered,
    /// The holder still considered the claim held more than one TTL after the revocation.
    ReportedLate,
    Never,
}

impl RunContext {
    /// Returns when the holder recorded a definite or possible loss, and whether the store reported
    /// that loss before the claim's deadline.
    fn possible_loss(hold: &Hold) -> Option<(BootInstant, bool)> {
        let (reported_at, kind) = hold.loss.as_ref()?;
        let by_store = SERVER_LOSS_REASONS.contains(&kind.as_str()) && *reported_at < hold.deadline;
        Some((*reported_at, by_store))
    }

    /// The time allowed for stale leases, retry backoff and leader elections after a fault.
    fn recovery_time(&self) -> Duration {
        self.ttl.saturating_mul(2).saturating_add(SLACK)
    }

    fn is_volatile(&self, pass: &LockCycle) -> bool {
        self.volatile.is_some_and(|volatile| volatile(&pass.key))
    }

    /// The faults after which another client may hold the key before the holder of `pass` is notified.
    fn uncovered_losses(
        &self,
        pass: &LockCycle,
    ) -> impl Iterator<Item = (BootInstant, BootInstant)> {
        let ended = if self.is_volatile(pass) { &self.volatile_losses[..] } else { &[] };
        let closed = self.closed_sessions.iter().filter(|closed| closed.process == pass.process);
        let unverified =
            self.covered_losses.iter().filter(|loss| self.misses_grace_period(pass, **loss));
        let all = self.revocations.iter().chain(ended).chain(unverified).copied();
        all.chain(closed.map(|closed| (closed.from, closed.to)))
    }

    /// Whether the holder of `pass` was cut off or stalled for half of a short grace period, between the
    /// start of the fault and the end of that period. It needs the other half to reconnect.
    fn misses_grace_period(
        &self,
        pass: &LockCycle,
        (since, end): (BootInstant, BootInstant),
    ) -> bool {
        let Some(period) = self.short_grace_period else { return false };
        let held = pass.hold().and_then(|hold| hold.held_interval);
        if pass.requested_at > end || held.is_none_or(|(_, until)| until < since) {
            return false;
        }

        let absences = self.cut_offs.iter().chain(&self.stalls);
        let own = absences.filter(|absence| absence.process == pass.process);
        let absent = own.map(|absence| absence.to.min(end + period).since(absence.from.max(since)));
        absent.sum::<Duration>() >= period / 2
    }

    /// Finds the revocation that explains the loss of a claim that was considered held up to
    /// `until`.
    ///
    /// A holder may not detect a forced release or a lost connection until its next renewal. The backend
    /// capabilities allow that delay, up to one TTL.
    fn find_revocation(
        &self,
        pass: &LockCycle,
        until: BootInstant,
        reported_at: BootInstant,
    ) -> Revocation {
        let is_candidate = |(since, end): &(BootInstant, BootInstant)| {
            pass.requested_at <= *end && *since <= reported_at
        };
        let is_in_time = |(_, end): &(BootInstant, BootInstant)| until <= *end + self.ttl;
        let uncovered = || self.uncovered_losses(pass).filter(is_candidate);
        let covered = || self.covered_losses.iter().copied().filter(is_candidate);
        // Any candidate may be the cause. Assume the earliest, to avoid false positives.
        match uncovered().filter(is_in_time).map(|(since, _)| since).min() {
            Some(since) => Revocation::At(since),
            None if covered().any(|loss| is_in_time(&loss)) => Revocation::Covered,
            None if uncovered().chain(covered()).next().is_some() => Revocation::ReportedLate,
            None => Revocation::Never,
        }
    }

    /// Whether a stale server may have reported the loss, and the retry then timed out. That takes more
    /// than a sixth of the TTL. It counts from the release, or from the renewal that is due after a third.
    fn may_be_from_stale_server(&self, hold: &Hold, reported_at: BootInstant) -> bool {
        let renewed_at = hold.deadline - self.ttl * 2 / 3;
        let asked_at = hold.held_interval.map_or(renewed_at, |(_, until)| until.min(renewed_at));
        reported_at.since(asked_at) >= self.ttl / 6
            && self.stale_servers.iter().any(|(since, end)| (since..=end).contains(&&reported_at))
    }

    /// When claims were first revoked after the holder's last acknowledged acquire or renewal. It may
    /// never detect such a loss, because a retried release treats a missing claim as released.
    fn revoked_after_last_request(&self, pass: &LockCycle, hold: &Hold) -> Option<BootInstant> {
        // The deadline counts from the time when the request was sent.
        let sent = hold.deadline - self.ttl;
        self.uncovered_losses(pass).filter(|(_, end)| sent <= *end).map(|(since, _)| since).min()
    }

    /// Whether both claims of a violation were active during the same split brain. Each side may
    /// then grant the key and issue its own fencing tokens, as the backend declares.
    fn is_during_split_brain(&self, violation: &Violation) -> bool {
        let (Violation::Overlap(one, other) | Violation::Fence(one, other)) = violation else {
            return false;
        };
        let was_active = |pass: &LockCycle, (since, end): &(BootInstant, BootInstant)| {
            let until = pass.hold().and_then(|hold| hold.held_interval).map(|(_, until)| until);
            pass.requested_at <= *end && until.is_some_and(|until| *since <= until)
        };
        self.split_brains.iter().any(|window| was_active(one, window) && was_active(other, window))
    }

    /// Whether `pass` failed in a way that requires a fault, although none was active or recent.
    fn is_unexplained(&self, pass: &LockCycle) -> bool {
        let Some(faults) = &self.faults else { return false };
        let (reason, at) = match &pass.outcome {
            // A busy store is enough to exceed such a short timeout.
            Outcome::Refused(_) if pass.limit < SLACK => return false,
            Outcome::Refused(reason) => (reason, pass.ended),
            Outcome::Granted(Hold { loss: Some((reported_at, kind)), .. }) => (kind, *reported_at),
            Outcome::Granted(_) => return false,
        };
        let stalls = self.stalls.iter().filter(|stall| stall.process == pass.process);
        FAULT_ONLY_REASONS.contains(&reason.as_str())
            && self.is_undisturbed(faults, stalls, pass.requested_at, at)
    }

    /// Finds an acquire that timed out after the key had been free for too long. `passes` and
    /// `grants` belong to one key.
    fn find_stuck_waiter<'a>(
        &self,
        passes: impl Iterator<Item = &'a LockCycle>,
        grants: &[HeldInterval<'_>],
    ) -> Option<Violation> {
        let timed_out = |pass: &&LockCycle| matches!(&pass.outcome, Outcome::Refused(reason) if reason == "timeout");
        let mut waited: Vec<_> = passes.filter(timed_out).collect();
        waited.sort_by_key(|pass| pass.ended);
        let mut grants: Vec<_> = grants.iter().map(|grant| (grant.from, grant.until)).collect();
        grants.sort();
        let mut grants = grants.into_iter().peekable();
        let mut free_since = None;
        for pass in waited {
            while let Some((_, until)) = grants.next_if(|(from, _)| *from <= pass.ended) {
                free_since = free_since.max(Some(until));
            }
            let since = *free_since.get_or_insert(pass.requested_at);
            let free = pass.ended.since(since);
            let max_idle = if self.is_fault_free(since, pass.ended) {
                self.recovery_time()
            } else {
                MAX_IDLE_UNDER_FAULTS
            };
            if free > max_idle {
                return Some(Violation::Stuck(pass.clone(), free));
            }
        }
        None
    }

    /// Whether no fault was injected and no process stalled during the interval or shortly before
    /// it.
    fn is_fault_free(&self, from: BootInstant, to: BootInstant) -> bool {
        let faults = self.faults.as_ref();
        faults.is_some_and(|faults| self.is_undisturbed(faults, self.stalls.iter(), from, to))
    }

    /// Whether none of `faults` and `stalls` overlaps the interval or ended shortly before it.
    fn is_undisturbed<'a>(
        &self,
        faults: &[(BootInstant, BootInstant)],
        stalls: impl Iterator<Item = &'a Stall>,
        from: BootInstant,
        to: BootInstant,
    ) -> bool {
        let mut intervals =
            faults.iter().copied().chain(stalls.map(|stall| (stall.from, stall.to)));
        !intervals.any(|(since, end)| since <= to && from <= end + self.recovery_time())
    }

    /// Returns how far the acquire exceeded its timeout plus [`SLACK`], excluding the time in which
    /// its process was stalled.
    fn timeout_overrun(&self, pass: &LockCycle) -> Option<Duration> {
        let stalls = self.stalls.iter().filter(|stall| stall.process == pass.process);
        let stalled =
            stalls.map(|stall| pass.ended.min(stall.to).since(pass.requested_at.max(stall.from)));
        let allowed = stalled.fold(pass.limit.saturating_add(SLACK), Duration::saturating_add);
        pass.ended
            .since(pass.requested_at)
            .checked_sub(allowed)
            .filter(|overrun| !overrun.is_zero())
    }
}
