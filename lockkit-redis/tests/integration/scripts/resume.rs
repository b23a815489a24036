//! Moving a claim to a new token.

use super::fixture::*;

const KINDS: [AttemptFn; 4] = [PLAIN, HASH, SHARED[0], SHARED[1]];

#[test]
fn a_resume_changes_only_the_token_label_and_ttl() {
    let fixture = Fixture::start();
    for attempt in KINDS {
        let fence = fixture.expect_granted(&attempt(1).label(b"first"));
        // The second round repeats the request, as after a lost response.
        for ttl in [3 * LONG_TTL, 2 * LONG_TTL] {
            assert_eq!(fixture.resume(1, &attempt(2).ttl(ttl).label(BINARY)), Some(fence));
            fixture.assert_ttl(BASE_KEY, ttl);
        }
        let holder = fixture.inspect().unwrap();
        assert_eq!(
            (holder.token, holder.fence, &*holder.label, holder.holders),
            (token(2), fence, BINARY, 1)
        );
        let with_old_token = [
            fixture.renew(1, LONG_TTL, ""),
            fixture.linger(1, 1),
            fixture.record_fence(1, "7"),
            fixture.release_plain(1),
            fixture.release(&attempt(1)),
        ];
        assert_eq!(with_old_token, [0; 5]);
        assert_eq!((fixture.renew(2, LONG_TTL, ""), fixture.release(&attempt(2))), (1, 1));
        fixture.assert_empty();
    }
}

#[test]
fn a_resume_needs_the_token_and_mode_of_a_held_claim() {
    let fixture = Fixture::start();
    for attempt in KINDS {
        assert_eq!(fixture.resume(1, &attempt(2)), None, "a resume created a claim");
        fixture.assert_empty();
        fixture.expect_granted(&attempt(1));
        let before = fixture.key_command("DUMP", BASE_KEY, &[]);
        assert_eq!(fixture.resume(9, &attempt(2)), None, "a resume took another holder's claim");
        assert_eq!(fixture.resume(1, &permit(7, 2)), None);
        assert_eq!(fixture.key_command("DUMP", BASE_KEY, &[]), before);
        fixture.release(&attempt(1));
    }
    fixture.expect_granted(&OWNED(1));
    fixture.expect_busy(&exclusive(2).fair().waiting());
    assert_eq!(fixture.resume(1, &exclusive(3)), None, "the claim has an owner");
    assert_eq!(fixture.resume(2, &exclusive(3)), None, "the claim is only queued");
}

#[test]
fn an_expired_claim_is_not_resumed_while_another_keeps_its_key() {
    let fixture = Fixture::start();
    for attempt in SHARED {
        fixture.expect_granted(&attempt(1));
        let fence = fixture.expect_granted(&attempt(2));
        fixture.expire_shared(1);
        assert_eq!(fixture.resume(1, &attempt(3)), None);
        assert_eq!(fixture.resume(2, &attempt(3)), Some(fence));
        assert_eq!(fixture.release(&attempt(3)), 1);
        fixture.assert_empty();
    }
}

#[test]
fn a_claim_without_a_stored_fencing_token_gets_the_current_time() {
    let fixture = Fixture::start();
    for renewed in [false, true] {
        fixture.set_nx(1, LONG_TTL, b"");
        if renewed {
            fixture.renew(1, LONG_TTL, "");
        }
        let before = fixture.now_us();
        let fence = fixture.resume(1, &exclusive(2)).unwrap();
        assert!((before..=fixture.now_us()).contains(&fence), "{fence}");
        assert_eq!(fixture.resume(1, &exclusive(2)), Some(fence));
        assert_eq!(fixture.release_plain(2), 1);
    }
}

#[test]
fn a_resume_works_when_the_server_is_out_of_memory() {
    let fixture = Fixture::start();
    for attempt in KINDS {
        let fence = fixture.expect_granted(&attempt(1));
        fixture.call(&["CONFIG", "SET", "maxmemory", "1"]);
        assert_eq!(fixture.resume(1, &attempt(2)), Some(fence));
        fixture.call(&["CONFIG", "SET", "maxmemory", "0"]);
        assert_eq!(fixture.release(&attempt(2)), 1);
    }
}
