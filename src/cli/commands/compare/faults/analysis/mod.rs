//! Derives the results of a trial from the holders' histories.

use std::collections::BTreeMap;
use std::time::Duration;

use lockkit_measure::history::{self, HeldInterval};

use super::fault::Declared;
use super::holder::{Grant, History, Span, nanos};
use crate::BootInstant;
use crate::cli::commands::compare::fault_report::{Hold, Observed, Outcome, Timeline};
use crate::cli::store::key_state::millis;

const NANOS_PER_MILLI: u64 = 1_000_000;

/// What a trial did, and when. Times are nanoseconds since boot.
#[derive(Debug, Default)]
pub(super) struct Injection {
    pub(super) ttl: Duration,
    pub(super) declared: Declared,
    pub(super) start: u64,
    /// When the fault started, if it did.
    pub(super) from: Option<u64>,
    /// When the last proxy applied it.
    pub(super) active: u64,
    pub(super) until: Option<u64>,
    pub(super) end: u64,
    /// The only holder that the fault affected, and the `requested` time of its grant.
    pub(super) target: Option<(usize, u64)>,
    pub(super) paused: bool,
}

impl Injection {
    pub(super) fn new(ttl: Duration, declared: Declared) -> Self {
        Self { ttl, declared, ..Self::default() }
    }
}

/// A grant and its holder.
type Held = (usize, Grant);

/// A trial without `evidence` of its fault is not tested, unless it has found a violation or
/// two holders.
pub(super) fn outcome(
    histories: &[History],
    injection: &Injection,
    evidence: Result<(), String>,
) -> Outcome {
    let observed = analyze(histories, injection);
    match evidence {
        Err(reason) if !observed.violation && observed.two_holders_ms == 0 => {
            Outcome::NotTested { reason }
        }
        evidence => Outcome::Tested(Box::new(Observed { caveat: evidence.err(), ..observed })),
    }
}

fn analyze(histories: &[History], injection: &Injection) -> Observed {
    let by_holder = histories.iter().enumerate();
    let mut holds: Vec<Held> =
        by_holder.flat_map(|(holder, h)| h.grants.iter().map(move |g| (holder, *g))).collect();
    holds.sort_by_key(|(_, grant)| (grant.from, grant.until));
    let (overlap, fences_out_of_order) = check(&holds, injection);
    let grace_period = first_grace_period(histories, injection);
    let is_covered = grace_period.is_some_and(|period| admits_second_holder(period, &holds));
    let stale = StaleWrites::find(histories);
    let mut errors = BTreeMap::new();
    for (kind, count) in histories.iter().flat_map(|history| &history.errors) {
        *errors.entry(kind.clone()).or_default() += count;
    }

    let end = holds.iter().map(|(_, grant)| grant.until).fold(injection.end, u64::max);
    let starts: Vec<_> = holds.iter().map(|(_, grant)| grant.from).chain([end]).collect();
    let longest_gap = starts.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
    let ms = |at: u64| at.saturating_sub(injection.start) / NANOS_PER_MILLI;
    let hold = |&(holder, grant): &Held| Hold {
        holder,
        from_ms: ms(grant.from),
        until_ms: ms(grant.until),
        fence: grant.fence,
        notified_ms: grant.notified.map(ms),
        stale_write_ms: stale.last.get(&(holder, grant.requested)).copied().map(ms),
    };
    Observed {
        ttl_ms: millis(injection.ttl),
        grants: holds.len() as u64,
        two_holders_ms: overlap.div_ceil(NANOS_PER_MILLI),
        fences_out_of_order,
        violation: (overlap > 0 && (is_covered || !injection.declared.overlap))
            || (fences_out_of_order > 0 && !injection.declared.fences_out_of_order),
        stale_writes: stale.count,
        stale_writes_rejected: stale.rejected,
        notified_first: notified_first(&holds, injection),
        longest_gap_ms: longest_gap / NANOS_PER_MILLI,
        grace_period_ms: grace_period.map(|period| (period.until - period.from) / NANOS_PER_MILLI),
        errors,
        recovery_ms: recovery(&holds, injection).map(|time| time / NANOS_PER_MILLI),
        caveat: None,
        timeline: Timeline {
            duration_ms: ms(end),
            fault_from_ms: ms(injection.from.unwrap_or(end)),
            fault_until_ms: ms(injection.until.unwrap_or(end)),
            holders: histories.len(),
            target: injection.target.map(|(holder, _)| holder),
            holds: holds.iter().map(hold).collect(),
        },
    }
}

/// From when a holder first found a grace period after the start of the fault, until the first of them
/// considered it over.
fn first_grace_period(histories: &[History], injection: &Injection) -> Option<Span> {
    let start = injection.from?;
    let periods = histories.iter().flat_map(|history| &history.grace_periods);
    periods.filter(|period| period.from >= start).copied().reduce(|one, other| Span {
        from: one.from.min(other.from),
        until: one.until.min(other.until),
    })
}

