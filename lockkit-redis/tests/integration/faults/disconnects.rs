//! Connections that close between a request and its response.

use conformance_tests::eventually;
use conformance_tests::servers::{Action, Disconnect, Redis, Rule};
use tokio::task::JoinSet;

use super::*;

const ROUNDS: u32 = 100;
const KEY: &str = "order:lock:1001";

/// Cycles through resets and orderly closes, both after and before the server executes the request.
fn disconnects() -> impl Iterator<Item = Action> {
    let reset = Disconnect::Reset;
    let finish = Disconnect::Finish;
    let at_response = [Action::CutAtAnswer(reset), Action::CutAtAnswer(finish)];
    at_response.into_iter().chain([Action::Cut(reset), Action::Cut(finish)]).cycle()
}

/// GEN-13.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_acquire_recognizes_its_own_claim() {
    let proxied = Proxied::start();
    let lock = proxied.client(FAST_POLLS);
    warm_up(&lock).await;
    let mut last = None;
    for fault in disconnects().take(ROUNDS as usize) {
        proxied.proxy.clear_rules();
        let hit = proxied.proxy.rule(Rule::requests("PX").act(fault).times(1));
        let (guard, took) = timed(must_acquire(&lock, long_lived(KEY))).await;
        assert_eq!(hit.count(), 1, "{fault:?}");
        assert!(
            is_on_time(took, 5 * PROMPTLY),
            "{fault:?}: took {took:?}, probably blocked by its own claim"
        );
        assert!(stores_claim(&proxied.server, &guard), "{fault:?}");
        assert!(guard.fence() > last, "{fault:?}");
        last = guard.fence();
        guard.release().await.unwrap();
        assert!(is_free(&proxied.server, KEY), "{fault:?}");
    }
    wait_until_idle(&lock).await;
    wait_until_empty(&proxied.server).await;
}

#[tokio::test]
async fn an_interrupted_try_acquire_is_repeated_and_recognizes_its_own_claim() {
    let proxied = Proxied::start();
    let lock = proxied.client("");
    warm_up(&lock).await;
    for (round, fault) in disconnects().take(20).enumerate() {
        proxied.proxy.clear_rules();
        let hit = proxied.proxy.rule(Rule::requests("NX\r\n").act(fault).times(1));
        let guard = must_try_acquire(&lock, long_lived(&format!("key{round}")), "retried").await;
        assert!(hit.count() == 1 && stores_claim(&proxied.server, &guard), "{fault:?}");
        guard.release().await.unwrap();
    }
    wait_until_idle(&lock).await;
    wait_until_empty(&proxied.server).await;
}

/// With one attempt, `try_acquire` reports the unknown outcome, and cleanup releases the claim.
#[tokio::test]
async fn an_interrupted_try_acquire_fails_and_leaves_no_claim() {
    let proxied = Proxied::start();
    let lock = proxied.client("");
    warm_up(&lock).await;
    for fault in disconnects().take(20) {
        proxied.proxy.clear_rules();
        proxied.proxy.rule(Rule::requests("PX").act(fault).times(1));
        match lock.try_acquire(long_lived(KEY).attempts(std::num::NonZeroU32::MIN)).await {
            Err(error) => assert!(is_unavailable(&error), "{fault:?}: {error}"),
            Ok(result) => panic!("{fault:?}: returned {result:?} without a response"),
        }
        eventually(PROMPTLY, "the claim is cleaned up", || is_free(&proxied.server, KEY)).await;
    }
    wait_until_idle(&lock).await;
    wait_until_empty(&proxied.server).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_renewal_keeps_the_lock() {
    const CLIENTS: u32 = 20;
    let server = Redis::start().unwrap();
    let mut clients = JoinSet::new();
    for n in 0..CLIENTS {
        let proxy = Proxy::start(server.address()).unwrap();
        clients.spawn(async move {
            let lock = client_via(&proxy, "");
            let mut events = lock.core().events();
            let request = with_op_timeout(&format!("key{n}"), 2_000).ttl(ms(1_500));
            let guard = must_acquire(&lock, request).await;
            for fault in disconnects().skip(n as usize).take((ROUNDS / CLIENTS) as usize) {
                let hit = proxy.rule(Rule::requests(digest("RENEW")).act(fault).times(1));
                eventually(TEST_TIMEOUT, "an interrupted renewal", || hit.count() == 1).await;
                drain_events(&mut events, |_| true);
                wait_for_event(&mut events, "the next renewal", renewed).await;
                assert!(guard.is_held(), "{fault:?}: {:?}", guard.loss());
            }
            guard.release().await.unwrap();
            wait_until_idle(&lock).await;
        });
    }
    while let Some(done) = clients.join_next().await {
        done.unwrap();
    }
    wait_until_empty(&server).await;
}

/// RED-13.
#[tokio::test]
async fn an_interrupted_release_fails_and_can_be_retried() {
    let expect_unknown_outcome = |first, fault| {
        let error = Result::expect_err(first, "the outcome of the release is unknown");
        assert!(is_unavailable(&error), "{fault:?}: {error}");
    };
    check_interrupted_releases(expect_unknown_outcome).await;
}

/// On a multi-threaded runtime, the connection can close before the caller first polls for the
/// response, and the request is then resent. If the first request released the claim, the second
/// must not report it as lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_resent_release_does_not_report_a_loss() {
    let expect_no_loss = |first, fault| match first {
        Ok(()) => {
            assert!(matches!(fault, Action::Cut(_)), "{fault:?}: succeeded without a response");
        }
        Err(error) => assert!(is_unavailable(&error), "{fault:?}: {error}"),
    };
    check_interrupted_releases(expect_no_loss).await;
}

async fn check_interrupted_releases(check: impl Fn(Result<(), Error>, Action)) {
    let proxied = Proxied::start();
    let lock = proxied.client(FAST_POLLS);
    warm_up(&lock).await;
    let mut checked = 0;
    for fault in disconnects().take(ROUNDS as usize) {
        proxied.proxy.clear_rules();
        let guard = must_acquire(&lock, long_lived(KEY)).await;
        let hit = proxied.proxy.rule(Rule::requests(digest("RELEASE_PLAIN")).act(fault).times(1));
        let (first, took) = timed(guard.release()).await;
        assert_eq!(hit.count(), 1, "{fault:?}");
        // After 50 ms, the background runtime retries the release, and that retry may succeed.
        if took < ms(50) {
            check(first, fault);
            checked += 1;
        }
        assert!(!guard.is_held());
        guard.release().await.unwrap_or_else(|e| panic!("{fault:?}: the second call: {e}"));
        assert!(is_free(&proxied.server, KEY), "{fault:?}: the claim was not released");
    }
    assert!(checked >= ROUNDS / 2, "only {checked} releases returned within 50 ms");
    wait_until_idle(&lock).await;
    wait_until_empty(&proxied.server).await;
}
