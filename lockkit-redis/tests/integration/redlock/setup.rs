//! Configuration errors and warnings.

use conformance_tests::eventually;
use conformance_tests::servers::Sentinels;
use lockkit_core::Error;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_addresses_of_the_same_instance_are_rejected() {
    let nodes = Nodes::start(2).unwrap();
    let alias = format!("localhost:{}", nodes[0].port());
    let client = client_at(&format!("redlock://{},{alias}", nodes.hosts()));
    let error = client.ping().await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error}");
    let text = error.to_string();
    let address = nodes[0].address().to_string();
    assert!(text.contains("same server"), "{text}");
    assert!(text.contains(&address) || text.contains(&alias), "{text}");
    // `acquire` also detects the duplicate without a preceding `ping`.
    let client = client_at(&format!("redlock://{},{alias}", nodes.hosts()));
    nodes[1].process().kill().unwrap();
    let text = client.acquire(Request::new("k").timeout(PROMPTLY)).await.unwrap_err().to_string();
    assert!(text.contains("same server"), "{text}");
    eventually(PROMPTLY, "no keys", || count_with_key(&nodes[..1], "k") == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sentinel_is_rejected_as_an_instance() {
    let nodes = Nodes::start(2).unwrap();
    let sentinels = Sentinels::start().unwrap();
    let sentinel = sentinels.hosts().split(',').next().unwrap().to_owned();
    let client = client_at(&format!("redlock://{},{sentinel}", nodes.hosts()));
    let error = client.ping().await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error}");
    let text = error.to_string();
    assert!(text.contains(&sentinel) && text.contains("sentinel"), "{text}");
    // Two votes are a quorum. Once one is missing, the error also explains why the sentinel cannot
    // vote.
    client.acquire("k").await.unwrap().release().await.unwrap();
    nodes[0].process().kill().unwrap();
    let text = client.try_acquire("k").await.unwrap_err().to_string();
    assert!(text.contains(&sentinel) && text.contains("sentinel"), "{text}");
    assert!(text.contains(&nodes[0].address().to_string()), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreachable_minority_and_missing_persistence_cause_warnings() {
    let durable = Redis::builder().append_only();
    let nodes = Nodes::start_as(3, &durable).unwrap();
    let client = redlock(&nodes, "");
    client.ping().await.unwrap();
    assert!(client.core().warnings().is_empty(), "{:?}", client.core().warnings());
    nodes[2].process().kill().unwrap();
    client.ping().await.unwrap();
    let warnings = client.core().warnings();
    assert!(warnings[0].contains(&nodes[2].address().to_string()), "{warnings:?}");
    let non_durable = Nodes::start(3).unwrap();
    let client = redlock(&non_durable, "");
    client.ping().await.unwrap();
    assert!(client.core().warnings()[0].contains("appendonly"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permits_and_fencing_tokens_are_unsupported() {
    let nodes = Nodes::start(3).unwrap();
    let client = redlock(&nodes, "");
    let two = std::num::NonZeroU32::new(2).unwrap();
    let error = client.permit("k", two).await.unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)), "{error}");
    let key = lockkit_core::Key::new("k").unwrap();
    let by_fence = client.force_release(&key, lockkit_core::Which::Fence(1)).await;
    assert!(matches!(by_fence, Err(Error::Unsupported(_))), "{by_fence:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_permission_missing_on_one_instance_is_detected_on_connect() {
    let builder = Redis::builder().user("app on >word ~lockkit:* &lockkit:* +@all");
    let nodes = Nodes::start_as(3, &builder).unwrap();
    let client = client_at(&format!("redlock://app:word@{}", nodes.hosts()));
    client.ping().await.unwrap();
    nodes[1].command(&["ACL", "SETUSER", "app", "-publish"]).unwrap();
    let error = client.ping().await.unwrap_err();
    assert!(matches!(error, Error::Permission(_)), "{error}");
    assert!(error.to_string().contains(&nodes[1].address().to_string()), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instances_that_deny_info_cause_a_warning() {
    let builder = Redis::builder().user("app on >word ~lockkit:* &lockkit:* +@all -info");
    let nodes = Nodes::start_as(3, &builder).unwrap();
    let client = client_at(&format!("redlock://app:word@{}", nodes.hosts()));
    client.ping().await.unwrap();
    let warnings = client.core().warnings();
    assert!(warnings.iter().filter(|warning| warning.contains("votes twice")).count() == 3);
}
