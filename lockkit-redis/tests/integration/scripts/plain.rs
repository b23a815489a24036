//! Plain exclusive claims.

use std::time::Duration;

use super::fixture::*;

#[test]
fn a_free_lock_is_granted_with_the_server_time_as_fencing_token() {
    let fixture = Fixture::start();
    let before = fixture.now_us();
    let fence = fixture.expect_granted(&exclusive(1).label(b"a label"));
    assert!(
        (before..=fixture.now_us()).contains(&fence),
        "{fence} is not between {before} and now"
    );
    assert_eq!(fixture.value(), format!("{}:f:{fence}:a label", token(1)).into_bytes());
    fixture.assert_ttl(BASE_KEY, LONG_TTL);
    let holder = fixture.inspect().unwrap();
    assert_eq!((&*holder.kind, &*holder.mode, holder.holders), ("string", "x", 1));
    assert_eq!((holder.token, holder.fence, &*holder.label), (token(1), fence, &b"a label"[..]));
    assert!((0..SLACK).contains(&holder.held_for) && holder.waiting == -1);
    assert!((LONG_TTL - SLACK..=LONG_TTL).contains(&holder.expires_in));
}

#[test]
fn a_repeated_attempt_extends_the_ttl_but_never_shortens_it() {
    let fixture = Fixture::start();
    for (first, again) in [
        (exclusive(1), exclusive(1)),
        (exclusive(1).hash(), exclusive(1).hash()),
        (shared(1), shared(1)),
        (permit(2, 1), permit(2, 1)),
    ] {
        let first = first.label(b"first");
        let fence = fixture.expect_granted(&first);
        let again = again.label(b"again");
        assert_eq!(fixture.expect_granted(&again.clone().ttl(2 * LONG_TTL)), fence, "{again:?}");
        fixture.assert_ttl(BASE_KEY, 2 * LONG_TTL);
        assert_eq!(fixture.expect_granted(&again.clone().ttl(LONG_TTL / 2)), fence, "{again:?}");
        fixture.assert_ttl(BASE_KEY, 2 * LONG_TTL);
        let holder = fixture.inspect().unwrap();
        assert_eq!((holder.holders, holder.fence, &*holder.label), (1, fence, &b"first"[..]));
        assert_eq!((fixture.release(&again), fixture.release(&again)), (1, 0));
        fixture.assert_empty();
    }
}

#[test]
fn a_repeated_attempt_adds_a_fencing_token_to_a_fast_path_claim() {
    let fixture = Fixture::start();
    fixture.set_nx(1, LONG_TTL / 2, BINARY);
    let before = fixture.now_us();
    let fence = fixture.expect_granted(&exclusive(1).label(b"not this one"));
    assert!(fence >= before, "{fence} is older than {before}");
    let value = [format!("{}:f:{fence}:", token(1)).as_bytes(), BINARY].concat();
    assert_eq!(fixture.value(), value);
    fixture.assert_ttl(BASE_KEY, LONG_TTL);
    assert_eq!(fixture.expect_granted(&exclusive(1).ttl(1)), fence);
    fixture.assert_ttl(BASE_KEY, LONG_TTL);
    // Repeat with a claim from a client that has fencing tokens disabled.
    fixture.call(&[
        b"SET",
        NAME,
        format!("{}:s:{}:", token(2), fixture.now()).as_bytes(),
        b"PX",
        b"99",
    ]);
    let fence = fixture.expect_granted(&exclusive(2));
    assert_eq!(fixture.value(), format!("{}:f:{fence}:", token(2)).into_bytes());
}

#[test]
fn a_busy_reply_reports_the_holder_and_the_remaining_ttl() {
    let fixture = Fixture::start();
    for form in ["t", "f", "s"] {
        let now = fixture.now();
        let now_us = fixture.now_us();
        let number = match form {
            "t" => LONG_TTL,
            "f" => now_us - 3_000_000,
            _ => now - 3_000,
        };
        let value = format!("{}:{form}:{number}:why", token(1));
        let left = (LONG_TTL - 3_000).to_string();
        fixture.key_command("SET", BASE_KEY, &[&value, "PX", &left]);
        for rival in [
            exclusive(2),
            shared(2),
            exclusive(2).owner(b"job"),
            exclusive(2).hash(),
            exclusive(2).waiting(),
            shared(2).waiting(),
        ] {
            let (free_in, holder) = fixture.expect_busy(&rival);
            let holder = holder.unwrap();
            assert!(
                (LONG_TTL - 3_000 - SLACK..=LONG_TTL - 3_000).contains(&free_in),
                "{form}: {free_in}"
            );
            assert_eq!(
                (&*holder.kind, &*holder.mode, &*holder.label),
                ("string", "x", &b"why"[..])
            );
            assert_eq!((holder.token, holder.holders, holder.waiting), (token(1), 1, -1));
            assert!(
                (3_000..3_000 + SLACK).contains(&holder.held_for),
                "{form}: {}",
                holder.held_for
            );
            assert_eq!(holder.fence, if form == "f" { number } else { 0 });
        }
        assert_eq!(fixture.acquire(&permit(2, 2)), AcquireReply::IncompatibleMode("x".into()));
        // Waiters request a notification by adding a single leading zero to the stored TTL.
        let value = value.replace(":t:", ":t:0");
        assert_eq!(fixture.value(), value.into_bytes(), "the value changed unexpectedly");
        fixture.assert_ttl(BASE_KEY, LONG_TTL - 3_000);
    }
    fixture.key_command("DEL", BASE_KEY, &[]);
    fixture.assert_empty();
}

