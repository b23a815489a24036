//! Connections are numbers here, and waiters are letters.

use lockkit_core::Priority::{Acquire, Poll, Release, Renewal};

use super::Action::{Check, Close, Lend, Open, WakeAt};
use super::*;

const MS: fn(u64) -> Duration = Duration::from_millis;

struct Pool {
    state: State<u32, char>,
    now: BootInstant,
}

impl Pool {
    /// Has two shared slots and a reserved one.
    fn new() -> Self {
        Self::with(Limits { shared: 2, reserved: 1, pins: false })
    }

    fn with(limits: Limits) -> Self {
        Self { state: State::new(limits), now: LONG_AGO + MS(1) }
    }

    /// Has lent the connections 0 and 1 to acquires, and 2 to a renewal.
    fn full() -> Self {
        let mut pool = Self::new();
        for (conn, priority) in (0..).zip([Acquire, Acquire, Renewal]) {
            assert_eq!(pool.wait('x', priority), [Open]);
            assert_eq!(pool.opened(conn), [Lend('x', conn, priority)]);
        }
        pool
    }

    /// Has had the connections 0, 1 and 2 for long enough that they need a check.
    fn idle() -> Self {
        let mut pool = Self::full();
        for (conn, priority) in (0..).zip([Acquire, Acquire, Renewal]) {
            assert_eq!(pool.returned(conn, priority), []);
        }
        assert_eq!(pool.after(MS(5000)), []);
        pool
    }

    fn actions(&mut self) -> Vec<Action<u32, char>> {
        let now = self.now;
        let condition = |idle: &Idle<u32>, _| {
            if now.since(idle.since) < MS(1000) { Condition::Ready } else { Condition::NeedsCheck }
        };
        std::iter::from_fn(|| self.state.next_action(now, condition)).collect()
    }

    fn after(&mut self, time: Duration) -> Vec<Action<u32, char>> {
        self.now = self.now + time;
        self.actions()
    }

    fn wait(&mut self, waiter: char, priority: Priority) -> Vec<Action<u32, char>> {
        self.state.wait(self.now, Some(Rank { priority, key: None }), MAX_IDLE, waiter);
        self.actions()
    }

    fn opened(&mut self, conn: u32) -> Vec<Action<u32, char>> {
        self.state.on_opened(Idle { conn, opened: self.now, since: self.now });
        self.actions()
    }

    fn old(&self, conn: u32) -> Option<Idle<u32>> {
        if conn < 3 { Some(Idle { conn, opened: LONG_AGO, since: self.now }) } else { None }
    }

    fn returned(&mut self, conn: u32, priority: Priority) -> Vec<Action<u32, char>> {
        self.state.on_returned(Rank { priority, key: None }, self.old(conn));
        self.actions()
    }

    fn refused(&mut self) -> Vec<char> {
        self.state.on_refused(self.now, self.now)
    }
}

#[test]
fn only_renewals_use_the_reserved_slot() {
    let mut pool = Pool::full();
    assert_eq!(pool.wait('a', Release), []);
    assert_eq!(pool.returned(2, Renewal), []);
    assert!(pool.state.is_short() && pool.state.is_behind_others(pool.state.next_id));
    assert_eq!(pool.wait('b', Renewal), [Lend('b', 2, Renewal)]);
}

#[test]
fn releases_use_half_of_the_reserved_slots() {
    let mut pool = Pool::with(Limits { shared: 1, reserved: 2, pins: false });
    for (conn, priority) in (0..).zip([Acquire, Release]) {
        assert_eq!(pool.wait('x', priority), [Open]);
        assert_eq!(pool.opened(conn), [Lend('x', conn, priority)]);
        assert_eq!(pool.wait('y', priority), []);
        pool.state.cancel(pool.state.next_id);
    }
    assert_eq!(pool.wait('n', Renewal), [Open]);
}

