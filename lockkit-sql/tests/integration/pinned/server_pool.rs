//! `for-update` behind a pooler that has fewer server connections than clients.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use conformance_tests::servers::{PgBouncer, Postgres, until};
use futures_util::future::join_all;
use lockkit_core::LockExt;
use lockkit_sql::SqlLock;
use sqlx::{Connection, PgConnection};

use super::helpers::{WAIT_TIMEOUT, connect};
use crate::common::server::{KEY, contended_request, grant};

fn pooler(server: &Postgres, size: usize) -> PgBouncer {
    PgBouncer::start(server, &format!("default_pool_size = {size}")).unwrap()
}

fn client(url: &str) -> SqlLock {
    connect(url, "strategy=for-update")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_do_not_occupy_the_pool_and_all_get_the_key() {
    let server = Postgres::start().unwrap();
    let pooler = pooler(&server, 3);
    let clients = [(); 9].map(|()| client(&pooler.url()));
    let guard = grant(&clients[0], KEY).await;
    let last_token = AtomicU64::new(guard.fence().unwrap());

    let contend = async |client: &SqlLock| {
        for _ in 0..3 {
            let guard = client.acquire(contended_request(KEY)).await.unwrap();
            let token = guard.fence().unwrap();
            assert!(last_token.swap(token, Ordering::SeqCst) < token, "a token decreased");
            guard.release().await.unwrap();
        }
    };
    let hold = async {
        for _ in 0..5 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let blocked = "SELECT count(*) FROM pg_stat_activity \
                           WHERE wait_event_type = 'Lock' AND query LIKE '%FOR UPDATE%'";
            assert_eq!(server.sql(blocked).unwrap(), ["0"], "waiters occupy server connections");
        }
        guard.release().await.unwrap();
    };
    tokio::join!(hold, join_all(clients[1..].iter().map(contend)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_of_different_keys_can_use_the_whole_pool() {
    let server = Postgres::start().unwrap();
    let pooler = pooler(&server, 2);
    let clients = [(); 6].map(|()| client(&pooler.url()));
    let first = grant(&clients[0], "first").await;
    let second = clients[1].try_acquire(contended_request("second").shared()).await;
    second.expect("a grant needs a second connection").unwrap().release().await.unwrap();
    first.release().await.unwrap();

    join_all(clients.iter().enumerate().map(async |(n, client)| {
        for _ in 0..5 {
            let guard = client.try_acquire(contended_request(&format!("key:{n}"))).await;
            guard.unwrap().expect("the key is free").release().await.unwrap();
        }
    }))
    .await;
}

/// Overrides `txid_current`, which a lock query calls before it locks the row. The second
/// transaction that calls it waits for the advisory lock 1.
const PAUSE_LOCK_QUERY: &str = "CREATE SCHEMA pause; CREATE SEQUENCE pause.calls START 100; \
    CREATE FUNCTION pause.txid_current() RETURNS bigint LANGUAGE plpgsql AS $$ \
    BEGIN \
      IF txid_current_if_assigned() IS NULL THEN \
        IF nextval('pause.calls') = 2 THEN PERFORM pg_advisory_xact_lock(1); END IF; \
      END IF; \
      RETURN pg_catalog.txid_current(); \
    END $$; \
    ALTER ROLE postgres SET search_path = pause, pg_catalog, public";

/// Committing the fencing token unlocks the row until the second lock query.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_is_discarded_if_another_client_held_the_key_after_its_commit() {
    let server = Postgres::start().unwrap();
    server.sql(PAUSE_LOCK_QUERY).unwrap();
    let pooler = pooler(&server, 5);
    let pooled = client(&pooler.url());
    let rival = client(&server.url());
    grant(&rival, KEY).await.release().await.unwrap();
    let mut pause = PgConnection::connect(&server.url()).await.unwrap();
    let arm = "SELECT pg_advisory_lock(1), setval('pause.calls', 1, false)";
    sqlx::query(arm).execute(&mut pause).await.unwrap();

    let acquiring = tokio::spawn(pooled.acquire(contended_request(KEY)));
    until("the second lock query", WAIT_TIMEOUT, || {
        Ok(!server.sql("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'advisory'")?.is_empty())
    })
    .unwrap();
    let earlier = grant(&rival, KEY).await;
    earlier.release().await.unwrap();
    pause.close().await.unwrap();

    let later = acquiring.await.unwrap().unwrap();
    assert!(later.fence() > earlier.fence(), "a stale token was granted");
    assert!(rival.try_acquire(contended_request(KEY)).await.unwrap().is_none(), "two holders");
    later.release().await.unwrap();
}
