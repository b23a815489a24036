//! Claims that a client stores behind its own. The conformance suite has the cases for all backends.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::faulty::{Fault, Faulty, Op};
use conformance_tests::servers::Redis;
use futures_util::stream::{FuturesUnordered, StreamExt};
use lockkit_core::{
    Acquire, Attempt, Claim, Contender, Deadline, DistributedLock, Guard, Key, LockExt, Mode,
    Released, Renewal, Result, Stage, Token, Which,
};
use lockkit_redis::RedisLock;
use tokio::time::{sleep, timeout};

use crate::eviction::{evict, evicting};
use crate::helpers::keys;
use crate::helpers::single_server::*;

static CLIENT: LazyLock<Token> = LazyLock::new(Token::new);

const KEY: &str = "k";
const LATENCY: Duration = Duration::from_millis(20);

fn deadline() -> Deadline {
    Deadline::after(TEST_TIMEOUT)
}

fn contend(lock: &RedisLock) -> Box<dyn Contender> {
    lock.contend(Claim::new(Key::new(KEY).unwrap(), Mode::Exclusive, Duration::from_secs(60)))
}

async fn join(claim: &mut Box<dyn Contender>) -> Result<Attempt> {
    claim.join_chain(*CLIENT);
    claim.attempt(Stage::Wait, deadline()).await
}

/// Stores a holder and two followers.
async fn chain(lock: &RedisLock) -> [Box<dyn Contender>; 3] {
    let mut claims = [(); 3].map(|()| contend(lock));
    for (index, claim) in claims.iter_mut().enumerate() {
        let attempt = join(claim).await.unwrap();
        assert_eq!(matches!(attempt, Attempt::Granted { .. }), index == 0, "{attempt:?}");
    }
    claims
}

async fn release(claim: &mut Box<dyn Contender>) {
    assert_eq!(claim.release(deadline()).await.unwrap(), Released::Freed);
}

/// Passes the key along a chain, and calls `between` before each step.
async fn check_life_cycle(server: &Redis, between: impl AsyncFn()) {
    let lock = client(server, "");
    let rival = client(server, "");
    let mut last_fence = None;
    for (index, mut claim) in chain(&lock).await.into_iter().enumerate() {
        between().await;
        let holder = rival.inspect(KEY).await.unwrap().expect("the key is free");
        assert_eq!((holder.token, holder.holders), (Some(claim.claim().token), 1));
        assert_eq!(holder.waiting.unwrap_or(0), 2 - index);
        assert!(holder.fence > last_fence);
        last_fence = holder.fence;
        if index > 0 {
            assert_eq!(claim.follow().map(|(fence, _)| fence), holder.fence);
        }

        assert_busy(&rival, long_lived(KEY), "a claim of the chain holds the key").await;
        assert!(matches!(claim.renew(deadline()).await.unwrap(), Renewal::Extended(_)));
        between().await;
        release(&mut claim).await;
    }

    let next = must_try_acquire(&rival, long_lived(KEY), "the chain has ended").await;
    assert!(next.fence() > last_fence);
    next.release().await.unwrap();
    assert_eq!(keys(server), [""; 0]);
}

#[tokio::test]
async fn a_chain_has_one_holder_and_excludes_rivals_until_its_end() {
    check_life_cycle(&Redis::start().unwrap(), async || ()).await;
}

#[tokio::test]
async fn a_chain_survives_its_eviction() {
    let server = evicting().start().unwrap();
    check_life_cycle(&server, async || evict(&[&server]).await).await;
}

#[tokio::test]
async fn a_repeated_attempt_grants_a_follower_only_when_it_is_first() {
    let server = Redis::start().unwrap();
    let [mut holder, mut first, mut second] = chain(&client(&server, "")).await;
    release(&mut holder).await;
    let attempt = second.attempt(Stage::Wait, deadline()).await.unwrap();
    assert!(matches!(attempt, Attempt::Busy { .. }), "two holders: {attempt:?}");
    let attempt = first.attempt(Stage::Wait, deadline()).await.unwrap();
    assert!(matches!(attempt, Attempt::Granted { .. }), "{attempt:?}");
}

