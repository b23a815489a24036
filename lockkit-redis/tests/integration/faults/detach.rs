//! Detaching and resuming a claim, with failed writes, replicas and clients whose options differ.

use conformance_tests::eventually;
use conformance_tests::servers::{Action, Disconnect, Rule};
use lockkit_core::Key;

use super::*;

const KEY: &str = "order:lock:1001";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_used_ticket_does_not_take_the_resumed_claim() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    let rival = client(&server, "");
    let ticket = must_acquire(&lock, long_lived(KEY)).await.detach().await.unwrap();
    let resumed = lock.resume(&ticket).await.unwrap();
    let again = rival.resume(&ticket).await;
    assert!(matches!(again, Err(Error::Lost(_))), "the ticket was accepted again: {again:?}");
    wait_until_idle(&rival).await;
    assert!(stores_claim(&server, &resumed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fencing_token_survives_although_its_deferred_write_failed() {
    let proxied = Proxied::start();
    let lock = proxied.client("");
    let worker = client(&proxied.server, "");
    let writes = proxied
        .proxy
        .rule(Rule::requests(digest("RECORD_FENCE")).act(Action::Cut(Disconnect::Reset)));
    let guard = must_acquire(&lock, long_lived(KEY)).await;
    eventually(TEST_TIMEOUT, "the deferred write", || writes.count() > 0).await;
    assert!(stored_value(&proxied.server, KEY).contains(":t:"));
    let resumed = worker.resume(&guard.detach().await.unwrap()).await.unwrap();
    assert_eq!(resumed.fence(), guard.fence());
    resumed.release().await.unwrap();
    assert!(must_try_acquire(&worker, long_lived(KEY), "released").await.fence() > guard.fence());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_other_options_can_resume_and_release() {
    let server = Redis::start().unwrap();
    let options = ["", "layout=hash", "fair=true", "fences=false"];
    for (from, to) in options.into_iter().flat_map(|from| options.map(|to| (from, to))) {
        let lock = client(&server, from);
        let worker = client(&server, to);
        let guard = must_acquire(&lock, long_lived(KEY)).await;
        let resumed = worker.resume(&guard.detach().await.unwrap()).await.unwrap();
        assert_eq!(resumed.fence().is_none(), to == "fences=false", "`{from}` to `{to}`");
        if let (Some(before), Some(after)) = (guard.fence(), resumed.fence()) {
            assert_eq!(before, after, "`{from}` to `{to}`");
        }
        let holder = lock.inspect(&Key::new(KEY).unwrap()).await.unwrap().unwrap();
        assert_eq!(holder.token, Some(resumed.token()), "`{from}` to `{to}`");
        resumed.release().await.unwrap();
        assert!(keys(&server).is_empty(), "`{from}` to `{to}`");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resume_needs_the_confirmation_of_replicas() {
    let primary = Redis::start().unwrap();
    let replica = Redis::builder().replica_of(&primary).start().unwrap();
    replica.wait_until_replicating(&primary, TEST_TIMEOUT).unwrap();
    let lock = client(&primary, "wait_replicas=1&wait_timeout=600ms&timeout=1s");
    let guard = must_acquire(&lock, long_lived(KEY)).await;
    let resumed = lock.resume(&guard.detach().await.unwrap()).await.unwrap();
    assert!(stores_claim(&replica, &resumed), "the claim was resumed before it was replicated");

    let ticket = resumed.detach().await.unwrap();
    replica.process().stop().unwrap();
    let error = within(TEST_TIMEOUT, "the resume fails", lock.resume(&ticket)).await.unwrap_err();
    assert!(is_unavailable(&error), "{error}");
    wait_until_empty(&primary).await;
}
