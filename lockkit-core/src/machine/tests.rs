//! Tests of the delays that make a claim fair and quiet, in simulated time.

use std::time::Duration;

use super::{
    AttemptOutcome, Busy, Grant, Input, LeaseLength, LeaseTimes, Machine, Options, Status,
};
use crate::types::{BootInstant, Error, Holder, Key, Mode, Released, Token, Wait};

const MS: fn(u64) -> Duration = Duration::from_millis;
const START: BootInstant = BootInstant::from_nanos(1);

fn started(timeout: Duration, poll: Duration, seed: u64) -> Machine {
    let options = Options {
        key: Key::new("key").unwrap(),
        mode: Mode::Exclusive,
        ttl: MS(30_000),
        wait: Wait::Within(timeout),
        op_timeout: MS(2000),
        is_hedged: true,
        connect_timeout: Duration::ZERO,
        attempts: None,
        renew: true,
        min_hold: Duration::ZERO,
        max_hold: None,
        stop_margin: Duration::ZERO,
        poll: (poll, poll),
        store_has_queue: false,
        reentrant_in_store: false,
        resumes: false,
        is_campaign: false,
        late_effects: MS(30_000),
    };
    let mut machine = Machine::new(options, seed);
    machine.handle(START, Input::Start { behind_waiters: false });
    machine
}

/// Sends the attempt that is due, and reports a new holder.
fn overtake(machine: &mut Machine, now: BootInstant) {
    machine.handle(now, Input::Turn(true));
    machine.take_request(now).expect("no attempt is due");
    let holder = Some(Holder { token: Some(Token::new()), ..Holder::new(Mode::Exclusive) });
    let busy = Busy { holder, ..Busy::default() };
    machine.handle(now, Input::Attempted(Ok(AttemptOutcome::Busy(busy))));
}

#[test]
fn yielding_takes_at_most_half_of_the_timeout() {
    for (timeout, delay) in [(0, 0), (20, 10), (5000, 50)] {
        let mut machine = started(MS(timeout), MS(100), 0);
        machine.handle(START, Input::Yield { until: START + MS(50), restarts: false });
        assert_eq!(machine.next_request_at(), START + MS(delay));
    }
}

#[test]
fn a_pending_delay_is_extended_only_by_a_restart() {
    let mut machine = started(MS(5000), MS(100), 0);
    machine.handle(START, Input::Yield { until: START + MS(3), restarts: false });
    machine.handle(START + MS(2), Input::Yield { until: START + MS(5), restarts: false });
    assert_eq!(machine.next_request_at(), START + MS(3));
    machine.handle(START + MS(2), Input::Yield { until: START + MS(5), restarts: true });
    assert_eq!(machine.next_request_at(), START + MS(5));
}

#[test]
fn continuous_notifications_postpone_an_attempt_only_briefly() {
    let mut machine = started(MS(5000), MS(100), 0);
    let attempt = (0..1000).step_by(2).find(|&at| {
        let now = START + MS(at);
        let is_due = at > 0 && machine.next_request_at() <= now;
        machine.handle(now, Input::Yield { until: now + MS(8), restarts: true });
        is_due
    });
    assert_eq!(attempt, Some(50));
}

#[test]
fn an_overtaken_waiter_sometimes_defers_a_notification_but_only_briefly() {
    let delay = |waited, seed| {
        let (mut machine, now) = (started(MS(5000), MS(60_000), seed), START + MS(waited));
        overtake(&mut machine, START);
        overtake(&mut machine, START);
        machine.handle(now, Input::Notified { direct: false });
        overtake(&mut machine, now);
        machine.handle(now, Input::Notified { direct: false });
        machine.next_request_at().since(now).as_millis()
    };
    assert!((0..64).all(|seed| delay(20, seed) == 0));
    let delays: std::collections::BTreeSet<_> = (0..64).map(|seed| delay(40, seed)).collect();
    assert!(delays.contains(&0) && delays.len() > 5 && delays.last() < Some(&10), "{delays:?}");
}

