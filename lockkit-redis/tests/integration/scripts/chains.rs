//! The claims of one client that are stored behind each other.

use super::fixture::*;

fn member(n: usize) -> Attempt {
    Attempt { layout: "chain", ..exclusive(n).waiting().owner(b"client") }
}

/// Returns the fencing tokens of a follower and of its predecessor.
fn join(fixture: &Fixture, attempt: &Attempt) -> (i64, i64) {
    let reply = fixture.call(&attempt.argv(fixture));
    let numbers: Vec<_> = reply.members()[..3].iter().map(|part| part.number().unwrap()).collect();
    assert_eq!(numbers[0], 2, "{reply:?}");
    (numbers[1], numbers[2])
}

#[test]
fn a_follower_names_the_claim_directly_before_it() {
    let fixture = Fixture::start();
    let head = fixture.expect_granted(&member(1));
    let (second, before_second) = join(&fixture, &member(2));
    let (third, before_third) = join(&fixture, &member(3));
    assert_eq!((before_second, before_third), (head, second));
    assert!(head < second && second < third && third <= fixture.now_us());

    assert_eq!(fixture.release(&member(2)), 1);
    assert_eq!(join(&fixture, &member(3)), (third, head));
}

#[test]
fn a_follower_gets_no_token_that_is_ahead_of_the_clock() {
    let fixture = Fixture::start();
    fixture.expect_granted(&member(1));
    let ahead = format!("{}:{}:0:", fixture.now() + LONG_TTL, fixture.now_us() + LONG_TTL * 1000);
    fixture.key_command("HSET", BASE_KEY, &[&format!("t:{}", token(1)), &ahead]);
    fixture.expect_busy(&member(2));
}

#[test]
fn only_the_end_of_a_chain_is_published() {
    let fixture = Fixture::start();
    let mut subscriber = Subscriber::new(&fixture, CHANNEL);
    fixture.expect_granted(&member(1));
    join(&fixture, &member(2));
    assert_eq!(fixture.release(&member(1)), 1);
    assert_eq!(subscriber.drain(&fixture).len(), 0);
    assert_eq!(fixture.release(&member(2)), 1);
    assert_eq!(subscriber.drain(&fixture).len(), 1);
    fixture.assert_empty();
}
