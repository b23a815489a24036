//! Closing a client.

use std::time::Duration;

use lockkit_core::{Error, LockExt};

use crate::cases::case::case_group;
use crate::faulty::{Fault, Op};
use crate::fixture::check::{
    assert_excludes, assert_free, expect_error, must_acquire, must_try_acquire, release, timed,
};
use crate::fixture::context::{Test, WAIT_LIMIT, close};
use crate::fixture::timing::check_elapsed;

case_group! { "close";
    refuses_new_claims;
    waits_for_cleanup;
    keeps_held_claims;
    waiting_calls_continue;
    reports_unfinished_cleanup;
    ping_succeeds_on_an_open_client;
}

async fn refuses_new_claims(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    assert!(close(&client).await);
    expect_error(client.acquire(t.request(&key)).await, "acquire on a closed client");
    expect_error(client.try_acquire(t.request(&key)).await, "try_acquire on a closed client");
    let keys = [t.request(&key), t.request(&t.key("b"))];
    assert!(expect_error(client.all(keys.clone()).await, "`all` on a closed client").is_closed());
    assert!(expect_error(client.any(keys).await, "`any` on a closed client").is_closed());
    assert!(close(&client).await, "the second close() failed");
}

async fn waits_for_cleanup(t: Test) {
    let client = t.client().await;
    let other = t.client().await;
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
    let key = t.key("a");
    let client = t.client().await;
    let other = t.client().await;
    let guard = must_acquire(&*client, t.short_request(&key)).await;
    assert!(close(&client).await);
    tokio::time::sleep(t.short_ttl() * 3).await;
    assert!(guard.is_held(), "close() ended a claim: {:?}", guard.loss());
    assert_excludes([&guard], &*other, t.short_request(&key), "the guard is still held").await;
    release(&guard).await;
    assert_free(&*other, t.short_request(&key), "released after close()").await;
}

/// Each call starts at least one of its acquires after the client has been closed.
async fn waiting_calls_continue(t: Test) {
    let client = t.client().await;
    let other = t.client().await;
    let [first, second, left, right, entry] = ["a", "b", "c", "d", "e"].map(|name| t.key(name));
    let request = |key: &String| t.request(key).timeout(WAIT_LIMIT);
    let held = other.all([&first, &left, &right, &entry].map(request)).await;
    let held = held.expect("failed to acquire the free keys");

    let all = async { client.all([&first, &second].map(request)).await?.release().await };
    let any = async { client.any([&left, &right].map(request)).await?.release().await };
    // The second call gets its turn only when the first has filled the entry, and then misses too.
    let miss = || async { Ok::<Option<()>, Error>(None) };
    let fill = || client.single_flight(request(&entry), miss, |_| async { Ok(()) });
    let shut_down = async {
        close(&client).await;
        held.release().await
    };
    // Tokio polls these in order the first time, so the calls have begun before `close`.
    let (all, any, fill, second_fill, released) = tokio::join!(all, any, fill(), fill(), shut_down);
    released.expect("failed to release the keys");
    all.expect("close() ended a waiting `all`");
    any.expect("close() ended a waiting `any`");
    fill.and(second_fill).expect("close() ended a waiting `single_flight`");
}

async fn reports_unfinished_cleanup(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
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
