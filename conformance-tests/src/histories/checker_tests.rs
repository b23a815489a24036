//! Tests the checker on synthetic histories. Times are in seconds.

use std::num::NonZeroU32;
use std::time::Duration;

use lockkit_core::{BootInstant, Mode};
use lockkit_measure::history::Hold;

use super::checker::{
    MAX_IDLE_UNDER_FAULTS, RunContext, SLACK, Violation, check, count_declared_overlaps,
};
use super::record::{LockCycle, Outcome, Stall};

const SECOND: u64 = 1_000_000_000;
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);

fn at(second: u64) -> BootInstant {
    BootInstant::from_nanos(second * SECOND)
}

/// An exclusive lock that was held from `from` to `until`.
fn writer(fence: u64, from: u64, until: u64) -> LockCycle {
    LockCycle {
        process: 0,
        key: "a".to_owned(),
        mode: Mode::Exclusive,
        requested_at: at(from),
        ended: at(from),
        limit: ACQUIRE_TIMEOUT,
        outcome: Outcome::Granted(Hold {
            fence: Some(fence),
            held_interval: Some((at(from), at(until))),
            deadline: at(until + 3),
            loss: None,
        }),
    }
}

fn reader(fence: u64, from: u64, until: u64) -> LockCycle {
    LockCycle { mode: Mode::Shared, ..writer(fence, from, until) }
}

/// A permit of a semaphore with a limit of two.
fn permit(fence: u64, from: u64, until: u64) -> LockCycle {
    let limit = NonZeroU32::MIN.saturating_add(1);
    LockCycle { mode: Mode::Permit { limit }, ..writer(fence, from, until) }
}

fn on_other_key(pass: LockCycle) -> LockCycle {
    LockCycle { key: "b".to_owned(), ..pass }
}

fn edit_hold(mut pass: LockCycle, change: impl FnOnce(&mut Hold)) -> LockCycle {
    if let Outcome::Granted(hold) = &mut pass.outcome {
        change(hold);
    }
    pass
}

fn lost(pass: LockCycle, kind: &str, reported_at: u64) -> LockCycle {
    edit_hold(pass, |hold| hold.loss = Some((at(reported_at), kind.to_owned())))
}

fn context() -> RunContext {
    RunContext { ttl: Duration::from_secs(3), global_fences: true, ..RunContext::default() }
}

fn violations(passes: &[LockCycle], context: &RunContext) -> Vec<&'static str> {
    let kind = |violation: &Violation| match violation {
        Violation::Overlap(..) => "overlap",
        Violation::Fence(..) => "fence",
        Violation::Vanished(..) => "vanished",
        Violation::Untold(..) => "late loss report",
        Violation::Late(..) => "late",
        Violation::Unexplained(..) => "unexplained",
        Violation::Stuck(..) => "stuck",
    };
    check(passes, context).iter().map(kind).collect()
}

fn assert_violations(passes: &[LockCycle], expected: &[&str]) {
    assert_eq!(violations(passes, &context()), expected, "{passes:?}");
}

#[test]
fn accepts_sequential_holders() {
    assert_violations(
        &[writer(1, 10, 20), writer(2, 20, 30), reader(3, 31, 40), reader(4, 32, 35)],
        &[],
    );
    // Concurrent readers may wake up in any order.
    assert_violations(&[reader(4, 10, 20), reader(3, 11, 15), writer(5, 20, 21)], &[]);
    // Records may arrive in any order.
    assert_violations(&[writer(2, 20, 30), writer(1, 10, 20)], &[]);
}

#[test]
fn a_stale_server_explains_only_a_loss_that_took_long_to_confirm() {
    let stale = RunContext { stale_servers: vec![(at(15), at(25))], ..context() };
    // The lease starts at `until`, when the lock is released.
    let gone = |until, reported_at| lost(writer(1, 10, until), "gone", reported_at);
    assert_eq!(violations(&[gone(20, 21)], &stale), [""; 0]);
    assert_eq!(violations(&[gone(20, 20)], &stale), ["vanished"]);
    assert_eq!(violations(&[gone(30, 32)], &stale), ["vanished"]);
    // This lease starts at 20, and its renewal is due one second later.
    let renewed = |until| edit_hold(gone(until, until), |hold| hold.deadline = at(23));
    assert_eq!(violations(&[renewed(22)], &stale), [""; 0]);
    assert_eq!(violations(&[renewed(21)], &stale), ["vanished"]);
    assert_eq!(violations(&[gone(20, 22), writer(2, 19, 30)], &stale), ["overlap"]);
}