#[test]
fn a_fast_path_release_notifies_only_if_there_is_a_waiter() {
    let fixture = Fixture::start();
    let mut subscriber = Subscriber::new(&fixture, CHANNEL);
    for (rival, notifications) in [
        (None, 0),
        (Some(exclusive(2)), 0),
        (Some(shared(2)), 0),
        (Some(exclusive(2).waiting()), 1),
        (Some(shared(2).waiting()), 1),
        (Some(exclusive(2).owner(b"job").waiting()), 1),
        (Some(exclusive(2).hash().waiting()), 1),
    ] {
        fixture.set_nx(1, LONG_TTL, BINARY);
        let value = fixture.value();
        if let Some(rival) = &rival {
            fixture.expect_busy(rival);
        }
        assert_eq!(fixture.run_int("release_plain", &[&value, CHANNEL]), 1, "{rival:?}");
        assert_eq!(subscriber.drain(&fixture).len(), notifications, "{rival:?}");
        fixture.key_command("DEL", WRITER_KEY, &[]);
        fixture.assert_empty();
        assert_eq!(fixture.run_int("release_plain", &[&value, CHANNEL]), 0, "{rival:?}");
    }
    // A stale release must not delete a successor whose value has the same length.
    fixture.set_nx(1, LONG_TTL, b"");
    let value = fixture.value();
    fixture.key_command("DEL", BASE_KEY, &[]);
    fixture.set_nx(2, LONG_TTL, b"");
    assert_eq!(fixture.run_int("release_plain", &[&value, CHANNEL]), 0);
    assert_eq!(fixture.inspect().unwrap().token, token(2));
}

#[test]
fn renewal_extends_a_held_claim_and_never_creates_one() {
    let fixture = Fixture::start();
    assert_eq!(fixture.renew(1, LONG_TTL, "7"), 0);
    fixture.assert_empty();
    // Renew first with a fencing token, then without one.
    fixture.set_nx(1, LONG_TTL, BINARY);
    assert_eq!(fixture.renew(2, 2 * LONG_TTL, "7"), 0);
    fixture.assert_ttl(BASE_KEY, LONG_TTL);
    assert_eq!(fixture.renew(1, 2 * LONG_TTL, "1234567890123456"), 1);
    assert_eq!(fixture.value(), [token(1).as_bytes(), b":f:1234567890123456:", BINARY].concat());
    fixture.assert_ttl(BASE_KEY, 2 * LONG_TTL);
    assert_eq!(fixture.renew(1, LONG_TTL, "9"), 1);
    assert_eq!(fixture.value(), [token(1).as_bytes(), b":f:1234567890123456:", BINARY].concat());
    fixture.assert_ttl(BASE_KEY, 2 * LONG_TTL);
    fixture.key_command("DEL", BASE_KEY, &[]);
    fixture.set_nx(1, LONG_TTL, b"");
    let granted = fixture.now();
    assert_eq!(fixture.renew(1, 2 * LONG_TTL, ""), 1);
    let value = String::from_utf8(fixture.value()).unwrap();
    let since: i64 =
        value.strip_prefix(&format!("{}:s:", token(1))).unwrap()[..13].parse().unwrap();
    assert!((granted - SLACK..=granted + 1).contains(&since), "{since} is not {granted}");
    assert_eq!(fixture.renew(1, LONG_TTL, ""), 1);
    fixture.assert_ttl(BASE_KEY, 2 * LONG_TTL);
}

#[test]
fn renewal_extends_only_its_own_claim() {
    let fixture = Fixture::start();
    for (one, two) in [
        (shared(1), shared(2)),
        (permit(2, 1), permit(2, 2)),
        (exclusive(1).owner(b"job"), exclusive(2).owner(b"job")),
    ] {
        fixture.expect_granted(&one);
        fixture.expect_granted(&two);
        assert_eq!(
            (fixture.renew(1, 3 * LONG_TTL, ""), fixture.renew(3, 9 * LONG_TTL, "")),
            (1, 0)
        );
        fixture.assert_ttl(BASE_KEY, 3 * LONG_TTL);
        assert_eq!(fixture.renew(1, LONG_TTL, ""), 1);
        fixture.assert_ttl(BASE_KEY, 3 * LONG_TTL);
        assert_eq!((fixture.release(&one), fixture.renew(1, 9 * LONG_TTL, "")), (1, 0));
        fixture.assert_ttl(BASE_KEY, LONG_TTL);
        assert_eq!(fixture.release(&two), 1);
        fixture.assert_empty();
    }
}

