//! Pinned connections with idle timeouts, very long TTLs, new keys and a blocked runtime.

use std::time::Duration;

use lockkit_core::LockExt;

use super::helpers::{PINNED_STRATEGIES, request};
use crate::common::server::{Db, KEY, contended_request};

/// An idle timeout of the role or server must not close a connection that holds a lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_survive_idle_session_timeouts() {
    for server in Db::start_both() {
        match &server {
            Db::Postgres(server) => server.sql(
                "ALTER ROLE postgres SET idle_in_transaction_session_timeout = '500ms'; \
                 ALTER ROLE postgres SET idle_session_timeout = '500ms'",
            ),
            Db::MariaDb(server) => server.sql(
                "SET GLOBAL wait_timeout = 1 /*M! , GLOBAL idle_transaction_timeout = 1, \
                 GLOBAL idle_readonly_transaction_timeout = 1, \
                 GLOBAL idle_write_transaction_timeout = 1 */",
            ),
        }
        .unwrap();
        for strategy in PINNED_STRATEGIES {
            let client = server.client(&format!("strategy={strategy}"));
            let guard = client.acquire(request().ttl(Duration::from_secs(30))).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1700)).await;
            guard.release().await.expect(strategy);
        }
    }
}

/// A month overflows PostgreSQL's timeout settings, which are 32-bit milliseconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_may_last_for_a_month() {
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            let client = server.client(&format!("strategy={strategy}"));
            let month = request().ttl(Duration::from_hours(30 * 24));
            client.acquire(month).await.expect(strategy).release().await.expect(strategy);
        }
    }
}

/// A new key has no row yet. Concurrent inserts of those rows must not make an acquire fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_keys_can_be_acquired_concurrently() {
    for server in Db::start_both() {
        let clients = [0; 2].map(|_| server.client("strategy=for-update&pool=32"));
        let tasks = (0..32).map(|n| {
            let request = contended_request(&format!("name:{}", n / 2));
            let acquire = clients[n % 2].acquire(request);
            tokio::spawn(async move { acquire.await.unwrap().release().await.unwrap() })
        });
        for task in tasks.collect::<Vec<_>>() {
            task.await.unwrap();
        }
    }
}

/// Releasing a dropped guard must not depend on the holder's runtime.
#[test]
fn a_guard_dropped_in_a_busy_runtime_is_released_at_once() {
    for server in Db::start_both() {
        let holder = server.client("strategy=for-update");
        let next = server.client("strategy=for-update");
        let busy = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let guard = busy.block_on(holder.acquire(request().ttl(Duration::from_secs(60)))).unwrap();
        let (ready_tx, ready_rx) = std::sync::mpsc::channel();
        let waiter = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                assert!(next.try_acquire(KEY).await.unwrap().is_none());
                let acquire = next.acquire(request());
                ready_tx.send(()).unwrap();
                acquire.await.unwrap().release().await.unwrap();
            });
        });
        ready_rx.recv().unwrap();
        busy.block_on(async {
            drop(guard);
            // Block the runtime's only thread until the waiter has acquired the lock.
            waiter.join().unwrap();
        });
    }
}