#[test]
fn detects_overlapping_holders() {
    assert_violations(&[writer(1, 10, 20), writer(2, 19, 30)], &["overlap"]);
    // The overlap may be with any earlier grant.
    assert_violations(
        &[writer(1, 10, 40), writer(2, 11, 12), writer(3, 30, 31)],
        &["overlap", "overlap"],
    );
    assert_violations(&[writer(1, 10, 20), reader(2, 19, 30)], &["overlap"]);
    assert_violations(&[reader(1, 10, 30), reader(2, 11, 12), writer(3, 20, 40)], &["overlap"]);
    assert_violations(&[writer(1, 10, 20), on_other_key(writer(2, 19, 30))], &[]);
}

#[test]
fn detects_an_exceeded_permit_limit() {
    assert_violations(
        &[permit(1, 10, 20), permit(2, 11, 30), permit(3, 20, 40), permit(4, 30, 31)],
        &[],
    );
    assert_violations(&[permit(1, 10, 20), permit(2, 11, 30), permit(3, 19, 40)], &["overlap"]);
    // Concurrent acquires may get their fencing tokens in any order.
    assert_violations(&[permit(2, 10, 20), permit(1, 10, 15)], &[]);
    assert_violations(&[permit(2, 10, 20), permit(1, 11, 15)], &["fence"]);
}

#[test]
fn an_expired_claim_counts_as_held_until_its_deadline() {
    let stopped = || lost(writer(1, 10, 20), "expired", 25);
    assert_violations(&[stopped(), writer(2, 20, 21)], &[]);
    assert_violations(&[stopped(), writer(2, 19, 21)], &["overlap"]);
}

#[test]
fn detects_fencing_tokens_that_do_not_increase() {
    assert_violations(&[writer(2, 10, 20), writer(1, 20, 30)], &["fence"]);
    assert_violations(&[writer(1, 10, 20), writer(1, 20, 30)], &["fence", "fence"]);
    assert_violations(
        &[writer(3, 10, 20), writer(1, 20, 30), writer(2, 30, 40)],
        &["fence", "fence"],
    );
    assert_violations(&[writer(2, 10, 20), reader(1, 20, 30)], &["fence"]);
    assert_violations(&[reader(3, 10, 20), reader(1, 11, 12), writer(2, 20, 30)], &["fence"]);
}

#[test]
fn keys_may_share_a_fencing_token_unless_tokens_are_global() {
    let passes = [writer(1, 10, 20), on_other_key(writer(1, 30, 40))];
    assert_violations(&passes, &["fence"]);
    let context = RunContext { global_fences: false, ..context() };
    assert_eq!(violations(&passes, &context), [""; 0]);
    assert_eq!(violations(&[writer(1, 10, 20), writer(1, 20, 30)], &context), ["fence", "fence"]);
}

/// The claim had expired when the acquire returned, so its position in the order is unknown.
#[test]
fn a_grant_that_was_never_held_only_needs_a_unique_fencing_token() {
    let late = edit_hold(writer(1, 15, 15), |hold| hold.held_interval = None);
    assert_violations(&[writer(2, 10, 20), late.clone()], &[]);
    assert_violations(&[writer(1, 10, 20), late], &["fence"]);
}

#[test]
fn detects_a_claim_that_disappears_before_its_deadline() {
    for kind in ["gone", "session_ended"] {
        assert_violations(&[lost(writer(1, 10, 20), kind, 21)], &["vanished"]);
        // The store may remove the claim after its deadline.
        assert_violations(&[lost(writer(1, 10, 20), kind, 23)], &[]);
    }
}

