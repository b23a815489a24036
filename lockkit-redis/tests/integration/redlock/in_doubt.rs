//! Requests that take effect although the client receives no response in time.

use conformance_tests::eventually;
use conformance_tests::servers::{Action, Disconnect, Rule, Toward};

use super::*;
use crate::helpers::digest;

fn reset_stats(node: &Redis) {
    node.command(&["CONFIG", "RESETSTAT"]).unwrap();
}

/// Returns whether the instance ran `SET` since [`reset_stats`]. Polling the key could miss a claim
/// that is rolled back quickly.
fn executed_set(node: &Redis) -> bool {
    node.info("cmdstat_set").unwrap().is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn try_acquire_rolls_back_a_vote_whose_response_was_lost() {
    let proxied = Proxied::start(3);
    let nodes = &proxied.nodes;
    let proxies = &proxied.proxies;
    let client = proxied.client("");
    warm_up(&client).await;
    store_foreign_lock(&nodes[0], "k");
    store_foreign_lock(&nodes[1], "k");
    // Keep the quorum undecided until the client has seen the connection reset.
    proxies[0].delay(Toward::Client, Duration::from_millis(150));
    let lost = Action::CutAtAnswer(Disconnect::Reset);
    let attempts = proxies[2].rule(Rule::requests(digest("ACQUIRE")).act(lost).times(1));
    let busy = client.try_acquire(Request::new("k").ttl(LONG_TTL)).await.unwrap();
    assert!(busy.is_none());
    attempts.wait(1, TEST_TIMEOUT).unwrap();
    assert_eq!(attempts.count(), 1);
    eventually(PROMPTLY * 2, "the vote is rolled back", || count_with_key(&nodes[2..], "k") == 0)
        .await;
}

/// One instance is sent two requests for the same claim, and the first arrives after the release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_duplicate_request_that_arrives_after_the_release_is_rolled_back() {
    let proxied = Proxied::start(3);
    let nodes = &proxied.nodes;
    let proxies = &proxied.proxies;
    let client = proxied.client("poll_min=20ms&poll_max=100ms");
    warm_up(&client).await;
    store_foreign_lock(&nodes[1], "k");
    store_foreign_lock(&nodes[2], "k");
    let late = Action::Delay(Duration::from_millis(1500));
    proxies[0].rule(Rule::requests(digest("ACQUIRE")).act(late).times(1));
    let start = Instant::now();
    let request = Request::new("k").ttl(LONG_TTL).op_timeout(Duration::from_millis(400));
    let waiter = spawn_waiter(&client, request);
    // A quorum needs the first instance's vote, so the client retries there and gets a response.
    let attempts = proxies[0].rule(Rule::requests(digest("ACQUIRE")));
    eventually(TEST_TIMEOUT, "another request", || attempts.count() > 0).await;
    delete_lock(&nodes[2], "k");
    let guard = within(PROMPTLY, "the waiter acquires", waiter).await.unwrap();
    guard.release().await.unwrap();
    eventually(PROMPTLY, "the claim is released", || count_with_key(&nodes[..1], "k") == 0).await;
    assert!(start.elapsed() < Duration::from_millis(1400), "{:?}", start.elapsed());
    reset_stats(&nodes[0]);
    eventually(TEST_TIMEOUT, "the delayed request takes effect", || executed_set(&nodes[0])).await;
    eventually(LONG_TTL / 6, "the delayed vote is rolled back", || {
        count_with_key(&nodes[..1], "k") == 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_confirmed_after_the_deadline_does_not_count() {
    // Other tests could delay the shared background runtime by more than the tolerance.
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let proxied = Proxied::start(5);
    let client = proxied.client("");
    let rival = redlock(&proxied.nodes, "");
    warm_up(&client).await;
    let ttl = Duration::from_secs(1);
    let guard = client.acquire(Request::new("k").ttl(ttl).op_timeout(ttl)).await.unwrap();
    for proxy in &proxied.proxies[2..] {
        proxy.delay(Toward::Client, ttl);
    }
    let deadline = guard.deadline().unwrap();
    let lost = strictly_within(ttl + PROMPTLY, "the loss is reported", guard.lost()).await;
    let late = BootInstant::now().since(deadline);
    assert!(
        late < Duration::from_millis(50) + stall_time(late),
        "the loss was reported {late:?} after the deadline"
    );
    assert!(matches!(lost.reason, lockkit_core::LossReason::Expired { .. }), "{lost}");
    // The renewals did extend the claim on the instances, so cleanup has to release it.
    let next = rival.acquire(Request::new("k").ttl(LONG_TTL).timeout(TEST_TIMEOUT)).await.unwrap();
    assert!(!guard.is_held() && next.is_held());
    next.release().await.unwrap();
}

/// An instance that stores the claim after the release must not keep it for the full TTL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_request_with_min_hold_is_rolled_back() {
    let proxied = Proxied::start(3);
    let nodes = &proxied.nodes;
    let proxies = &proxied.proxies;
    let client = proxied.client("");
    warm_up(&client).await;
    let late = Action::Delay(Duration::from_millis(900));
    proxies[2].rule(Rule::requests(digest("ACQUIRE")).act(late).times(1));
    let limit = Duration::from_millis(300);
    let request = Request::new("k").ttl(LONG_TTL).op_timeout(limit).min_hold(limit * 2);
    let guard = client.acquire(request).await.unwrap();
    // Let the delayed request time out.
    tokio::time::sleep(limit).await;
    reset_stats(&nodes[2]);
    guard.release().await.unwrap();
    eventually(TEST_TIMEOUT, "the delayed request takes effect", || executed_set(&nodes[2])).await;
    eventually(LONG_TTL / 6, "the delayed vote is rolled back", || {
        count_with_key(nodes.iter(), "k") == 0
    })
    .await;
}