/// The failed attempt may have consumed the only notification.
#[test]
fn a_failed_attempt_is_retried_before_the_next_poll() {
    let mut machine = started(MS(600_000), MS(60_000), 0);
    overtake(&mut machine, START);
    machine.take_request(START).expect("no attempt is due");
    machine.handle(START, Input::Attempted(Err(Error::unavailable("connection reset"))));
    let delay = machine.next_request_at().since(START);
    assert!(delay < MS(1000), "the retry waited for a poll: {delay:?}");
}

#[test]
fn a_timeout_has_the_same_cause_whichever_timer_fires_first() {
    let deadline = START + MS(5000);
    let is_busy = |pending, backend_is_first| {
        let mut machine = started(MS(5000), MS(100), 0);
        machine.take_request(START).expect("no attempt is due");
        machine
            .handle(START + MS(500), Input::Attempted(Ok(AttemptOutcome::Busy(Busy::default()))));
        machine.handle(START + MS(500), Input::Turn(true));
        machine.take_request(deadline - pending).expect("no attempt is due");
        if backend_is_first {
            machine.handle(deadline, Input::Attempted(Err(Error::unavailable("timed out"))));
        }
        machine.handle(deadline, Input::Timeout);
        machine.collect(deadline).unwrap().unwrap_err().is_busy()
    };
    for backend_is_first in [false, true] {
        assert!(is_busy(MS(2500), backend_is_first), "a slow store was reported as unavailable");
        assert!(!is_busy(MS(4000), backend_is_first), "a silent store was not reported");
    }
}

/// Returns the times of a waiter's attempts in its first two minutes behind one holder.
fn attempts(mut machine: Machine, notifies: bool, free_in: Option<Duration>) -> Vec<Duration> {
    let holder = Holder { token: Some(Token::new()), ..Holder::new(Mode::Exclusive) };
    let mut times = Vec::new();
    loop {
        machine.handle(START, Input::Turn(true));
        let now = machine.next_request_at();
        if now >= machine.next_timeout().min(START + MS(120_000)) {
            return times;
        }
        machine.take_request(now).expect("no attempt is due");
        times.push(now.since(START));
        let busy = Busy { holder: Some(holder.clone()), free_in, notifies, ..Busy::default() };
        machine.handle(now, Input::Attempted(Ok(AttemptOutcome::Busy(busy))));
    }
}

#[test]
fn a_long_wait_is_quiet_only_with_notifications_and_default_settings() {
    let late_attempts = |poll, notifies| {
        let times = attempts(started(MS(3_600_000), MS(poll), 0), notifies, None);
        times.into_iter().filter(|at| *at > MS(60_000)).count()
    };
    assert!((3..=4).contains(&late_attempts(500, true)));
    assert_eq!(late_attempts(500, false), 119);
    assert_eq!(late_attempts(1000, true), 59);
}

#[test]
fn a_quiet_waiter_polls_at_the_expiry_and_before_its_timeout() {
    let times = attempts(started(MS(3_600_000), MS(500), 0), true, Some(MS(7000)));
    assert!(times.windows(2).all(|pair| pair[1] - pair[0] < MS(7010)), "{times:?}");
    let times = attempts(started(MS(10_000), MS(500), 0), true, None);
    assert!(times.last() >= Some(&MS(9500)), "{times:?}");
}

/// Sweeps after every slow grant would keep an overloaded store busy long after the load has ended.
#[test]
fn a_slow_grant_is_swept_only_if_a_copy_was_sent() {
    let sent = START + MS(10);
    for (last_copy, expected) in [(START, Status::Finished), (sent + MS(2000), Status::Sweeping)] {
        let mut machine = started(MS(5000), MS(100), 0);
        machine.take_request(sent).expect("no attempt is due");
        let now = sent + MS(3000);
        let lease = LeaseTimes { sent, ttl: MS(30_000), validity: MS(29_000) };
        let length = LeaseLength { ttl: lease.ttl, validity: lease.validity };
        let granted = AttemptOutcome::Granted(Grant { fence: None, lease, length });
        machine.record_last_copy(last_copy);
        machine.handle(now, Input::Attempted(Ok(granted)));
        machine.handle(now, Input::Cancel);
        machine.take_request(now).expect("no release is due");
        machine.handle(now, Input::Released(Ok(Some(Released::Freed))));
        assert_eq!(machine.status(), expected);
    }
}