#[test]
fn a_revocation_allows_only_the_overlaps_that_it_can_cause() {
    let revoked = |since, end| RunContext { revocations: vec![(at(since), at(end))], ..context() };
    let passes = [lost(writer(1, 10, 20), "gone", 20), writer(2, 18, 30)];
    assert_eq!(violations(&passes, &revoked(18, 19)), [""; 0]);
    assert_eq!(
        violations(&passes, &revoked(19, 19)),
        ["overlap"],
        "revoked after the overlap began"
    );
    assert_eq!(
        violations(&passes, &revoked(8, 9)),
        ["vanished", "overlap"],
        "revoked before the acquire"
    );
    assert_eq!(
        violations(&passes, &revoked(21, 22)),
        ["vanished", "overlap"],
        "revoked after the loss"
    );
    assert_eq!(
        violations(&passes[..1], &revoked(15, 16)),
        ["late loss report"],
        "held for over a TTL after the revocation"
    );
    let two = RunContext { revocations: vec![(at(11), at(11)), (at(18), at(18))], ..context() };
    assert_eq!(violations(&passes, &two), [""; 0], "the second revocation explains the loss");
    let slow = LockCycle { requested_at: at(17), ..writer(1, 19, 20) };
    let before = [lost(slow, "gone", 20), writer(2, 18, 30)];
    assert_eq!(
        violations(&before, &revoked(18, 18)),
        [""; 0],
        "revoked before the acquire returned"
    );
    // A holder that drops its guard cannot observe a loss.
    let dropped = || lost(writer(1, 10, 20), "unheard", 20);
    let passes = [dropped(), writer(2, 18, 30)];
    assert_eq!(violations(&passes, &revoked(18, 19)), [""; 0]);
    assert_eq!(violations(&passes, &revoked(8, 9)), ["overlap"], "revoked before the acquire");
    assert_eq!(violations(&passes, &context()), ["overlap"], "nothing was revoked");
    assert_eq!(
        violations(&[dropped()], &context()),
        [""; 0],
        "a dropped guard does not imply a loss"
    );
    // A paused holder sees the loss as an expiry.
    let passes = [lost(writer(1, 10, 20), "expired", 25), writer(2, 18, 30)];
    assert_eq!(violations(&passes, &revoked(18, 19)), [""; 0]);
    assert_eq!(violations(&passes, &revoked(8, 9)), ["overlap"], "revoked before the acquire");
    // A claim that was released without a loss cannot have been revoked.
    let passes = [writer(1, 10, 20), writer(2, 18, 30)];
    assert_eq!(violations(&passes, &revoked(18, 19)), ["overlap"]);
}

#[test]
fn detects_an_acquire_that_overruns_its_timeout() {
    let waited = |seconds: u64| LockCycle {
        ended: at(10 + seconds) + SLACK,
        outcome: Outcome::Refused("timeout".to_owned()),
        ..writer(1, 10, 10)
    };
    assert_violations(&[waited(5)], &[]);
    assert_violations(&[waited(6)], &["late"]);
    let stalls = |process| vec![Stall { process, from: at(12), to: at(14) }];
    let stalled = |process| RunContext { stalls: stalls(process), ..context() };
    assert_eq!(violations(&[waited(7)], &stalled(0)), [""; 0], "stalled time must not count");
    assert_eq!(violations(&[waited(8)], &stalled(0)), ["late"]);
    assert_eq!(violations(&[waited(7)], &stalled(1)), ["late"], "a different process stalled");
}

/// For example, a failover during which the old primary still accepts writes.
#[test]
fn a_split_brain_allows_overlaps_only_between_claims_active_during_it() {
    let split_brains = RunContext { split_brains: vec![(at(18), at(19))], ..context() };
    let passes = [writer(2, 10, 19), writer(1, 18, 30)];
    assert_eq!(violations(&passes, &context()), ["overlap", "fence"]);
    assert_eq!(violations(&passes, &split_brains), [""; 0]);
    assert_eq!(
        (
            count_declared_overlaps(&passes, &split_brains),
            count_declared_overlaps(&passes, &context())
        ),
        (1, 0)
    );
    for (from, until) in [(20, 30), (10, 17)] {
        let outside = [writer(1, 10, 30), writer(2, from, until)];
        assert_eq!(violations(&outside, &split_brains), violations(&outside, &context()));
        assert!(!violations(&outside, &split_brains).is_empty(), "{from} to {until}");
    }
}

