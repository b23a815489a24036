//! Re-entrant claims with an owner, and the hash layout.

use super::fixture::*;

#[test]
fn a_hash_without_an_owner_uses_the_token_as_owner() {
    let fixture = Fixture::start();
    let mut redisson = Subscriber::new(&fixture, REDISSON_CHANNEL);
    let fence = fixture.expect_granted(&exclusive(1).hash().label(BINARY));
    let fields = fixture
        .key_command("HGETALL", BASE_KEY, &[])
        .members()
        .chunks(2)
        .map(|f| f[0].text())
        .collect::<Vec<_>>();
    assert_eq!(
        fields,
        [format!("o:{}", token(1)), "f".into(), format!("t:{}", token(1)), "mode".into()]
    );
    fixture.assert_ttl(BASE_KEY, LONG_TTL);
    let holder = fixture.inspect().unwrap();
    assert_eq!((&*holder.kind, holder.fence, &*holder.label), ("hash", fence, BINARY));
    fixture.expect_busy(&exclusive(2).hash());
    fixture.expect_busy(&exclusive(2));
    assert_eq!((fixture.release(&exclusive(2)), redisson.drain(&fixture).len()), (0, 0));
    assert_eq!(
        (fixture.release(&exclusive(1)), redisson.drain(&fixture)),
        (1, vec!["0".to_owned()])
    );
    assert!(fixture.expect_granted(&exclusive(2).hash()) > fence);
}

#[test]
fn an_owner_reenters_and_each_claim_counts_once() {
    let fixture = Fixture::start();
    let mut subscriber = Subscriber::new(&fixture, CHANNEL);
    let mut redisson = Subscriber::new(&fixture, REDISSON_CHANNEL);
    for owner in [&b"job"[..], BINARY, b"f", b"t:x"] {
        let count = || {
            let field = [b"o:", owner].concat();
            fixture.call(&[b"HGET", NAME, field.as_slice()]).number()
        };
        let owned = |n: usize| exclusive(n).owner(owner);
        let fence = fixture.expect_granted(&owned(1));
        assert_eq!(
            fixture.expect_granted(&owned(2).ttl(2 * LONG_TTL)),
            fence,
            "re-entry keeps the fencing token"
        );
        fixture.assert_ttl(BASE_KEY, 2 * LONG_TTL);
        assert_eq!(fixture.expect_granted(&owned(2)), fence, "a repeated attempt");
        assert_eq!(
            fixture.expect_granted(&shared(3).owner(owner).ttl(1_000)),
            fence,
            "as a reader"
        );
        assert_eq!(count(), Some(3));
        assert_eq!(fixture.inspect().unwrap().holders, 3);
        fixture.assert_ttl(BASE_KEY, 2 * LONG_TTL);
        for rival in
            [exclusive(9), shared(9), exclusive(9).owner(b"another"), shared(9).owner(b"another")]
        {
            fixture.expect_busy(&rival);
        }
        assert_eq!(
            fixture.acquire(&permit(2, 9).owner(owner)),
            AcquireReply::IncompatibleMode("x".into())
        );
        assert_eq!((fixture.release(&owned(2)), fixture.release(&owned(2))), (1, 0));
        assert_eq!((fixture.release(&owned(9)), count()), (0, Some(2)));
        fixture.assert_ttl(BASE_KEY, LONG_TTL);
        assert_eq!((fixture.release(&owned(1)), count()), (1, Some(1)));
        assert_eq!(redisson.drain(&fixture), ["1", "0", "1", "0"], "the TTL was shortened twice");
        assert_eq!((fixture.release(&owned(3)), fixture.release(&owned(3))), (1, 0));
        assert_eq!(redisson.drain(&fixture), ["0"]);
        assert_eq!(subscriber.drain(&fixture).len(), 3, "one message for each release");
        fixture.assert_empty();
    }
}

#[test]
fn expired_claims_of_an_owner_do_not_count() {
    let fixture = Fixture::start();
    let owned = |n: usize| exclusive(n).owner(b"job");
    let fence = fixture.expect_granted(&owned(1));
    fixture.expect_granted(&owned(2));
    fixture.expire_owned(1);
    assert_eq!(fixture.inspect().unwrap().holders, 1);
    assert_eq!(fixture.expect_granted(&owned(3)), fence);
    assert_eq!(fixture.key_command("HGET", BASE_KEY, &["o:job"]).number(), Some(2));
    assert_eq!(
        fixture.key_command("HEXISTS", BASE_KEY, &[&format!("t:{}", token(1))]).number(),
        Some(0)
    );
    // An expired claim is acquired again with the same token.
    fixture.expire_owned(2);
    assert_eq!(fixture.expect_granted(&owned(2)), fence);
    assert_eq!(fixture.key_command("HGET", BASE_KEY, &["o:job"]).number(), Some(2));
    // All claims expire while the key still exists. The lock is free, and the next grant gets a new
    // fencing token.
    fixture.expire_owned(2);
    fixture.expire_owned(3);
    assert_eq!((fixture.inspect(), fixture.release(&owned(2))), (None, 0));
    assert!(fixture.expect_granted(&exclusive(4)) > fence);
    assert_eq!(fixture.release(&exclusive(4)), 1);
    fixture.assert_empty();
}
