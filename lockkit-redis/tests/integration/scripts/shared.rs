//! Shared locks, permits and the writer-intent marker.

use conformance_tests::servers::Reply;

use super::fixture::*;

#[test]
fn readers_share_and_exclude_a_writer() {
    let fixture = Fixture::start();
    let first = fixture.expect_granted(&shared(1).label(BINARY));
    let second = fixture.expect_granted(&shared(2).ttl(2 * LONG_TTL));
    assert!(second > first);
    fixture.assert_ttl(BASE_KEY, 2 * LONG_TTL);
    fixture.assert_ttl(INFO_KEY, 2 * LONG_TTL);
    let (free_in, holder) = fixture.expect_busy(&exclusive(3));
    assert!((2 * LONG_TTL - SLACK..=2 * LONG_TTL).contains(&free_in));
    let holder = holder.unwrap();
    assert_eq!((&*holder.kind, &*holder.mode, holder.holders), ("zset", "s", 2));
    assert_eq!((holder.token, holder.fence, &*holder.label), (token(1), first, BINARY));
    assert_eq!(fixture.acquire(&permit(2, 3)), AcquireReply::IncompatibleMode("s".into()));
    fixture.expect_busy(&exclusive(3).owner(b"job"));
    assert_eq!(
        (fixture.release(&shared(1)), fixture.release(&shared(1)), fixture.release(&shared(2))),
        (1, 0, 1)
    );
    fixture.assert_empty();
    assert!(fixture.expect_granted(&exclusive(3)) > second);
}

#[test]
fn releasing_the_longest_claim_shortens_the_key_ttl() {
    let fixture = Fixture::start();
    for attempt in SHARED.into_iter().chain([OWNED]) {
        fixture.expect_granted(&attempt(1));
        fixture.expect_granted(&attempt(2).ttl(3 * LONG_TTL));
        fixture.assert_ttl(BASE_KEY, 3 * LONG_TTL);
        assert_eq!(fixture.release(&attempt(2)), 1);
        fixture.assert_ttl(BASE_KEY, LONG_TTL);
        fixture.expect_granted(&attempt(3).ttl(3 * LONG_TTL));
        assert_eq!(fixture.force_release("token", &token(3)), 1);
        fixture.assert_ttl(BASE_KEY, LONG_TTL);
        if fixture.key_number("EXISTS", INFO_KEY, &[]) == 1 {
            fixture.assert_ttl(INFO_KEY, LONG_TTL);
        }
        assert_eq!(fixture.release(&attempt(1)), 1);
        fixture.assert_empty();
    }
}

#[test]
fn expired_readers_and_permits_are_removed_with_their_metadata() {
    let fixture = Fixture::start();
    for attempt in SHARED {
        fixture.expect_granted(&attempt(1));
        fixture.expect_granted(&attempt(2));
        fixture.expire_shared(1);
        assert_eq!(fixture.inspect().unwrap().token, token(2));
        let last = fixture.expect_granted(&attempt(3));
        assert_eq!(
            (fixture.key_number("ZCARD", BASE_KEY, &[]), fixture.key_number("HLEN", INFO_KEY, &[])),
            (2, 4)
        );
        fixture.expire_shared(2);
        fixture.expire_shared(3);
        assert_eq!(fixture.inspect(), None);
        assert!(fixture.expect_granted(&exclusive(4)) > last);
        assert_eq!(fixture.release(&exclusive(4)), 1);
        fixture.assert_empty();
    }
}

#[test]
fn stale_metadata_is_discarded_after_the_base_key_is_deleted() {
    let fixture = Fixture::start();
    fixture.expect_granted(&shared(1));
    let last = fixture.expect_granted(&shared(2));
    fixture.key_command("DEL", BASE_KEY, &[]);
    assert_eq!(
        (fixture.inspect(), fixture.renew(1, LONG_TTL, ""), fixture.release(&shared(1))),
        (None, 0, 0)
    );
    assert!(fixture.expect_granted(&permit(2, 3)) > last, "the previous mode no longer applies");
    assert_eq!(fixture.key_number("HLEN", INFO_KEY, &[]), 3);
    fixture.key_command("DEL", BASE_KEY, &[]);
    fixture.expect_granted(&exclusive(4));
    assert_eq!(fixture.release(&exclusive(4)), 1);
    assert_eq!(fixture.key_number("EXISTS", BASE_KEY, &[]), 0);
}

