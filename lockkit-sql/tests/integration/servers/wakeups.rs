//! Release notifications, the polling fallback, and the number of statements per handoff.

use std::time::{Duration, Instant};

use conformance_tests::eventually;
use conformance_tests::is_on_time;
use conformance_tests::servers::Postgres;
use lockkit_core::{DistributedLock, LockExt};

use crate::common::server::*;

/// Polls every 8 s, so a prompt grant must come from a notification.
const SLOW_POLLING: &str = "ttl=9s&poll_min=8s&poll_max=8s";

/// Waits until a waiter has marked the row, which makes the next release send a notification.
async fn wait_for_subscription(db: &Postgres) {
    let watched = || db.sql("SELECT count(*) FROM lockkit_claims WHERE waited > 0").unwrap();
    eventually(Duration::from_secs(15), "the waiter subscribes", || watched() == ["1"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_wakes_the_waiter_even_after_the_listener_reconnects() {
    let db = Db::Postgres(Postgres::start().unwrap());
    let Db::Postgres(server) = &db else { unreachable!() };
    // Neither a poll nor an expiry can end the wait within its timeout.
    let [a, b] = [(); 2].map(|()| db.client("ttl=90s&poll_min=60s&poll_max=60s"));
    for kill_listener in [false, true] {
        let held = grant(&a, KEY).await;
        let waiting = tokio::spawn(b.acquire(generous_request(KEY)));
        wait_for_subscription(server).await;
        if kill_listener {
            server.sql("UPDATE lockkit_claims SET waited = 0").unwrap();
            db.kill_all_connections();
            wait_for_subscription(server).await;
        }
        let start = Instant::now();
        held.release().await.unwrap();
        waiting.await.unwrap().unwrap().release().await.unwrap();
        assert!(is_on_time(start.elapsed(), SHORT_TIMEOUT * 3), "{:?}", start.elapsed());
        server.sql("UPDATE lockkit_claims SET waited = 0").unwrap();
    }
}

/// Deleting the row frees the key without a notification.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn polling_detects_a_release_without_a_notification() {
    for db in Db::start_both() {
        let lock = db.client("poll_max=300ms");
        let _held = grant(&lock, KEY).await;
        let other = db.client("poll_max=300ms");
        let waiting = tokio::spawn(other.acquire(generous_request(KEY)));
        eventually(SHORT_TIMEOUT * 5, "the waiter is queued", || other.core().waiting() == 1).await;
        db.sql("DELETE FROM lockkit_claims");
        let start = Instant::now();
        waiting.await.unwrap().unwrap().release().await.unwrap();
        assert!(is_on_time(start.elapsed(), SHORT_TIMEOUT * 3), "{:?}", start.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handoff_cost_does_not_grow_with_the_number_of_waiters() {
    let db = Db::Postgres(Postgres::builder().count_statements().start().unwrap());
    let Db::Postgres(server) = &db else { unreachable!() };
    let statements = || server.statements("%lockkit_claims%").unwrap();
    let mut costs = Vec::new();
    for waiters in [8, 64] {
        let lock = db.client(SLOW_POLLING);
        let held = grant(&lock, KEY).await;
        let mut waiting = tokio::task::JoinSet::new();
        for _ in 0..waiters {
            let request = generous_request(KEY).timeout(Duration::from_secs(60));
            let acquire = lock.acquire(request);
            waiting.spawn(async move { acquire.await.unwrap().release().await.unwrap() });
            // Tasks that find no queue send their own first attempts, which would be counted below.
            eventually(SHORT_TIMEOUT * 9, "a waiter is queued", || lock.core().waiting() > 0).await;
        }
        eventually(SHORT_TIMEOUT * 9, "all waiters are queued", || {
            lock.core().waiting() == waiters
        })
        .await;
        let before = statements();
        held.release().await.unwrap();
        waiting.join_all().await;
        costs.push((statements() - before) as f64 / waiters as f64);
    }
    assert!(costs[1] < costs[0] * 1.5 + 1.0 && costs[1] < 8.0, "{costs:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_listener_ends_with_its_client() {
    let server = Postgres::start().unwrap();
    let a = client(&server.url());
    let b = client(&server.url());
    let held = grant(&a, KEY).await;
    let waiting = tokio::spawn(b.acquire(generous_request(KEY)));
    wait_for_subscription(&server).await;
    let query = "SELECT count(*) FROM pg_stat_activity WHERE query ~ '^(UN)?LISTEN'";
    assert_eq!(server.sql(query).unwrap(), ["1"]);
    held.release().await.unwrap();
    waiting.await.unwrap().unwrap().release().await.unwrap();
    assert!(b.close(SHORT_TIMEOUT * 5).await);
    drop(b);
    let disconnected = || server.sql(query).unwrap() == ["0"];
    // The limit is strict because a leaked listener also ends once it is idle, within 5 s.
    let disconnects = eventually(SHORT_TIMEOUT * 2, "the listener disconnects", disconnected);
    tokio::time::timeout(SHORT_TIMEOUT * 2, disconnects).await.expect("the listener disconnects");
}