/// Whether a held key was granted again during `period`. No backend declares that, whereas a later
/// overlap can be due to a holder that was cut off, or to a former primary that keeps running.
fn admits_second_holder(period: Span, holds: &[Held]) -> bool {
    holds.iter().enumerate().any(|(index, (_, later))| {
        (period.from..period.until).contains(&later.from)
            && holds[..index].iter().any(|(_, earlier)| later.from < earlier.until)
    })
}

/// Returns the total time with two holders, and the number of grants whose fencing token did not
/// increase.
fn check(holds: &[Held], injection: &Injection) -> (u64, u64) {
    let interval = |(index, &(_, grant)): (usize, &Held)| HeldInterval {
        record: (index, grant),
        is_shared: false,
        fence: grant.fence,
        from: BootInstant::from_nanos(grant.from),
        until: BootInstant::from_nanos(grant.until),
    };
    let intervals: Vec<_> = holds.iter().enumerate().map(interval).collect();

    let mut total = 0;
    let mut covered = 0;
    for ((_, earlier), (_, later)) in history::overlaps(&intervals) {
        let until = later.until.min(earlier.until);
        // An overlap with a hold that was observed only once still counts.
        total += until.max(later.from + 1).saturating_sub(later.from.max(covered));
        covered = covered.max(until);
    }

    let mut out_of_order = 0;
    for ((_, earlier), (index, later)) in history::fences_out_of_order(&intervals) {
        let is_repeated = holds[..*index].iter().any(|(_, other)| other.fence == later.fence);
        // If a store may revoke a lock, it may do so before the acquire returns. That grant has the
        // lower token, although its holder starts later.
        let revoked_in_flight = injection.declared.overlap
            && later.requested < earlier.from
            && later.notified.is_some();
        if is_repeated || !revoked_in_flight {
            out_of_order += 1;
        }
    }
    (total, out_of_order)
}

/// The writes that followed a write under a later grant.
#[derive(Default)]
struct StaleWrites {
    count: u64,
    rejected: u64,
    /// The time of the last one, by holder and `requested` time of the grant.
    last: BTreeMap<(usize, u64), u64>,
}

impl StaleWrites {
    /// Replays all writes against a resource that rejects tokens below the highest it has seen.
    fn find(histories: &[History]) -> Self {
        let mut writes = Vec::new();
        for (holder, History { grants, writes: own, .. }) in histories.iter().enumerate() {
            writes.extend(own.iter().filter_map(|&(i, at)| Some((at, holder, grants.get(i)?))));
        }
        writes.sort_by_key(|(at, ..)| *at);
        let mut stale = Self::default();
        let mut latest_grant = 0;
        let mut highest_fence = None;
        for (at, holder, grant) in writes {
            if grant.from < latest_grant {
                stale.count += 1;
                stale.rejected += u64::from(grant.fence < highest_fence);
                stale.last.insert((holder, grant.requested), at);
            }
            let revoked_in_flight = grant.fence < highest_fence
                && grant.requested < latest_grant
                && grant.notified.is_some();
            if !revoked_in_flight {
                latest_grant = latest_grant.max(grant.from);
            }
            highest_fence = highest_fence.max(grant.fence);
        }
        stale
    }
}

/// A holder has lost its lock if it was notified of that, or if a rival acquired it meanwhile.
fn notified_first(holds: &[Held], injection: &Injection) -> Option<bool> {
    let losses = holds.iter().enumerate().filter_map(|(index, &(holder, grant))| {
        if injection.paused && injection.target == Some((holder, grant.requested)) {
            return None;
        }
        let rival = holds[index + 1..].iter().find(|(other, _)| *other != holder);
        let rival = rival.map_or(u64::MAX, |(_, grant)| grant.from);
        if rival < grant.until {
            return Some(false);
        }
        // A holder that has finished its work does not need the notification.
        grant.notified.map(|at| grant.released || at <= rival)
    });
    losses.reduce(|all, first| all && first)
}

/// Returns the time from the end of the fault until the next grant. Waiting for a holder that kept
/// its lock does not count, up to the length of an ordinary hold.
fn recovery(holds: &[Held], injection: &Injection) -> Option<u64> {
    let until = injection.until?;
    let (before, after) = holds.split_at(holds.partition_point(|(_, grant)| grant.from < until));
    let kept = before.last().filter(|(_, grant)| grant.released && grant.notified.is_none());
    // The first hold precedes the fault. It is longer if the store grants a longer lease.
    let first = before.first().filter(|(_, grant)| Some(grant.until) < injection.from);
    let first = first.map_or(0, |(_, grant)| grant.until - grant.from);
    let ordinary = first.max(nanos(injection.ttl / 2));
    let busy = kept.map_or(0, |(_, grant)| grant.until.min(grant.from + ordinary));
    let next = after.first().filter(|(_, grant)| grant.from <= injection.end)?;
    Some(next.1.from.saturating_sub(until.max(busy)))
}

#[cfg(test)]
mod tests;
