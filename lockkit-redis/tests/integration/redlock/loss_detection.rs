//! How quickly a holder detects that it has lost its quorum.

use conformance_tests::eventually;
use conformance_tests::servers::{Action, Data, Rule};
use lockkit_core::{Error, LossReason};

use super::*;
use crate::helpers::digest;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_acquire_fails_and_the_lease_expires_on_time() {
    // Other tests could delay the shared background runtime by more than the tolerance.
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let nodes = Nodes::start(5).unwrap();
    let client = redlock(&nodes, "");
    warm_up(&client).await;
    let ttl = LONG_TTL / 20;
    let guard = client.acquire(Request::new("k").ttl(ttl)).await.unwrap();
    for node in &nodes[..3] {
        node.process().kill().unwrap();
    }
    let limit = Duration::from_secs(1);
    let (failed, took) = timed(client.acquire(Request::new("other").timeout(limit))).await;
    let failed = failed.expect_err("two of five instances are not a majority");
    let text = match &failed {
        Error::NotAcquired(error) => error.last_error.as_ref().unwrap().to_string(),
        other => other.to_string(),
    };
    for node in &nodes[..3] {
        assert!(text.contains(&node.address().to_string()), "{text}");
    }
    assert!(is_on_time(took, limit + Duration::from_millis(50)), "{took:?}");
    let error = client.try_acquire("third").await.unwrap_err();
    assert!(matches!(error, Error::Unavailable(_)), "{error}");
    let deadline = guard.deadline();
    let lost = strictly_within(ttl + PROMPTLY, "the loss is reported", guard.lost()).await;
    assert!(!guard.is_held());
    if let Some(deadline) = deadline {
        let late = BootInstant::now().since(deadline);
        assert!(
            late < Duration::from_millis(50) + stall_time(late),
            "the loss was reported {late:?} after the deadline"
        );
    }
    assert!(matches!(lost.reason, LossReason::Expired { last_error: Some(_) }), "{lost}");
    eventually(TEST_TIMEOUT, "no keys on the running instances", || {
        count_with_key(&nodes[3..], "k") == 0
    })
    .await;
}

/// A claim that one instance never received depends on each of the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_loss_of_a_minimal_majority_is_reported_before_the_next_grant() {
    let proxied = Proxied::start(3);
    let nodes = &proxied.nodes;
    let client = proxied.client("");
    let rival = redlock(nodes, "");
    warm_up(&client).await;
    warm_up(&rival).await;
    // The third instance never receives the older claim.
    proxied.proxies[2].rule(Rule::requests(digest("ACQUIRE")).act(Action::Lose).times(1));
    // The restart and the rival's acquire must finish before the first renewal.
    let ttl = Duration::from_secs(24);
    let older = client.acquire(Request::new("k").ttl(ttl)).await.unwrap();
    assert_eq!(count_with_key(&nodes[2..], "k"), 0);
    nodes[1].process().restart(Data::Emptied).unwrap();
    let newer = rival.acquire(Request::new("k").ttl(ttl).timeout(ttl / 3)).await.unwrap();
    let lost = older.loss().expect("two clients hold the lock");
    assert!(matches!(lost.reason, LossReason::Gone), "{lost}");
    // Neither the older holder's cleanup nor its in-doubt request affects the successor.
    eventually(TEST_TIMEOUT, "the cleanup", || client.core().cleaning_up() == 0).await;
    assert!(newer.is_held() && votes(nodes.iter(), &newer) >= 2);
    newer.release().await.unwrap();
    wait_until_empty(nodes).await;
}
