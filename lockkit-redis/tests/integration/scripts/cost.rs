//! Command counts under load, and cleanup with binary names.

use std::collections::HashMap;

use super::fixture::*;

#[test]
fn binary_names_and_labels_work_and_leave_no_keys() {
    let mut fixture = Fixture::start();
    let names =
        [BINARY.to_vec(), [BINARY, b"x"].concat(), b"\xFF".to_vec(), b"lockkit:a b".to_vec()];
    for name in &names {
        fixture.keys = keys_of(name);
        for attempts in [
            [shared(1), shared(2)],
            [permit(2, 1), permit(2, 2)],
            [exclusive(1).owner(BINARY), exclusive(2).owner(BINARY)],
        ] {
            for attempt in &attempts {
                fixture.expect_granted(&attempt.clone().label(BINARY));
            }
            let waiter = attempt(if attempts[0].mode == "s" { "x" } else { &attempts[0].mode }, 3);
            fixture.expect_busy(&waiter.clone().fair().waiting());
            assert_eq!(fixture.inspect().unwrap().label, BINARY);
            for attempt in [&attempts[0], &attempts[1], &waiter] {
                fixture.release(attempt);
            }
            fixture.assert_empty();
        }
    }
}

/// Counts the commands for three handovers with `waiters` queued waiters.
fn handover_cost(mode: &str, waiters: usize) -> HashMap<String, usize> {
    let fixture = Fixture::start();
    fixture.expect_granted(&exclusive(1).fair());
    let waiting = |n| attempt(mode, n).fair().waiting();
    let expiries = fixture.keys[QUEUE_EXPIRY_KEY].as_slice();
    for first in (2..waiters + 2).step_by(100) {
        let mut connection = fixture.connection.borrow_mut();
        (first..first + 100).for_each(|n| connection.send(&waiting(n).argv(&fixture)).unwrap());
        for _ in 0..100 {
            assert!(matches!(
                AcquireReply::read(&connection.read().unwrap()),
                AcquireReply::Busy(..)
            ));
        }
        drop(connection);
        // Queue entries expire after two seconds. Doubling their expiry times keeps them.
        fixture.call(&[b"ZUNIONSTORE", expiries, b"1", expiries, b"WEIGHTS", b"2"]);
        fixture.key_command("PERSIST", QUEUE_KEY, &[]);
    }
    fixture.count_commands(|| {
        for n in 1..4 {
            fixture.release(&if n == 1 { exclusive(1).fair() } else { waiting(n) });
            fixture.expect_granted(&waiting(n + 1));
            fixture.expect_busy(&exclusive(5_000).fair());
            fixture.renew(n + 1, 2 * LONG_TTL, "");
        }
    })
}

#[test]
fn handover_cost_is_independent_of_the_queue_length() {
    for mode in ["x", "s"] {
        let few = handover_cost(mode, 100);
        let many = handover_cost(mode, 1_000);
        println!("{mode}: three handovers: {few:?}");
        assert_eq!(few, many, "{mode}");
    }
}

/// Counts the commands from a claim's grant to its release while `holders` other claims are held.
fn claim_cost(mode: &str, holders: usize) -> HashMap<String, usize> {
    let fixture = Fixture::start();
    (2..holders + 2).for_each(|n| {
        let _ = fixture.expect_granted(&attempt(mode, n));
    });
    fixture.count_commands(|| {
        fixture.expect_granted(&attempt(mode, 1));
        fixture.expect_granted(&attempt(mode, 1));
        fixture.renew(1, LONG_TTL, "");
        fixture.linger(1, LONG_TTL);
        fixture.release(&attempt(mode, 1));
        fixture.acquire(&exclusive(9_000));
    })
}

#[test]
fn claim_cost_is_independent_of_the_number_of_holders() {
    for mode in ["s", "p5000"] {
        let few = claim_cost(mode, 100);
        let many = claim_cost(mode, 1_000);
        println!("{mode}: {few:?}");
        assert_eq!(few, many, "{mode}");
        assert!(!few.contains_key("hgetall"), "{few:?}");
    }
}