#[test]
fn no_more_permits_than_the_limit() {
    let fixture = Fixture::start();
    fixture.expect_granted(&permit(2, 1));
    fixture.expect_granted(&permit(2, 2).ttl(LONG_TTL / 2));
    let (free_in, holder) = fixture.expect_busy(&permit(2, 3).waiting());
    assert!(
        (LONG_TTL / 2 - SLACK..=LONG_TTL / 2).contains(&free_in),
        "expected the earliest expiry: {free_in}"
    );
    let holder = holder.unwrap();
    assert_eq!((&*holder.mode, holder.holders, holder.waiting), ("p2", 2, -1));
    for other in [permit(3, 3), permit(1, 3), exclusive(3), shared(3), exclusive(3).owner(b"job")] {
        assert_eq!(
            fixture.acquire(&other),
            AcquireReply::IncompatibleMode("p2".into()),
            "{other:?}"
        );
    }
    fixture.expire_shared(2);
    fixture.expect_granted(&permit(2, 3));
    fixture.expect_busy(&permit(2, 4));
    assert_eq!(fixture.release(&permit(2, 1)), 1);
    fixture.expect_granted(&permit(2, 4));
    assert_eq!((fixture.release(&permit(2, 3)), fixture.release(&permit(2, 4))), (1, 1));
    fixture.assert_empty();
    fixture.expect_granted(&permit(3, 5));
}

#[test]
fn fencing_tokens_increase_over_ten_thousand_permits() {
    let fixture = Fixture::start();
    let mut last = 0;
    for round in 0..100 {
        // In the second half, one permit stays held so that the key is never deleted.
        if round == 50 {
            last = fixture.expect_granted(&permit(9, 1));
        }
        let mut connection = fixture.connection.borrow_mut();
        for n in 2..102 {
            connection.send(&permit(9, n).argv(&fixture)).unwrap();
            let token = token(n);
            let args = [CHANNEL, token.as_bytes(), b"0", b"", b"p9"];
            connection.send(&fixture.argv("release", &args)).unwrap();
        }
        for _ in 2..102 {
            let AcquireReply::Granted(fence) = AcquireReply::read(&connection.read().unwrap())
            else {
                panic!()
            };
            assert!(fence > last, "{fence} after {last}");
            last = fence;
            assert_eq!(connection.read().unwrap(), Reply::Int(1));
        }
    }
    // Fencing tokens also increase after the server's clock is set back.
    let ahead = fixture.now_us() + 3_600_000_000;
    fixture.key_command("HSET", INFO_KEY, &["last", &ahead.to_string()]);
    assert_eq!(
        (fixture.expect_granted(&permit(9, 2)), fixture.expect_granted(&permit(9, 3))),
        (ahead + 1, ahead + 2)
    );
}

#[test]
fn a_waiting_writer_blocks_new_readers_for_at_most_two_seconds() {
    let fixture = Fixture::start();
    let mut subscriber = Subscriber::new(&fixture, CHANNEL);
    fixture.expect_granted(&shared(1));
    fixture.expect_busy(&exclusive(2));
    assert_eq!(
        fixture.key_number("EXISTS", WRITER_KEY, &[]),
        0,
        "a non-waiting writer sets no intent marker"
    );
    fixture.expect_granted(&shared(3));
    fixture.expect_busy(&exclusive(2).waiting());
    assert_eq!(fixture.key_command("GET", WRITER_KEY, &[]).text(), token(2));
    fixture.key_command("PEXPIRE", WRITER_KEY, &["1000"]);
    fixture.expect_busy(&exclusive(2).waiting());
    assert!(fixture.pttl(WRITER_KEY) > 1_000, "a retry should refresh the intent marker");
    let (free_in, holder) = fixture.expect_busy(&shared(4));
    assert!((1..=2_000).contains(&free_in), "{free_in}");
    assert_eq!(holder.unwrap().holders, 2);
    assert_eq!(
        (fixture.renew(1, LONG_TTL, ""), fixture.expect_granted(&shared(1)) > 0),
        (1, true),
        "existing readers are unaffected"
    );
    assert_eq!(subscriber.drain(&fixture).len(), 0);
    // The writer cancels its wait.
    assert_eq!(
        (fixture.release(&exclusive(2)), subscriber.drain(&fixture)),
        (0, vec![String::new()])
    );
    fixture.expect_granted(&shared(4));
    // A writer that acquires clears only its own intent marker.
    fixture.expect_busy(&exclusive(2).waiting());
    assert_eq!(
        (fixture.release(&shared(1)), fixture.release(&shared(3)), fixture.release(&shared(4))),
        (1, 1, 1)
    );
    fixture.expect_busy(&shared(5));
    fixture.expect_granted(&exclusive(6));
    assert_eq!(fixture.key_number("EXISTS", WRITER_KEY, &[]), 1);
    assert_eq!(fixture.release(&exclusive(6)), 1);
    fixture.expect_granted(&exclusive(2).waiting());
    assert_eq!(fixture.key_number("EXISTS", WRITER_KEY, &[]), 0);
    fixture.expect_busy(&exclusive(7).waiting());
    assert_eq!(
        fixture.key_number("EXISTS", WRITER_KEY, &[]),
        0,
        "waiting for another writer sets no intent marker"
    );
    assert_eq!(fixture.release(&exclusive(2)), 1);
    fixture.assert_empty();
}
