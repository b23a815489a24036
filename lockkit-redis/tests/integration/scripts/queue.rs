//! The fair queue.

use std::time::{Duration, Instant};

use conformance_tests::is_on_time;

use super::fixture::*;

#[test]
fn waiters_acquire_in_arrival_order() {
    let fixture = Fixture::start();
    fixture.expect_granted(&exclusive(1).fair());
    let waiters: Vec<_> = [2, 3, 4].map(|n| exclusive(n).fair().waiting()).into();
    for (n, waiter) in waiters.iter().enumerate() {
        let (_, holder) = fixture.expect_busy(waiter);
        assert_eq!(holder.unwrap().waiting, i64::try_from(n).unwrap() + 1);
    }
    let scores: Vec<_> =
        waiters.iter().map(|waiter| fixture.queue_score(waiter).unwrap()).collect();
    assert!(scores.is_sorted_by(|a, b| a < b), "{scores:?}");
    for waiter in waiters.iter().rev() {
        fixture.expect_busy(waiter);
    }
    let again: Vec<_> = waiters.iter().map(|waiter| fixture.queue_score(waiter).unwrap()).collect();
    assert_eq!(again, scores, "a retry must keep its queue position");
    assert_eq!(fixture.release(&exclusive(1).fair()), 1);
    // A non-waiting attempt neither joins the queue nor overtakes it.
    for newcomer in [exclusive(9).fair(), shared(9).fair()] {
        let (free_in, holder) = fixture.expect_busy(&newcomer);
        assert!(holder.is_none() && (0..=2_000).contains(&free_in), "{free_in}");
        assert_eq!(fixture.queue_score(&newcomer), None);
    }
    for (n, waiter) in waiters.iter().enumerate() {
        for later in &waiters[n + 1..] {
            fixture.expect_busy(later);
        }
        fixture.expect_granted(waiter);
        assert_eq!(fixture.queue_score(waiter), None);
        assert_eq!(fixture.release(waiter), 1);
    }
    fixture.assert_empty();
}

#[test]
fn queue_entries_and_their_keys_expire_within_two_seconds() {
    let fixture = Fixture::start();
    fixture.expect_granted(&exclusive(1));
    for (ttl, entry_ttl) in [(LONG_TTL, 2_000), (1_500, 1_500), (50, 600)] {
        let waiter = exclusive(2).fair().waiting().ttl(ttl);
        fixture.expect_busy(&waiter);
        let expires_at = fixture
            .key_command("ZSCORE", QUEUE_EXPIRY_KEY, &[&format!("x{}", token(2))])
            .number()
            .unwrap();
        // Read the key TTLs first, so that elapsed time cannot make them look shorter than the
        // entry's.
        let key_ttls = [QUEUE_KEY, QUEUE_EXPIRY_KEY].map(|key| fixture.pttl(key));
        let left = expires_at - fixture.now();
        assert!((entry_ttl - 500..=entry_ttl).contains(&left), "a TTL of {ttl}: {left}");
        for key_ttl in key_ttls {
            assert!(
                (left - 1..=2_000).contains(&key_ttl),
                "the key should expire with its entries: {key_ttl}"
            );
        }
    }
    assert_eq!(fixture.release(&exclusive(2).fair()), 0);
    assert_eq!(fixture.release(&exclusive(1)), 1);
    fixture.assert_empty();
}

#[test]
fn five_abandoned_entries_block_the_queue_for_at_most_two_seconds() {
    let fixture = Fixture::start();
    fixture.expect_granted(&exclusive(1).fair());
    for n in 2..7 {
        fixture.expect_busy(&exclusive(n).fair().waiting());
    }
    let abandoned_at = Instant::now();
    fixture.expect_busy(&exclusive(7).fair().waiting());
    assert_eq!(fixture.release(&exclusive(1).fair()), 1);
    while fixture.acquire(&exclusive(7).fair().waiting())
        != AcquireReply::Granted(fixture.inspect().map_or(0, |holder| holder.fence))
    {
        std::thread::sleep(Duration::from_millis(20));
    }
    let took = abandoned_at.elapsed();
    assert!(is_on_time(took, Duration::from_millis(2_500)), "{took:?}");
    assert_eq!(fixture.release(&exclusive(7).fair()), 1);
    fixture.assert_empty();
}