/// A claim that ends with its connection can be granted to another client before the holder
/// notices. A claim stored in a table cannot.
#[test]
fn a_fault_that_drops_claims_allows_overlaps_only_on_volatile_keys() {
    let ended = RunContext { volatile_losses: vec![(at(18), at(19))], ..context() };
    let volatile = RunContext { volatile: Some(|key| key == "a"), ..ended.clone() };
    for (kind, if_durable) in [("gone", &["vanished", "overlap"][..]), ("expired", &["overlap"])] {
        let passes = [lost(writer(1, 10, 20), kind, 20), writer(2, 18, 30)];
        assert_eq!(violations(&passes, &volatile), [""; 0], "{kind}");
        assert_eq!(violations(&passes, &ended), if_durable, "{kind}");
        assert_eq!(
            (count_declared_overlaps(&passes, &volatile), count_declared_overlaps(&passes, &ended)),
            (1, 0),
            "{kind}"
        );
    }
    let never_lost = [writer(1, 10, 20), writer(2, 18, 30)];
    assert_eq!(violations(&never_lost, &volatile), ["overlap"], "the first holder saw no loss");
    let older = [lost(writer(2, 10, 20), "gone", 20), writer(1, 18, 30)];
    assert_eq!(violations(&older, &volatile), ["fence"], "fencing tokens must still increase");
}

#[test]
fn a_restart_explains_a_loss_but_no_overlap() {
    let restart =
        |second| RunContext { covered_losses: vec![(at(second), at(second))], ..context() };
    let gone = || lost(writer(1, 10, 20), "gone", 20);
    assert_eq!(violations(&[gone(), writer(2, 21, 30)], &restart(18)), [""; 0]);
    assert_eq!(violations(&[gone(), writer(2, 19, 30)], &restart(18)), ["overlap"]);
    assert_eq!(violations(&[gone()], &restart(9)), ["vanished"], "before the acquire");
    assert_eq!(violations(&[gone()], &restart(16)), ["late loss report"]);
}

#[test]
fn only_a_short_grace_period_may_miss_a_holder_that_cannot_reach_the_store() {
    let passes = [lost(writer(1, 10, 21), "expired", 21), writer(2, 20, 30)];
    let long = RunContext { covered_losses: vec![(at(18), at(18))], ..context() };
    let short = RunContext { short_grace_period: Some(Duration::from_secs(2)), ..long.clone() };
    for (process, from, to, is_excused) in [
        (0, at(17), at(21), true),
        (1, at(17), at(21), false),
        (0, at(15), at(18), false),
        (0, at(20), at(23), false),
        (0, at(18), at(18) + Duration::from_millis(900), false),
    ] {
        let absences = || vec![Stall { process, from, to }];
        let expected: &[&str] = if is_excused { &[] } else { &["overlap"] };
        for context in [
            RunContext { cut_offs: absences(), ..short.clone() },
            RunContext { stalls: absences(), ..short.clone() },
        ] {
            assert_eq!(violations(&passes, &context), expected, "{:?}", absences());
            assert_eq!(count_declared_overlaps(&passes, &context), usize::from(is_excused));
        }
        let context = RunContext { cut_offs: absences(), ..long.clone() };
        assert_eq!(violations(&passes, &context), ["overlap"], "{:?}", absences());
    }
}

#[test]
fn a_closed_session_excuses_only_its_own_process() {
    let passes = [lost(writer(1, 10, 20), "session_ended", 20), writer(2, 18, 30)];
    let closed = |process| RunContext {
        closed_sessions: vec![Stall { process, from: at(18), to: at(18) }],
        ..context()
    };
    assert_eq!(violations(&passes, &closed(0)), [""; 0]);
    assert_eq!(violations(&passes, &closed(1)), ["vanished", "overlap"]);
}