#[tokio::test]
async fn a_claim_joins_neither_a_string_nor_the_chain_of_another_client() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    let is_refused = async || {
        let mut claim = contend(&lock);
        claim.join_chain(Token::new());
        let attempt = claim.attempt(Stage::Wait, deadline()).await.unwrap();
        matches!(attempt, Attempt::Busy { .. }) && claim.follow().is_none()
    };
    let guard = must_acquire(&lock, long_lived(KEY)).await;
    assert!(is_refused().await, "a claim has joined a string");
    guard.release().await.unwrap();

    let _claims = chain(&client(&server, "")).await;
    assert!(is_refused().await, "a claim has joined another client");
}

#[tokio::test]
async fn a_withdrawn_follower_does_not_join_again_by_itself() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    let [_holder, mut first, _second] = chain(&lock).await;
    first.withdraw(deadline()).await.unwrap();
    assert!(matches!(first.attempt(Stage::Wait, deadline()).await.unwrap(), Attempt::Busy { .. }));
    assert_eq!(lock.inspect(KEY).await.unwrap().unwrap().waiting, Some(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_needs_the_same_replicas_as_a_grant() {
    let primary = Redis::start().unwrap();
    let replica = Redis::builder().replica_of(&primary).start().unwrap();
    replica.wait_until_replicating(&primary, TEST_TIMEOUT).unwrap();
    let lock = client(&primary, "wait_replicas=1&wait_timeout=1s");
    let [_holder, mut first, _second] = chain(&lock).await;
    assert!(first.follow().is_some());

    replica.process().stop().unwrap();
    let mut unconfirmed = contend(&lock);
    let result = join(&mut unconfirmed).await;
    let waiting = lock.inspect(KEY).await.unwrap().unwrap().waiting;
    assert!(result.is_err() && waiting == Some(2), "not rolled back: {result:?}");
    assert!(unconfirmed.follow().is_none());
    replica.process().resume().unwrap();
}

#[tokio::test]
async fn only_plain_claims_under_a_prefix_form_chains() {
    let server = Redis::start().unwrap();
    assert!(client(&server, "").core().capabilities().forms_chains);
    for params in ["names=raw", "prefix=", "layout=hash", "fair=true", "fences=false"] {
        assert!(!client(&server, params).core().capabilities().forms_chains, "{params}");
    }
}

/// Returns a guard that has followers, and all waiters of its client.
async fn guard_with_followers(server: &Redis) -> (Guard, FuturesUnordered<Acquire>) {
    let observer = client(server, "");
    let lock = Faulty::new(Arc::new(client(server, "")));
    // A chain forms only if holds are short compared with a round trip.
    lock.every(Op::Attempt(Stage::Wait), Fault::DelayAnswer(LATENCY));
    let mut waiters = FuturesUnordered::new();
    let search = async {
        loop {
            waiters
                .extend((waiters.len()..8).map(|_| lock.acquire(long_lived(KEY).wait_forever())));
            let guard = waiters.next().await.unwrap().unwrap();
            sleep(LATENCY).await;
            if observer.inspect(KEY).await.unwrap().unwrap().waiting > Some(1) {
                return guard;
            }
        }
    };
    let guard = within(TEST_TIMEOUT, "a chain forms", search).await;
    (guard, waiters)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_followers_of_a_slow_holder_are_withdrawn() {
    let server = Redis::start().unwrap();
    let observer = client(&server, "");
    let (guard, mut waiters) = guard_with_followers(&server).await;
    let is_alone = async || observer.inspect(KEY).await.unwrap().unwrap().waiting.is_none();
    eventually(TEST_TIMEOUT, "the followers are withdrawn", is_alone).await;

    guard.release().await.unwrap();
    while let Some(next) = within(TEST_TIMEOUT, "every waiter is served", waiters.next()).await {
        next.unwrap().release().await.unwrap();
    }
    assert_eq!(keys(&server), [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reported_forced_release_ends_the_chain() {
    let server = Redis::start().unwrap();
    let rival = client(&server, "");
    let (guard, mut waiters) = guard_with_followers(&server).await;
    let take_over = async {
        loop {
            rival.force_release(KEY, Which::Whoever).await.unwrap();
            if let Some(next) = rival.try_acquire(long_lived(KEY)).await.unwrap() {
                return next;
            }
        }
    };
    let next = within(TEST_TIMEOUT, "the rival gets the key", take_over).await;
    guard.extend().await.unwrap_err();
    drop(guard);

    let started = timeout(LATENCY * 20, waiters.next()).await;
    assert!(started.is_err(), "two holders: {started:?}");
    next.release().await.unwrap();
    let served = within(TEST_TIMEOUT, "a waiter is served", waiters.next()).await;
    served.unwrap().unwrap().release().await.unwrap();
}