#[test]
fn expired_and_cancelled_waiters_lose_their_position() {
    let fixture = Fixture::start();
    let mut subscriber = Subscriber::new(&fixture, CHANNEL);
    let waiter = |n: usize| exclusive(n).fair().waiting();
    fixture.expect_granted(&exclusive(1).fair());
    (2..6).for_each(|n| {
        let _ = fixture.expect_busy(&waiter(n));
    });
    fixture.expire_queue_entry(&waiter(2));
    assert_eq!(fixture.inspect().unwrap().waiting, 3);
    assert_eq!(fixture.release(&waiter(3)), 0);
    assert_eq!(subscriber.drain(&fixture).len(), 0, "no waiter can acquire yet");
    fixture.expect_busy(&waiter(2));
    assert_eq!(fixture.release(&exclusive(1).fair()), 1);
    assert_eq!(subscriber.drain(&fixture), tokens(&[4]));
    assert_eq!(fixture.release(&waiter(4)), 0);
    assert_eq!(subscriber.drain(&fixture), tokens(&[5]), "the next waiter should be notified");
    fixture.expect_busy(&waiter(2));
    fixture.expect_granted(&waiter(5));
    assert_eq!(fixture.release(&waiter(5)), 1);
    fixture.expect_granted(&waiter(2));
    assert_eq!(fixture.release(&waiter(2)), 1);
    fixture.assert_empty();
}

#[test]
fn readers_acquire_together_up_to_the_next_writer() {
    let fixture = Fixture::start();
    let mut subscriber = Subscriber::new(&fixture, CHANNEL);
    let reader = |n| shared(n).fair().waiting();
    let writer = |n| exclusive(n).fair().waiting();
    fixture.expect_granted(&exclusive(1).fair());
    fixture.expect_busy(&reader(2));
    fixture.expect_busy(&reader(3));
    fixture.expect_busy(&writer(4));
    fixture.expect_busy(&reader(5));
    assert_eq!(fixture.release(&exclusive(1).fair()), 1);
    assert_eq!(subscriber.drain(&fixture), tokens(&[2, 3]));
    fixture.expect_busy(&reader(5));
    fixture.expect_busy(&shared(6).fair());
    fixture.expect_granted(&reader(3));
    assert_eq!(
        subscriber.drain(&fixture),
        tokens(&[2]),
        "the other queued reader can also acquire"
    );
    fixture.expect_granted(&reader(2));
    assert_eq!(subscriber.drain(&fixture).len(), 0, "a writer is next");
    fixture.expect_busy(&writer(4));
    assert_eq!(
        (fixture.release(&reader(2)), subscriber.drain(&fixture).len()),
        (1, 0),
        "one reader is left"
    );
    assert_eq!((fixture.release(&reader(3)), subscriber.drain(&fixture)), (1, tokens(&[4])));
    fixture.expect_granted(&writer(4));
    assert_eq!(subscriber.drain(&fixture).len(), 0);
    assert_eq!(
        fixture.key_number("EXISTS", WRITER_KEY, &[]),
        0,
        "a queued writer needs no intent marker"
    );
    assert_eq!((fixture.release(&writer(4)), subscriber.drain(&fixture)), (1, tokens(&[5])));
    fixture.expect_granted(&reader(5));
    assert_eq!(fixture.release(&reader(5)), 1);
    fixture.assert_empty();
}

#[test]
fn one_waiter_is_notified_per_free_permit() {
    let fixture = Fixture::start();
    let mut subscriber = Subscriber::new(&fixture, CHANNEL);
    let waiter = |n: usize| permit(2, n).fair().waiting();
    fixture.expect_granted(&waiter(1));
    fixture.expect_granted(&waiter(2));
    (3..6).for_each(|n| {
        let _ = fixture.expect_busy(&waiter(n));
    });
    assert_eq!((fixture.release(&waiter(1)), subscriber.drain(&fixture)), (1, tokens(&[3])));
    fixture.expect_busy(&waiter(4));
    fixture.expect_busy(&permit(2, 9).fair());
    assert_eq!((fixture.release(&waiter(2)), subscriber.drain(&fixture)), (1, tokens(&[3, 4])));
    fixture.expect_busy(&waiter(5));
    fixture.expect_granted(&waiter(4));
    assert_eq!(subscriber.drain(&fixture), tokens(&[3]));
    fixture.expect_granted(&waiter(3));
    assert_eq!(subscriber.drain(&fixture).len(), 0);
    (3..6).for_each(|n| {
        let _ = fixture.release(&waiter(n));
    });
    fixture.assert_empty();
}