#[test]
fn detects_failures_without_a_fault() {
    let recovery = SLACK.as_secs() + 6;
    let fault =
        |at_second| RunContext { faults: Some(vec![(at(at_second), at(at_second))]), ..context() };
    let refused = |reason: &str| LockCycle {
        outcome: Outcome::Refused(reason.to_owned()),
        ..writer(1, 10 + recovery, 10 + recovery)
    };
    for pass in [
        [refused("unavailable")],
        [refused("configuration")],
        [lost(writer(1, 10 + recovery, 12 + recovery), "expired", 13 + recovery)],
    ] {
        assert_eq!(violations(&pass, &fault(10)), [""; 0], "within the recovery time");
        assert_eq!(violations(&pass, &fault(9)), ["unexplained"], "after the recovery time");
        assert_eq!(violations(&pass, &fault(30 + recovery)), ["unexplained"], "before the fault");
        let stalls = vec![Stall { process: 0, from: at(10), to: at(11) }];
        assert_eq!(
            violations(&pass, &RunContext { stalls, ..fault(9) }),
            [""; 0],
            "the process stalled"
        );
        assert_eq!(violations(&pass, &context()), [""; 0], "faults were not recorded");
    }
    assert_eq!(
        violations(&[refused("timeout")], &fault(9)),
        [""; 0],
        "contention explains a timeout"
    );
    let short_timeout = LockCycle { limit: SLACK / 2, ..refused("unavailable") };
    assert_eq!(violations(&[short_timeout], &fault(9)), [""; 0], "a busy store explains the error");
}

#[test]
fn detects_a_free_key_that_waiters_cannot_acquire() {
    let timed_out = |from: u64, to: u64| LockCycle {
        ended: at(to),
        limit: Duration::from_secs(to - from),
        outcome: Outcome::Refused("timeout".to_owned()),
        ..writer(1, from, from)
    };
    let no_faults = RunContext { faults: Some(Vec::new()), ..context() };
    let max_idle = SLACK.as_secs() + 6;
    let last = writer(1, 10, 20);
    assert_eq!(violations(&[last.clone(), timed_out(15, 20 + max_idle)], &no_faults), [""; 0]);
    assert_eq!(violations(&[last.clone(), timed_out(15, 21 + max_idle)], &no_faults), ["stuck"]);
    let next = writer(2, 22, 23);
    assert_eq!(
        violations(&[last.clone(), next, timed_out(15, 21 + max_idle)], &no_faults),
        [""; 0]
    );
    // Consecutive waits add up, even if each is below the limit.
    let short_waits = [last.clone(), timed_out(20, 25), timed_out(25, 21 + max_idle)];
    assert_eq!(violations(&short_waits, &no_faults), ["stuck"]);
    let fault = RunContext { faults: Some(vec![(at(21), at(21))]), ..context() };
    assert_eq!(violations(&short_waits, &fault), [""; 0], "a fault raises the limit");
    let long = [last, timed_out(20, 21 + MAX_IDLE_UNDER_FAULTS.as_secs())];
    assert_eq!(violations(&long, &fault), ["stuck"], "the raised limit still applies");
}

/// The claim was revoked before the slow response arrived. The holder saw no loss, because its
/// release had to be retried.
#[test]
fn ignores_a_grant_that_was_revoked_in_flight() {
    let slow = LockCycle { requested_at: at(10), ..writer(1, 17, 17) };
    // The TTL is 3 s, so this deadline means that the request was sent at 15.
    let slow = edit_hold(slow, |hold| hold.deadline = at(18));
    let passes = [writer(2, 16, 17), slow];
    let deleted = |second| RunContext { revocations: vec![(at(second), at(second))], ..context() };
    assert_eq!(violations(&passes, &deleted(15)), [""; 0]);
    assert_eq!(violations(&passes, &deleted(14)), ["fence"], "revoked before the request");
    assert_eq!(violations(&passes, &deleted(17)), ["fence"], "revoked after the response");
}

/// The server was down from the revocation until the release, which had to be retried.
#[test]
fn allows_an_unnoticed_revocation_unless_a_later_renewal_found_the_claim() {
    // The TTL is 3 s, so this deadline means that the last renewal was sent at 15.
    let unaware = edit_hold(writer(1, 10, 18), |hold| hold.deadline = at(18));
    let passes = [unaware, edit_hold(writer(2, 16, 20), |hold| hold.deadline = at(22))];
    let deleted = |second| RunContext { revocations: vec![(at(second), at(second))], ..context() };
    assert_eq!(violations(&passes, &deleted(15)), [""; 0]);
    assert_eq!(violations(&passes, &deleted(14)), ["overlap"], "renewed after the revocation");
    assert_eq!(violations(&passes, &deleted(17)), ["overlap"], "revoked after the overlap began");
}