#[test]
fn a_returned_connection_goes_to_the_most_urgent_waiter() {
    let mut pool = Pool::full();
    for (waiter, priority) in [('p', Poll), ('a', Acquire), ('b', Acquire), ('r', Release)] {
        assert_eq!(pool.wait(waiter, priority), []);
    }
    assert_eq!(pool.wait('n', Renewal), []);
    let mut previous = Acquire;
    for (waiter, priority) in [('n', Renewal), ('r', Release), ('b', Acquire), ('a', Acquire)] {
        assert_eq!(pool.returned(0, previous), [Lend(waiter, 0, priority)]);
        previous = priority;
    }
    assert_eq!(pool.returned(0, previous), [Lend('p', 0, Poll)]);
}

#[test]
fn a_handshake_outlasts_its_waiter_and_serves_the_next() {
    let mut pool = Pool::new();
    assert_eq!(pool.wait('a', Acquire), [Open]);
    assert!(!pool.state.is_behind_others(pool.state.next_id));
    pool.state.cancel(pool.state.next_id);
    assert_eq!(pool.wait('b', Acquire), []);
    assert_eq!(pool.opened(0), [Lend('b', 0, Acquire)]);
}

#[test]
fn after_a_refusal_waiters_share_the_open_connections_and_the_pool_backs_off() {
    let mut pool = Pool::full();
    assert_eq!(pool.returned(3, Acquire), []);
    assert_eq!(pool.wait('a', Acquire), [Open]);
    for delay in [100, 200, 400, 800, 1000, 1000].map(MS) {
        assert!(pool.refused().is_empty());
        assert_eq!(pool.actions(), [WakeAt(pool.now + delay)]);
        assert_eq!(pool.after(delay / 2), []);
        assert_eq!(pool.after(delay / 2), [Open]);
    }
    assert_eq!(pool.returned(2, Renewal), [Lend('a', 2, Acquire)]);
}

#[test]
fn without_connections_a_refusal_fails_the_waiters_that_preceded_it() {
    let mut pool = Pool::with(Limits { shared: 1, reserved: 0, pins: false });
    assert_eq!(pool.wait('a', Acquire), [Open]);
    let started = pool.now;
    pool.after(MS(10));
    assert_eq!(pool.wait('b', Acquire), []);
    assert_eq!(pool.state.on_refused(pool.now, started), ['a']);
    assert_eq!(pool.actions(), [WakeAt(pool.now + MIN_BACKOFF)]);
    assert_eq!(pool.after(MIN_BACKOFF), [Open]);
    assert_eq!(pool.refused(), ['b']);
}

#[test]
fn a_pinned_connection_is_not_waited_for_after_a_refusal() {
    let mut pool = Pool::with(Limits { shared: 2, reserved: 0, pins: true });
    assert_eq!(pool.wait('a', Acquire), [Open]);
    assert_eq!(pool.opened(0), [Lend('a', 0, Acquire)]);
    assert_eq!(pool.wait('b', Acquire), [Open]);
    assert_eq!(pool.refused(), ['b']);
}

#[test]
fn a_slow_check_costs_one_handshake_and_its_connection_is_kept() {
    let mut pool = Pool::idle();
    assert_eq!(pool.wait('a', Acquire), [Check(2)]);
    assert_eq!(pool.wait('b', Acquire), [Check(1)]);
    pool.state.on_check_overdue();
    pool.state.on_check_overdue();
    assert_eq!(pool.actions(), [Open]);
    pool.state.on_checked(true, pool.old(2));
    assert_eq!(pool.actions(), [Lend('b', 2, Acquire)]);
    pool.state.on_checked(true, pool.old(1));
    assert_eq!(pool.actions(), [Lend('a', 1, Acquire)]);
    assert_eq!(pool.opened(3), [Close(0)]);
}

