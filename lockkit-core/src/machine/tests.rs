//! Tests of the delays that make waiting fair, in simulated time.

use std::time::Duration;

use super::{AttemptOutcome, Input, Machine, Options};
use crate::types::{BootInstant, Holder, Key, Mode, Token, Wait};

const MS: fn(u64) -> Duration = Duration::from_millis;
const START: BootInstant = BootInstant::from_nanos(1);

fn started(timeout: Duration, poll: Duration, seed: u64) -> Machine {
    let options = Options {
        key: Key::new("key").unwrap(),
        mode: Mode::Exclusive,
        ttl: MS(30_000),
        wait: Wait::Within(timeout),
        op_timeout: MS(2000),
        connect_timeout: Duration::ZERO,
        attempts: None,
        renew: true,
        min_hold: Duration::ZERO,
        max_hold: None,
        poll: (poll, poll),
        store_has_queue: false,
        reentrant_in_store: false,
        resumes: false,
        late_effects: Duration::ZERO,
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
    machine.handle(
        now,
        Input::Attempted(Ok(AttemptOutcome::Busy { holder, free_in: None, blocks_others: false })),
    );
}

#[test]
fn yielding_takes_at_most_half_of_the_timeout() {
    for (timeout, delay) in [(0, 0), (20, 10), (5000, 50)] {
        let mut machine = started(MS(timeout), MS(100), 0);
        machine.handle(START, Input::Yield { until: START + MS(50) });
        assert_eq!(machine.next_request_at(), START + MS(delay));
    }
}

#[test]
fn a_pending_delay_is_not_extended() {
    let mut machine = started(MS(5000), MS(100), 0);
    machine.handle(START, Input::Yield { until: START + MS(3) });
    machine.handle(START + MS(2), Input::Yield { until: START + MS(5) });
    assert_eq!(machine.next_request_at(), START + MS(3));
}

#[test]
fn a_starving_waiter_sometimes_defers_a_notification_but_only_briefly() {
    let delay = |seed| {
        let (mut machine, now) = (started(MS(5000), MS(60_000), seed), START + MS(500));
        overtake(&mut machine, START);
        overtake(&mut machine, START);
        machine.handle(now, Input::Notified { direct: false });
        overtake(&mut machine, now);
        machine.handle(now, Input::Notified { direct: false });
        machine.next_request_at().since(now).as_millis()
    };
    let delays: std::collections::BTreeSet<_> = (0..32).map(delay).collect();
    assert_eq!(delays, [0, 10].into());
}
