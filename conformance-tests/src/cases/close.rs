//! Closing a client.

use std::time::Duration;

use lockkit_core::LockExt;
use lockkit_core::testing::{Fault, Op};

use crate::cases::case::case_group;
use crate::fixture::check::{
    assert_excludes, assert_free, expect_error, must_acquire, must_try_acquire, release, timed,
};
use crate::fixture::context::{Test, close};
use crate::fixture::timing::check_elapsed;

case_group! { "close";
    refuses_new_claims;
    waits_for_cleanup;
    keeps_held_claims;
    reports_unfinished_cleanup;
    ping_succeeds_on_an_open_client;
}

async fn refuses_new_claims(t: Test) {
    let (key, client) = (t.key("a"), t.client().await);
    assert!(close(&client).await);
    expect_error(client.acquire(t.request(&key)).await, "acquire on a closed client");
    expect_error(client.try_acquire(t.request(&key)).await, "try_acquire on a closed client");
    assert!(close(&client).await, "the second close() failed");
}

async fn waits_for_cleanup(t: Test) {
    let (client, other) = (t.client().await, t.client().await);
    let mut keys = Vec::new();
    for _ in 0..20 {
        let key = t.key("a");
        drop(must_acquire(&*client, t.request(&key).ttl(t.long_ttl())).await);
        keys.push(key);
    }
    assert!(close(&client).await, "20 dropped guards were not cleaned up");
    for key in keys {
        let guard =
            must_try_acquire(&*other, t.request(&key), "close() waited for the release").await;
        release(&guard).await;
    }
}

async fn keeps_held_claims(t: Test) {
    let (key, client, other) = (t.key("a"), t.client().await, t.client().await);
    let guard = must_acquire(&*client, t.short_request(&key)).await;
    assert!(close(&client).await);
    tokio::time::sleep(t.short_ttl() * 3).await;
    assert!(guard.is_held(), "close() ended a claim: {:?}", guard.loss());
    assert_excludes([&guard], &*other, t.short_request(&key), "the guard is still held").await;
    release(&guard).await;
    assert_free(&*other, t.short_request(&key), "released after close()").await;
}

async fn reports_unfinished_cleanup(t: Test) {
    let (key, client) = (t.key("a"), t.faulty().await);
    let guard = must_acquire(&*client, t.request(&key).ttl(t.long_ttl())).await;
    client.every(Op::Release, Fault::Refuse);
    drop(guard);
    let (took, clean) = timed(client.close(Duration::from_millis(200))).await;
    assert!(!clean, "close() reported success while a release was failing");
    check_elapsed(took, Duration::from_millis(500), "close(200 ms) returns");
}

async fn ping_succeeds_on_an_open_client(t: Test) {
    let client = t.client().await;
    client.ping().await.expect("ping failed");
}
