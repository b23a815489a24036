use super::*;

const MS: u64 = NANOS_PER_MILLI;
const DECLARED: Declared = Declared { overlap: true, fences_out_of_order: false };

/// A released hold. All times in these tests are milliseconds.
fn grant(from: u64, until: u64, fence: u64) -> Grant {
    let from = from * MS;
    let until = until * MS;
    let fence = Some(fence);
    let deadline = until + MS;
    Grant { requested: from - MS, from, until, deadline, fence, released: true, notified: None }
}

fn lost(grant: Grant, notified: u64) -> Grant {
    Grant { released: false, notified: Some(notified * MS), ..grant }
}

/// A holder with one grant.
fn holder(grant: Grant, writes: &[u64]) -> History {
    let writes = writes.iter().map(|at| (0, at * MS)).collect();
    History { grants: vec![grant], writes, ..History::default() }
}

/// A fault from 1000 to 2000, in a trial that ends at 6000.
fn injection(declared: Declared) -> Injection {
    let from = Some(1000 * MS);
    let until = Some(2000 * MS);
    Injection { from, until, end: 6000 * MS, ..Injection::new(Duration::from_secs(3), declared) }
}

#[test]
fn a_paused_holder_makes_a_stale_write_but_is_no_second_holder() {
    let paused = lost(grant(900, 3800, 1), 5000);
    let mut histories = [holder(paused, &[910, 5000]), holder(grant(3900, 4900, 2), &[3910])];
    let target = Some((0, paused.requested));
    let injection = Injection { target, paused: true, ..injection(Declared::default()) };
    let observed = analyze(&histories, &injection);
    assert_eq!((observed.two_holders_ms, observed.violation), (0, false));
    assert_eq!((observed.stale_writes, observed.stale_writes_rejected), (1, 1));
    assert_eq!(observed.notified_first, None);
    assert_eq!(observed.timeline.holds[0].stale_write_ms, Some(5000));
    assert_eq!(observed.longest_gap_ms, 3000);

    histories.iter_mut().for_each(|history| history.grants[0].fence = None);
    let observed = analyze(&histories, &injection);
    assert_eq!((observed.stale_writes, observed.stale_writes_rejected), (1, 0));
}

#[test]
fn overlaps_count_once_and_are_violations_unless_declared() {
    let histories = [grant(1000, 4000, 1), grant(2000, 3000, 2), grant(2500, 5000, 3)];
    let histories = histories.map(|grant| holder(grant, &[]));
    for (declared, violation) in [(Declared::default(), true), (DECLARED, false)] {
        let observed = analyze(&histories, &injection(declared));
        assert_eq!((observed.two_holders_ms, observed.violation), (2000, violation));
        assert_eq!(observed.notified_first, Some(false));
    }
    let instant = [holder(grant(1000, 4000, 1), &[]), holder(grant(2000, 2000, 2), &[])];
    assert_eq!(analyze(&instant, &injection(DECLARED)).two_holders_ms, 1);
}

#[test]
fn a_second_holder_during_a_grace_period_is_never_declared() {
    for (found, second, violation, length) in
        [(1500, 2000, true, Some(2000)), (1500, 3600, false, Some(2000)), (500, 2000, false, None)]
    {
        let mut histories = [grant(900, 4000, 1), grant(second, 5000, 2)].map(|g| holder(g, &[]));
        histories[0].grace_periods.push(Span { from: found * MS, until: 3500 * MS });
        let observed = analyze(&histories, &injection(DECLARED));
        assert_eq!((observed.violation, observed.grace_period_ms), (violation, length));
    }
}

#[test]
fn a_notification_must_precede_the_rival() {
    for (notified, first) in [(3850, true), (3950, false)] {
        let holds = [lost(grant(900, 3800, 1), notified), grant(3900, 4900, 2)];
        let observed = analyze(&holds.map(|g| holder(g, &[])), &injection(Declared::default()));
        assert_eq!((observed.notified_first, observed.violation), (Some(first), false));
    }
}

#[test]
fn tokens_must_increase_unless_a_grant_was_revoked_in_flight() {
    let revoked = Grant { requested: 500 * MS, ..lost(grant(1100, 1200, 4), 1200) };
    for (later, declared, count) in [
        (grant(3000, 4000, 5), DECLARED, 1),
        (grant(3000, 4000, 4), DECLARED, 1),
        (revoked, Declared::default(), 1),
        (revoked, DECLARED, 0),
    ] {
        let histories = [holder(grant(1000, 2000, 5), &[]), holder(later, &[])];
        let observed = analyze(&histories, &injection(declared));
        assert_eq!((observed.fences_out_of_order, observed.violation), (count, count > 0));
    }
}

#[test]
fn recovery_excludes_an_ordinary_hold() {
    for (holds, expected) in [
        (vec![grant(1900, 2900, 1), grant(2910, 3900, 2)], Some(10)),
        (vec![grant(1900, 4400, 1), grant(4410, 5000, 2)], Some(1010)),
        (vec![lost(grant(1900, 2900, 1), 2900), grant(2910, 3900, 2)], Some(910)),
        (vec![grant(900, 1900, 1)], None),
    ] {
        let histories: Vec<_> = holds.into_iter().map(|grant| holder(grant, &[])).collect();
        assert_eq!(analyze(&histories, &injection(DECLARED)).recovery_ms, expected);
    }
}

#[test]
fn a_grant_that_was_revoked_in_flight_makes_no_other_write_stale() {
    let revoked = Grant { requested: 500 * MS, ..lost(grant(1100, 1200, 4), 1200) };
    let histories = [holder(grant(1000, 2000, 5), &[1010, 1500]), holder(revoked, &[1110])];
    assert_eq!(analyze(&histories, &injection(DECLARED)).stale_writes, 0);
}

#[test]
fn only_two_holders_or_a_violation_are_reported_without_evidence_of_the_fault() {
    let outcome = |second, declared| {
        let histories = [holder(grant(1000, 3000, 1), &[]), holder(second, &[])];
        outcome(&histories, &injection(declared), Err("failed".to_owned()))
    };
    for (declared, violation) in [(Declared::default(), true), (DECLARED, false)] {
        let Outcome::Tested(seen) = outcome(grant(2000, 4000, 2), declared) else { panic!() };
        assert_eq!((seen.violation, seen.caveat.as_deref()), (violation, Some("failed")));
    }
    let Outcome::NotTested { reason } = outcome(grant(3100, 4000, 2), DECLARED) else { panic!() };
    assert_eq!(reason, "failed");
}
