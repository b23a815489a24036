//! Connection and server failures while a lock is held or awaited.

use std::time::Duration;

use conformance_tests::servers::{Data, Postgres, Toward};
use lockkit_core::{Deadline, DistributedLock, Error, LockExt, Mode, Stage};
use sqlx::{Connection, PgConnection};

use super::helpers::{PINNED_STRATEGIES, TTL, WAIT_TIMEOUT, connect, request};
use crate::common::claim;
use crate::common::server::{Db, KEY, assert_lost_within, warm_up};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_connection_reports_a_loss_and_frees_the_key() {
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            let parameters = format!("strategy={strategy}");
            let holder = server.client(&parameters);
            let rival = server.client(&parameters);
            let guard = holder.acquire(request()).await.unwrap();
            assert!(server.kill_lock_connections() > 0);
            let next = rival.acquire(request()).await.unwrap();
            assert!(next.fence() > guard.fence(), "the fencing token did not increase");
            tokio::time::timeout(TTL, guard.lost()).await.expect("no loss reported within the TTL");
            assert!(matches!(guard.release().await, Err(Error::Lost(_))));
            assert!(next.is_held());
            next.release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_on_a_dead_connection_reports_a_loss() {
    for server in Db::start_both() {
        let client = server.client("strategy=for-update");
        let guard = client.acquire(request()).await.unwrap();
        server.kill_lock_connections();
        let released = guard.release().await;
        assert!(matches!(released, Err(Error::Lost(_))), "{released:?}");
        client.acquire(request()).await.unwrap().release().await.unwrap();
    }
}

/// The server has granted the lock, so the connection must not return to the pool as it is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attempt_cancelled_before_its_response_is_undone() {
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            let parameters = format!("strategy={strategy}");
            let (proxy, url) = server.start_proxy();
            let client = connect(&url, &parameters);
            let rival = server.client(&parameters);
            // Connects, and creates the key's rows.
            let long_ttl = WAIT_TIMEOUT * 6;
            warm_up(&client, request().ttl(long_ttl)).await;

            proxy.hold(Toward::Client);
            let mut contender = client.contend(claim(KEY, Mode::Exclusive, long_ttl));
            let attempt = contender.attempt(Stage::First, Deadline::after(WAIT_TIMEOUT));
            assert!(tokio::time::timeout(Duration::from_millis(200), attempt).await.is_err());
            proxy.pass(Toward::Client);
            contender.release(Deadline::after(WAIT_TIMEOUT)).await.unwrap();
            let next = rival.acquire(request().timeout(WAIT_TIMEOUT / 4)).await;
            next.expect("the cancelled attempt kept the lock").release().await.unwrap();
        }
    }
}

/// Idle timeouts and server restarts close pooled connections in normal operation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_idle_connection_is_replaced() {
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            let client = server.client(&format!("strategy={strategy}"));
            client.acquire(request()).await.unwrap().release().await.unwrap();
            assert!(server.kill_idle() > 0);
            let guard = client.try_acquire(request()).await.unwrap().expect(strategy);
            guard.release().await.unwrap();
        }
    }
}

/// `for-update` gets its fencing token on a second connection. If the lock is lost before that, the
/// token could exceed the next holder's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_lost_before_its_fencing_token_is_issued_is_not_granted() {
    let server = Db::Postgres(Postgres::start().unwrap());
    let client = server.client("strategy=for-update");
    let rival = server.client("strategy=for-update");
    for client in [&client, &rival] {
        client.acquire(request()).await.unwrap().release().await.unwrap();
    }
    let mut other = PgConnection::connect(&server.url()).await.unwrap();
    let mut blocker = other.begin().await.unwrap();
    let lock_counter_row = "SELECT 1 FROM lockkit_rows WHERE part = 0 FOR UPDATE";
    sqlx::query(lock_counter_row).execute(&mut *blocker).await.unwrap();
    // A grant that takes more than a twentieth of the TTL is checked again, which would also detect
    // the loss.
    let acquiring = tokio::spawn(client.acquire(request().ttl(TTL * 40)));
    server.kill_holder_during_token_update();
    blocker.rollback().await.unwrap();
    let guard = acquiring.await.unwrap().unwrap();
    assert!(rival.try_acquire(request()).await.unwrap().is_none(), "two holders");
    assert!(guard.is_held());
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_survives_a_killed_connection() {
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            let parameters = format!("strategy={strategy}");
            let holder = server.client(&parameters);
            let waiter = server.client(&parameters);
            let guard = holder.acquire(request().renew(false).ttl(TTL * 20)).await.unwrap();
            let waiting = tokio::spawn(waiter.acquire(request()));
            server.kill_waiter();
            assert!(guard.is_held());
            drop(guard);
            waiting.await.unwrap().unwrap().release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_survives_a_short_server_pause() {
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            let client = server.client(&format!("strategy={strategy}"));
            let guard = client.acquire(request().op_timeout(TTL / 6)).await.unwrap();
            server.process().stop().unwrap();
            // Long enough to cover a renewal and to exceed the request timeout.
            tokio::time::sleep(TTL / 2).await;
            server.process().resume().unwrap();
            tokio::time::sleep(TTL).await;
            assert!(guard.is_held(), "{strategy}: {:?}", guard.loss());
            guard.release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_server_pause_ends_the_lock_at_its_deadline() {
    for server in Db::start_both() {
        let client = server.client("strategy=for-update");
        let guard = client.acquire(request()).await.unwrap();
        server.process().stop().unwrap();
        assert_lost_within(&guard, TTL).await;
        server.process().resume().unwrap();
        client.acquire(request()).await.unwrap().release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_ends_locks_but_fencing_tokens_keep_increasing() {
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            let client = server.client(&format!("strategy={strategy}&grace_period=500ms"));
            let mut last = None;
            for _ in 0..3 {
                let guard = client.acquire(request()).await.unwrap();
                assert!(guard.fence() > last, "{strategy}: {:?} after {last:?}", guard.fence());
                last = guard.fence();
                server.process().restart(Data::Kept).unwrap();
                tokio::time::timeout(TTL, guard.lost())
                    .await
                    .expect("no loss reported within the TTL");
            }
            let guard = client.acquire(KEY).await.unwrap();
            assert!(guard.fence() > last);
            guard.release().await.unwrap();
        }
    }
}
