//! Tests of the delays and timeouts of a single claim, in simulated time.

use std::time::Duration;

use super::queue::{KeyQueue, Member, Role};
use super::{
    AttemptOutcome, Busy, Grant, Input, LeaseLength, LeaseTimes, Machine, Options, Status,
};
use crate::types::{BootInstant, Error, Holder, Key, Mode, Released, Token, Wait};

const MS: fn(u64) -> Duration = Duration::from_millis;
const START: BootInstant = BootInstant::from_nanos(1);

struct Claim {
    machine: Machine,
    queue: KeyQueue<()>,
    member: Member,
}

impl Claim {
    fn handle(&mut self, now: BootInstant, input: Input) {
        self.machine.handle(now, input);
        self.queue.sync(now, &mut self.member, &mut self.machine, || ());
    }

    fn send(&mut self, now: BootInstant) {
        self.machine.take_request(now).expect("no request is due");
        self.handle(now, Input::Timeout);
    }
}

fn started(timeout: Duration, poll: Duration) -> Claim {
    let options = Options {
        key: Key::new("key").unwrap(),
        token: Token::new(),
        mode: Mode::Exclusive,
        ttl: MS(30_000),
        wait: Wait::Within(timeout),
        op_timeout: MS(2000),
        connect_timeout: Duration::ZERO,
        attempts: None,
        renew: true,
        min_hold: Duration::ZERO,
        max_hold: None,
        stop_margin: Duration::ZERO,
        stops_early: false,
        is_reentrant: false,
        poll: (poll, poll),
        store_has_queue: false,
        can_withdraw: false,
        may_chain: false,
        label: None,
        may_go_quiet: poll == super::timing::DEFAULT_POLL_MAX,
        is_held_by_connection: false,
        stored_owner: None,
        resumes: false,
        is_campaign: false,
        call_age: None,
        grace_period: None,
        late_effects: MS(30_000),
    };
    let mut machine = Machine::new(options, 0);
    let mut queue = KeyQueue::default();
    let member = queue.start(START, &mut machine);
    Claim { machine, queue, member }
}

fn granted(sent: BootInstant) -> Input {
    let lease = LeaseTimes { sent, ttl: MS(30_000), validity: MS(29_000) };
    let length = LeaseLength { ttl: lease.ttl, validity: lease.validity };
    Input::Attempted(Ok(AttemptOutcome::Granted(Grant { fence: Some(1), lease, length })))
}

/// The failed attempt may have consumed the only notification.
#[test]
fn a_failed_attempt_is_retried_before_the_next_poll() {
    let mut claim = started(MS(600_000), MS(60_000));
    claim.send(START);
    claim.handle(START, Input::Attempted(Ok(AttemptOutcome::Busy(Busy::default()))));
    claim.send(START);
    claim.handle(START, Input::Attempted(Err(Error::unavailable("connection reset"))));
    let delay = claim.machine.next_request_at().since(START);
    assert!(delay < MS(1000), "the retry waited for a poll: {delay:?}");
}

#[test]
fn a_waiter_retries_when_a_grace_period_ends() {
    let end = START + MS(30_000);
    let refusal = || Input::Attempted(Err(Error::in_grace_period("restarted".to_owned(), end)));
    let mut claim = started(MS(600_000), MS(60_000));
    let mut now = START;
    while now < end {
        claim.send(now);
        claim.handle(now, refusal());
        now = claim.machine.next_request_at();
    }
    assert_eq!(now, end, "the backoff outlasted the period");

    claim.send(end);
    claim.handle(end, refusal());
    assert!(claim.machine.next_request_at() > end + MS(1000), "a past period ended the backoff");
}