#[test]
fn an_expired_claim_is_not_renewed() {
    let fixture = Fixture::start();
    for attempt in SHARED {
        fixture.expect_granted(&attempt(1));
        fixture.expect_granted(&attempt(2));
        fixture.expire_shared(1);
        assert_eq!(
            (
                fixture.renew(1, LONG_TTL, ""),
                fixture.linger(1, LONG_TTL),
                fixture.renew(2, LONG_TTL, "")
            ),
            (0, 0, 1)
        );
        fixture.force_release("any", "");
    }
    fixture.expect_granted(&exclusive(1).owner(b"job"));
    fixture.expect_granted(&exclusive(2).owner(b"job"));
    fixture.expire_owned(1);
    assert_eq!(
        (
            fixture.renew(1, LONG_TTL, ""),
            fixture.linger(1, LONG_TTL),
            fixture.renew(2, LONG_TTL, "")
        ),
        (0, 0, 1)
    );
}

#[test]
fn release_plain_deletes_only_its_own_plain_claim() {
    let fixture = Fixture::start();
    let mut subscriber = Subscriber::new(&fixture, CHANNEL);
    fixture.set_nx(1, LONG_TTL, BINARY);
    assert_eq!((fixture.release_plain(2), subscriber.drain(&fixture).len()), (0, 0));
    assert_eq!((fixture.release_plain(1), subscriber.drain(&fixture)), (1, vec![String::new()]));
    assert_eq!((fixture.release_plain(1), subscriber.drain(&fixture).len()), (0, 0));
    fixture.assert_empty();
    for other in [shared(1), permit(2, 1), exclusive(1).owner(b"job")] {
        fixture.expect_granted(&other);
        assert_eq!(
            (fixture.release_plain(1), subscriber.drain(&fixture).len()),
            (0, 0),
            "{other:?}"
        );
        assert_eq!(fixture.release(&other), 1);
        subscriber.drain(&fixture);
    }
}

#[test]
fn record_fence_updates_only_a_held_fast_path_claim() {
    let fixture = Fixture::start();
    assert_eq!(fixture.record_fence(1, "7"), 0);
    fixture.set_nx(1, LONG_TTL, BINARY);
    assert_eq!(fixture.record_fence(2, "7"), 0);
    assert_eq!(fixture.record_fence(1, "1234567890123456"), 1);
    assert_eq!(fixture.value(), [token(1).as_bytes(), b":f:1234567890123456:", BINARY].concat());
    fixture.assert_ttl(BASE_KEY, LONG_TTL);
    assert_eq!(fixture.record_fence(1, "8"), 0, "the claim already has a fencing token");
    fixture.force_release("any", "");
    for other in [shared(1), exclusive(1).owner(b"job")] {
        fixture.expect_granted(&other);
        assert_eq!(fixture.record_fence(1, "7"), 0, "{other:?}");
        fixture.force_release("any", "");
    }
    fixture.assert_empty();
}

#[test]
fn linger_sets_the_remaining_ttl_of_a_claim() {
    let fixture = Fixture::start();
    for attempt in [PLAIN, HASH].into_iter().chain(SHARED).chain([OWNED]) {
        fixture.expect_granted(&attempt(1));
        assert_eq!((fixture.linger(2, 1), fixture.linger(1, 2 * LONG_TTL)), (0, 1));
        fixture.assert_ttl(BASE_KEY, 2 * LONG_TTL);
        assert_eq!(fixture.linger(1, LONG_TTL / 2), 1, "linger can also shorten the TTL");
        fixture.assert_ttl(BASE_KEY, LONG_TTL / 2);
        fixture.force_release("any", "");
    }
    // Other claims keep their expiry.
    for attempt in SHARED.into_iter().chain([OWNED]) {
        fixture.expect_granted(&attempt(1).ttl(2 * LONG_TTL));
        fixture.expect_granted(&attempt(2));
        assert_eq!(fixture.linger(1, 50), 1);
        fixture.assert_ttl(BASE_KEY, LONG_TTL);
        std::thread::sleep(Duration::from_millis(60));
        assert_eq!((fixture.inspect().unwrap().holders, fixture.renew(1, LONG_TTL, "")), (1, 0));
        fixture.force_release("any", "");
    }
    assert_eq!(fixture.linger(1, LONG_TTL), 0);
    fixture.assert_empty();
}
