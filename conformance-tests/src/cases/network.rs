//! Network partitions that drop all traffic without closing connections.

use std::time::Duration;

use lockkit_core::LockExt;

use crate::cases::case::case_group;
use crate::fixture::check::{
    acquire_within, assert_safe, expect_error, in_time, must_acquire, release, within,
};
use crate::fixture::context::{SLACK, Test, WAIT_LIMIT, close};
use crate::fixture::eventually::eventually;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "network";
    partitioned_holder_detects_loss_before_a_rival_acquires [Network] safety;
    partitioned_client_respects_its_timeout [Network];
    outage_is_not_reported_as_busy [Network];
}

async fn partitioned_holder_detects_loss_before_a_rival_acquires(t: Test) {
    let key = t.key("a");
    let other = t.client().await;
    let (client, network) = t.proxied_client().await;
    let guard = must_acquire(&*client, t.short_request(&key)).await;
    network.partition();
    let limit = t.short_ttl() + t.granularity() + SLACK;
    let rival = async {
        let next = other.acquire(t.short_request(&key)).await.expect("acquire failed");
        assert_safe!(!guard.is_held(), "two holders: the partitioned guard is still held");
        next
    };
    let (_, next) = tokio::join!(
        within(t.short_ttl() + SLACK, "the partitioned holder reports its loss", guard.lost()),
        within(limit, "the claim of a partitioned holder expires", rival),
    );
    network.heal();
    tokio::time::sleep(t.short_ttl()).await;
    assert_unless_starved!(
        next.is_held(),
        "the reconnected client ended its successor's claim: {:?}",
        next.loss()
    );
    release(&next).await;
    // Close while the proxies still exist. Without them, some clients keep trying to end their
    // session for a while.
    assert_unless_starved!(close(&client).await, "the reconnected client did not close");
}

async fn partitioned_client_respects_its_timeout(t: Test) {
    let key = t.key("a");
    let (client, network) = t.proxied_client().await;
    release(&must_acquire(&*client, t.request(&key)).await).await;
    network.partition();
    for wait in [30, 300].map(Duration::from_millis) {
        let (_, result) = in_time(wait, client.acquire(t.request(&key).timeout(wait))).await;
        let refusal = expect_error(result, "an acquire during a partition");
        // The client cannot know whether the key is busy.
        assert_eq!(refusal.reason(), "unavailable", "{refusal:?}");
    }
    network.heal();
    eventually(WAIT_LIMIT, "cleanup finishes", || client.core().cleaning_up() == 0).await;
    let guard = acquire_within(
        &*client,
        t.request(&key),
        WAIT_LIMIT,
        "the client acquires after the partition heals",
    )
    .await;
    release(&guard).await;
    assert!(close(&client).await, "the reconnected client did not close");
}

/// Requests keep arriving for a free key, so most of them wait behind another one of their client.
async fn outage_is_not_reported_as_busy(t: Test) {
    let key = t.key("a");
    let (client, network) = t.proxied_client().await;
    release(&must_acquire(&*client, t.request(&key)).await).await;
    network.partition();

    let mut calls = Vec::new();
    for _ in 0..20 {
        let request = t.request(&key).timeout(Duration::from_millis(400));
        calls.push(tokio::spawn(client.acquire(request)));
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    for call in calls {
        let refusal = expect_error(call.await.expect("task panicked"), "an acquire in an outage");
        assert_eq!(refusal.reason(), "unavailable", "{refusal:?}");
    }

    network.heal();
    eventually(WAIT_LIMIT, "cleanup finishes", || client.core().cleaning_up() == 0).await;
    let what = "the client acquires after the outage";
    release(&acquire_within(&*client, t.request(&key), WAIT_LIMIT, what).await).await;
    assert!(close(&client).await, "the reconnected client did not close");
}