#[test]
fn a_mode_incompatible_with_the_queue_is_rejected() {
    let fixture = Fixture::start();
    fixture.expect_granted(&exclusive(1));
    fixture.expect_busy(&exclusive(2).fair().waiting());
    assert_eq!(fixture.release(&exclusive(1)), 1);
    for other in [permit(2, 3).fair(), permit(2, 3).fair().waiting()] {
        assert_eq!(fixture.acquire(&other), AcquireReply::IncompatibleMode("x".into()));
    }
    assert_eq!(fixture.key_number("ZCARD", QUEUE_KEY, &[]), 1);
    fixture.release(&exclusive(2).fair());
    fixture.expect_granted(&permit(2, 1));
    fixture.expect_granted(&permit(2, 2));
    fixture.expect_busy(&permit(2, 3).fair().waiting());
    assert_eq!((fixture.release(&permit(2, 1)), fixture.release(&permit(2, 2))), (1, 1));
    for other in [permit(3, 4).fair(), exclusive(4).fair(), shared(4).fair().waiting()] {
        assert_eq!(fixture.acquire(&other), AcquireReply::IncompatibleMode("p2".into()));
    }
    fixture.expire_queue_entry(&permit(2, 3));
    fixture.expect_granted(&exclusive(4).fair());
    assert_eq!(fixture.release(&exclusive(4).fair()), 1);
    fixture.assert_empty();
}

#[test]
fn fair_and_unfair_claims_exclude_each_other() {
    let fixture = Fixture::start();
    let mut subscriber = Subscriber::new(&fixture, CHANNEL);
    fixture.set_nx(1, LONG_TTL, b"");
    fixture.expect_busy(&exclusive(2).fair().waiting());
    fixture.expect_busy(&shared(3).waiting());
    assert_eq!((fixture.release_plain(1), subscriber.drain(&fixture)), (1, vec![String::new()]));
    // An unfair claim can bypass the queue, but only while the lock is free.
    fixture.set_nx(4, LONG_TTL, b"");
    fixture.expect_busy(&exclusive(2).fair().waiting());
    assert_eq!((fixture.release(&exclusive(4)), subscriber.drain(&fixture)), (1, tokens(&[2])));
    fixture.expect_granted(&exclusive(2).fair().waiting());
    fixture.expect_busy(&exclusive(4));
    fixture.expect_busy(&shared(4).waiting());
    fixture.expect_busy(&shared(5).fair());
    assert_eq!(
        (fixture.release(&exclusive(2).fair()), subscriber.drain(&fixture)),
        (1, vec![String::new()])
    );
    fixture.expect_granted(&shared(4));
    fixture.expect_granted(&shared(5).fair());
    fixture.expect_busy(&exclusive(6).waiting());
    fixture.expect_busy(&exclusive(7).fair().waiting());
    assert_eq!((fixture.release(&shared(4)), fixture.release(&shared(5).fair())), (1, 1));
    fixture.expect_granted(&exclusive(7).fair().waiting());
    fixture.expect_busy(&exclusive(6).waiting());
    assert_eq!((fixture.release(&exclusive(7).fair()), fixture.release(&exclusive(6))), (1, 0));
    fixture.assert_empty();
}

#[test]
fn reentry_bypasses_the_queue() {
    let fixture = Fixture::start();
    let owned = |n: usize| exclusive(n).owner(b"job").fair().waiting();
    let fence = fixture.expect_granted(&owned(1));
    fixture.expect_busy(&exclusive(2).fair().waiting());
    assert_eq!(fixture.expect_granted(&owned(3)), fence);
    assert_eq!((fixture.release(&owned(1)), fixture.release(&owned(3))), (1, 1));
    fixture.expect_busy(&owned(4));
    fixture.expect_granted(&exclusive(2).fair().waiting());
}

#[test]
fn at_most_64_waiters_are_notified_at_once() {
    let fixture = Fixture::start();
    let mut subscriber = Subscriber::new(&fixture, CHANNEL);
    fixture.expect_granted(&exclusive(1).fair());
    (2..102).for_each(|n| {
        let _ = fixture.expect_busy(&shared(n).fair().waiting());
    });
    assert_eq!(fixture.release(&exclusive(1).fair()), 1);
    assert_eq!(subscriber.drain(&fixture), tokens(&(2..66).collect::<Vec<_>>()));
    fixture.expect_granted(&shared(2).fair().waiting());
    assert_eq!(
        subscriber.drain(&fixture),
        tokens(&(3..67).collect::<Vec<_>>()),
        "a grant notifies the next 64 waiters"
    );
    // All remaining readers acquire in queue order.
    (3..102).for_each(|n| {
        let _ = fixture.expect_granted(&shared(n).fair().waiting());
    });
    assert_eq!(fixture.inspect().unwrap().holders, 100);
}
