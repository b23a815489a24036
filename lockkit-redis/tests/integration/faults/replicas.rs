//! Claims that replicas must acknowledge (`wait_replicas`).

use conformance_tests::eventually;
use conformance_tests::servers::{Action, Redis, Rule};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unacknowledged_claim_is_rolled_back_and_blocks_nothing() {
    const TIMEOUT: Duration = Duration::from_millis(600);
    let primary = Redis::start().unwrap();
    let replica = Redis::builder().replica_of(&primary).start().unwrap();
    replica.wait_until_replicating(&primary, TEST_TIMEOUT).unwrap();
    let lock = client(&primary, "wait_replicas=1&wait_timeout=600ms");
    let guard = must_acquire(&lock, long_lived("confirmed")).await;
    assert!(stores_claim(&replica, &guard), "the claim was granted before it was replicated");
    replica.process().stop().unwrap();
    // Send more requests than there are connections for `WAIT`, so that some have to queue.
    let mut tries = tokio::task::JoinSet::new();
    for n in 0..6 {
        tries.spawn(timed(lock.try_acquire(long_lived(&format!("key{n}")))));
    }
    while let Some(tried) = tries.join_next().await {
        let (result, took) = tried.unwrap();
        let error = result.expect_err("no replica acknowledges the claim");
        assert!(is_unavailable(&error), "{error}");
        assert!(error.to_string().contains("0 of the 1 replicas"), "{error}");
        // Two rounds of `WAIT`, each of which Redis ends up to 100 ms late. A single connection
        // would need six.
        assert!(is_on_time(took, 3 * TIMEOUT + SLACK), "failed after {took:?}");
    }
    let (waited, took) = timed(lock.acquire(long_lived("key0").timeout(ms(300)))).await;
    assert!(waited.unwrap_err().is_retryable() && is_on_time(took, ms(550)), "{took:?}");
    wait_until_idle(&lock).await;
    eventually(PROMPTLY, "the claim is cleaned up", || keys(&primary) == ["lockkit:confirmed"])
        .await;
    assert!(guard.is_held(), "{:?}", guard.loss());
    // A release does not wait for replicas.
    let (released, took) = timed(guard.release()).await;
    released.unwrap();
    assert!(is_on_time(took, ms(500)), "{took:?}");
    replica.process().resume().unwrap();
    let again = within(
        ms(2_000),
        "a grant after the replica resumes",
        must_acquire(&lock, long_lived("key0")),
    )
    .await;
    assert!(stores_claim(&replica, &again));
}

/// A rollback that timed out can still reach the server at any time. The waiter must keep trying,
/// and the rollback must not delete the claim that it is eventually granted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_rollback_does_not_delete_a_later_grant() {
    let primary = Redis::start().unwrap();
    let replica = Redis::builder().replica_of(&primary).start().unwrap();
    replica.wait_until_replicating(&primary, TEST_TIMEOUT).unwrap();
    let proxied = Proxied::new(primary);
    let lock = proxied.client("wait_replicas=1&wait_timeout=200ms");
    warm_up(&lock).await;
    must_acquire(&lock, long_lived("warm").shared()).await.release().await.unwrap();
    let ttl = ms(9_000);
    let delay = ms(2_500);
    let rollbacks = ["RELEASE", "RELEASE_PLAIN"].map(|script| {
        proxied.proxy.rule(Rule::requests(digest(script)).act(Action::Delay(delay)).times(1))
    });
    replica.process().stop().unwrap();
    let waiting = tokio::spawn(lock.acquire(long_lived(KEY).ttl(ttl).wait_forever()));
    eventually(TEST_TIMEOUT, "a rollback", || {
        rollbacks.iter().any(|rollback| rollback.count() > 0)
    })
    .await;
    let rollback_sent = Instant::now();
    replica.process().resume().unwrap();
    let guard = within(TEST_TIMEOUT, "the waiter acquires", waiting).await.unwrap().unwrap();
    tokio::time::sleep((delay + PROMPTLY).saturating_sub(rollback_sent.elapsed())).await;
    assert!(guard.is_held(), "{:?}", guard.loss());
    assert!(
        keys(&proxied.server).contains(&format!("lockkit:{KEY}")),
        "the held claim was deleted"
    );
    guard.release().await.unwrap();
    wait_until_idle(&lock).await;
    wait_until_empty(&proxied.server).await;
}

/// Without replicas, every new grant is about to be rolled back, so it is no evidence of a holder.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unconfirmed_grant_does_not_make_the_key_busy() {
    let primary = Redis::start().unwrap();
    let lock = client(&primary, "wait_replicas=1&wait_timeout=10ms&op_timeout=10s");
    let store_grant = |micros: u64| {
        let value = format!("{}:f:{micros}:", lockkit_core::Token::new());
        run_command(&primary, &["SET", &format!("lockkit:{KEY}"), &value]);
    };
    // A grant time in the future keeps the claim new.
    store_grant(1 << 52);
    let result = lock.try_acquire(long_lived(KEY)).await;
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
    store_grant(1);
    assert_busy(&lock, long_lived(KEY), "an old claim was confirmed").await;
}

const KEY: &str = "order:lock:1001";