#[test]
fn a_timeout_has_the_same_cause_whichever_timer_fires_first() {
    let deadline = START + MS(5000);
    let is_busy = |pending, backend_is_first| {
        let mut claim = started(MS(5000), MS(100));
        claim.send(START);
        claim.handle(START + MS(500), Input::Attempted(Ok(AttemptOutcome::Busy(Busy::default()))));
        claim.send(deadline - pending);
        if backend_is_first {
            claim.handle(deadline, Input::Attempted(Err(Error::unavailable("timed out"))));
        }
        claim.handle(deadline, Input::Timeout);
        claim.machine.collect(deadline).unwrap().unwrap_err().is_busy()
    };
    for backend_is_first in [false, true] {
        assert!(is_busy(MS(2500), backend_is_first), "a slow store was reported as unavailable");
        assert!(!is_busy(MS(4000), backend_is_first), "a silent store was not reported");
    }
}

/// Returns the times of a waiter's attempts in its first two minutes behind one holder.
fn attempts(mut claim: Claim, notifies: bool, free_in: Option<Duration>) -> Vec<Duration> {
    let holder = Holder { token: Some(Token::new()), ..Holder::new(Mode::Exclusive) };
    let mut times = Vec::new();
    loop {
        let now = claim.machine.next_request_at();
        if now >= claim.machine.next_timeout().min(START + MS(120_000)) {
            return times;
        }
        claim.send(now);
        times.push(now.since(START));
        let busy = Busy { holder: Some(holder.clone()), free_in, notifies, ..Busy::default() };
        claim.handle(now, Input::Attempted(Ok(AttemptOutcome::Busy(busy))));
    }
}

#[test]
fn a_long_wait_is_quiet_only_with_notifications_and_default_settings() {
    let late_attempts = |poll, notifies| {
        let times = attempts(started(MS(3_600_000), MS(poll)), notifies, None);
        times.into_iter().filter(|at| *at > MS(60_000)).count()
    };
    assert!((3..=4).contains(&late_attempts(500, true)));
    assert_eq!(late_attempts(500, false), 119);
    assert_eq!(late_attempts(1000, true), 59);
}

#[test]
fn a_quiet_waiter_polls_at_the_expiry_and_before_its_timeout() {
    let times = attempts(started(MS(3_600_000), MS(500)), true, Some(MS(7000)));
    assert!(times.windows(2).all(|pair| pair[1] - pair[0] < MS(7010)), "{times:?}");
    let times = attempts(started(MS(10_000), MS(500)), true, None);
    assert!(times.last() >= Some(&MS(9500)), "{times:?}");
}

/// Sweeps after every slow grant would keep an overloaded store busy long after the load has ended.
#[test]
fn a_slow_grant_is_swept_only_if_a_copy_was_sent() {
    let sent = START + MS(10);
    for (last_copy, expected) in [(START, Status::Finished), (sent + MS(2000), Status::Sweeping)] {
        let mut claim = started(MS(5000), MS(100));
        claim.send(sent);
        let now = sent + MS(3000);
        claim.machine.record_last_copy(last_copy);
        claim.handle(now, granted(sent));
        claim.handle(now, Input::Cancel);
        claim.send(now);
        claim.handle(now, Input::Released(Ok(Some(Released::Freed))));
        assert_eq!(claim.machine.status(), expected);
    }
}

/// After enough failures, the next request is due only when the ticket has expired. It is then a release,
/// but until that time another client may still resume the claim.
#[test]
fn a_detached_claim_starts_no_follower_while_its_request_is_retried() {
    let mut claim = started(MS(5000), MS(100));
    claim.machine.options.may_chain = true;
    claim.machine.options.can_withdraw = true;
    claim.send(START);
    claim.handle(START, granted(START));
    claim.machine.collect(START).unwrap().unwrap();
    claim.handle(START, Input::Detach);

    while claim.machine.role() == Role::Holding {
        let now = claim.machine.next_request_at();
        claim.send(now);
        claim.handle(now, Input::Released(Err(Error::unavailable("connection reset"))));
    }
    assert!(matches!(claim.machine.role(), Role::Releasing(_)));
    assert_eq!(claim.machine.clean_release(), None, "a follower may start beside a ticket");
}
