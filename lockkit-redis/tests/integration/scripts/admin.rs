//! Forced release and inspection.

use super::fixture::*;

#[test]
fn force_release_removes_only_the_selected_holders() {
    let fixture = Fixture::start();
    let mut subscriber = Subscriber::new(&fixture, CHANNEL);
    assert_eq!((fixture.force_release("any", ""), subscriber.drain(&fixture).len()), (0, 0));
    // The fencing token of a fast-path claim is not stored yet, which the script reports as -3.
    fixture.set_nx(1, LONG_TTL, b"");
    assert_eq!(
        (fixture.force_release("fence", "7"), fixture.force_release("token", &token(2))),
        (-3, 0)
    );
    assert_eq!(fixture.record_fence(1, "7"), 1);
    assert_eq!((fixture.force_release("fence", "8"), subscriber.drain(&fixture).len()), (0, 0));
    assert_eq!(
        (fixture.force_release("fence", "7"), subscriber.drain(&fixture)),
        (1, vec![String::new()])
    );
    fixture.set_nx(1, LONG_TTL, b"");
    assert_eq!(
        (fixture.renew(1, LONG_TTL, ""), fixture.force_release("fence", "7")),
        (1, 0),
        "the claim has no fencing token"
    );
    assert_eq!(fixture.force_release("token", &token(1)), 1);
    fixture.assert_empty();
    for attempt in [SHARED[0], |n| permit(5, n), OWNED] {
        let fences = [1, 2, 3, 4].map(|n| fixture.expect_granted(&attempt(n).ttl(LONG_TTL + 1000)));
        assert_eq!(
            (fixture.force_release("token", &token(9)), fixture.force_release("fence", "9")),
            (0, 0)
        );
        assert_eq!(
            (fixture.force_release("token", &token(2)), fixture.release(&attempt(2))),
            (1, 0)
        );
        let matching = if fences[0] == fences[3] { 3 } else { 1 };
        assert_eq!(fixture.force_release("fence", &fences[3].to_string()), matching);
        if matching == 1 {
            assert_eq!(fixture.inspect().unwrap().holders, 2);
            assert_eq!(fixture.force_release("any", ""), 2);
        }
        fixture.assert_empty();
    }
    subscriber.drain(&fixture);
    // The first queued waiter is notified.
    fixture.expect_granted(&exclusive(1).hash());
    let mut redisson = Subscriber::new(&fixture, REDISSON_CHANNEL);
    fixture.expect_busy(&exclusive(2).fair().waiting());
    assert_eq!((fixture.force_release("any", ""), subscriber.drain(&fixture)), (1, tokens(&[2])));
    assert_eq!(redisson.drain(&fixture), ["0"]);
}

#[test]
fn inspect_reports_the_oldest_holder() {
    let fixture = Fixture::start();
    assert_eq!(fixture.inspect(), None);
    // Tokens and TTLs decrease, so sorting by either would select the wrong holder.
    let fences: Vec<_> = (0..100_usize)
        .map(|n| {
            fixture.expect_granted(
                &shared(500 - n).ttl(LONG_TTL + 100_000 - 1_000 * n as i64).label(b"mine"),
            )
        })
        .collect();
    let holder = fixture.inspect().unwrap();
    assert_eq!((holder.token, holder.fence, holder.holders), (token(500), fences[0], 100));
    assert!((LONG_TTL + 100_000 - SLACK..=LONG_TTL + 100_000).contains(&holder.expires_in));
    fixture.release(&shared(500));
    assert_eq!(fixture.inspect().unwrap().fence, fences[1]);
}