#[test]
fn a_dead_connection_is_replaced_although_the_pool_is_full() {
    let mut pool = Pool::idle();
    assert_eq!(pool.wait('a', Acquire), [Check(2)]);
    let checked = pool.now;
    pool.state.on_check_overdue();
    assert_eq!(pool.after(MS(500)), [Open]);
    assert_eq!(pool.opened(3), [Lend('a', 3, Acquire)]);
    pool.state.on_failure(checked);
    pool.state.on_checked(true, None);
    assert_eq!(pool.state.total(), 1, "the other idle connections are dead too");
}

#[test]
fn a_failure_does_not_close_the_reserved_connections() {
    let mut pool = Pool::idle();
    pool.state.on_failure(pool.now);
    assert_eq!(pool.state.total(), 1);
}

#[test]
fn idle_time_closes_the_reserved_connections_only_without_claims() {
    for count in 1..=3 {
        let mut pool = Pool::idle();
        let mut claims: Vec<_> = (0..count).map(|_| pool.state.reserve()).collect();
        assert_eq!(pool.after(MAX_IDLE), [Close(0), Close(1)], "a reserved connection expired");

        claims.truncate(1);
        assert_eq!(pool.after(MAX_IDLE), [], "a reserved connection expired");
        claims.clear();
        assert_eq!(pool.actions(), [Close(2)]);
    }
}

/// The holder's renewals keep using the same connection, so the other one stays idle.
#[test]
fn a_lone_holder_keeps_all_reserved_connections() {
    let mut pool = Pool::with(Limits { shared: 1, reserved: 2, pins: false });
    let claim = pool.state.reserve();
    pool.state.warm_up();
    assert_eq!(pool.actions(), [Open, Open]);
    assert_eq!(pool.opened(0), []);
    assert_eq!(pool.opened(1), []);

    for _ in 0..10 {
        assert_eq!(pool.after(MAX_IDLE / 3), [], "a reserved connection expired");
        assert_eq!(pool.wait('n', Renewal), [Check(1)]);
        pool.state.on_checked(false, pool.old(1));
        assert_eq!(pool.actions(), [Lend('n', 1, Renewal)]);
        assert_eq!(pool.returned(1, Renewal), []);
    }

    drop(claim);
    assert_eq!(pool.actions(), [Close(0)]);
    assert_eq!(pool.after(MAX_IDLE), [Close(1)]);
}

#[test]
fn holders_that_need_a_new_connection_share_one() {
    let mut pool = Pool::full();
    pool.after(MS(10));
    pool.state.wait(pool.now, None, MAX_IDLE, 'a');
    pool.state.wait(pool.now, None, MAX_IDLE, 'b');
    assert_eq!(pool.returned(2, Renewal), [Open]);
    assert_eq!(pool.opened(3), [Lend('a', 3, Renewal), Close(2)]);
    let rank = Rank { priority: Renewal, key: None };
    pool.state.on_returned(rank, Some(Idle { conn: 3, opened: pool.now, since: pool.now }));
    assert_eq!(pool.actions(), [Lend('b', 3, Renewal)]);
    pool.state.invalidate(pool.now);
    assert_eq!(pool.returned(0, Acquire), [Close(0)]);
}

#[test]
fn a_warm_pool_has_a_second_connection_unless_that_is_refused() {
    let mut pool = Pool::new();
    pool.state.warm_up();
    assert_eq!(pool.wait('a', Acquire), [Open, Open]);
    assert!(pool.refused().is_empty());
    assert_eq!(pool.opened(0), [Lend('a', 0, Acquire)]);
    pool.state.warm_up();
    assert_eq!(pool.actions(), [Open]);
    assert!(pool.refused().is_empty());
    pool.state.warm_up();
    assert_eq!(pool.after(MAX_BACKOFF), []);
}

#[test]
fn a_closed_pool_still_serves_requests_but_keeps_no_connection() {
    let mut pool = Pool::idle();
    pool.state.close();
    assert_eq!(pool.actions(), [Close(0), Close(1), Close(2)]);
    assert_eq!(pool.wait('a', Release), [Open]);
    assert_eq!(pool.opened(0), [Lend('a', 0, Release)]);
    assert_eq!(pool.returned(0, Release), [Close(0)]);
}
