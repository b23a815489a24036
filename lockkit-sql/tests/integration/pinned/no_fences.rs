//! `advisory` with `fences=false`, whose locks need no table.

use conformance_tests::servers::until;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Error, Fencing, LockExt};
use lockkit_sql::SqlLock;

use super::helpers::{WAIT_TIMEOUT, connect};
use crate::common::server::{Db, KEY, generous_request, grant};

const NO_FENCES: &str = "strategy=advisory&fences=false";

fn wait_for_a_waiter(db: &Db) {
    let waiters = match db {
        Db::Postgres(_) => "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted",
        Db::MariaDb(_) => "SELECT 1 FROM information_schema.processlist WHERE state = 'User lock'",
    };
    until("a waiter", WAIT_TIMEOUT, || Ok(!db.sql(waiters).is_empty())).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_who_may_not_write_locks_waits_and_renews() {
    for db in Db::start_both() {
        let url = db.url().replace("postgres@", "app@").replace("root@", "app@");
        let url = url.replace("/test", "/locks");
        db.sql(match db {
            Db::Postgres(_) => "CREATE USER app; REVOKE CREATE ON SCHEMA public FROM PUBLIC",
            // Every user has all privileges on the database `test`.
            Db::MariaDb(_) => {
                "CREATE USER app; CREATE DATABASE locks; GRANT SELECT ON locks.* TO app"
            }
        });
        let denied = connect(&url, "strategy=advisory").ping().await.unwrap_err();
        assert!(matches!(denied, Error::Permission(_)), "{denied:?}");

        let lock = connect(&url, NO_FENCES);
        assert_eq!(lock.core().capabilities().fencing, Fencing::None);
        let server = lock.administer().servers().await.unwrap().remove(0);
        assert!(server.warnings().all(|each| each.topic != "privileges"), "{server:?}");
        let first = grant(&lock, KEY).await;
        let rival = connect(&url, NO_FENCES);
        assert!(rival.try_acquire(generous_request(KEY)).await.unwrap().is_none());
        let waiter = tokio::spawn(rival.acquire(generous_request(KEY)));
        wait_for_a_waiter(&db);
        first.release().await.unwrap();
        let second = waiter.await.unwrap().unwrap();
        second.extend().await.unwrap();
        assert_eq!((first.fence(), second.fence()), (None, None));
        second.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_with_and_without_tokens_exclude_each_other() {
    for db in Db::start_both() {
        let without = db.client(NO_FENCES);
        without.ping().await.unwrap();
        let held = grant(&without, KEY).await;
        let tables = "SELECT 1 FROM information_schema.tables WHERE table_name LIKE 'lockkit%'";
        assert!(db.sql(tables).is_empty());
        let server = without.administer().servers().await.unwrap().remove(0);
        assert!(!format!("{server:?}").contains("jobs will not work"), "{server:?}");

        let with = db.client("strategy=advisory");
        assert!(with.try_acquire(generous_request(KEY)).await.unwrap().is_none());
        held.release().await.unwrap();
        let _held = grant(&with, KEY).await;
        assert!(without.try_acquire(generous_request(KEY)).await.unwrap().is_none());
    }
}

/// No write fails there, and the sessions stay open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_demoted_primary_neither_grants_nor_renews() {
    for db in Db::start_both() {
        let [holder, idle, waiter] = [(); 3].map(|()| db.client(NO_FENCES));
        let held = grant(&holder, KEY).await;
        // Leaves a session open. A new one would be refused during its handshake.
        grant(&idle, "free").await.release().await.unwrap();
        let waiter = tokio::spawn(waiter.acquire(generous_request(KEY).timeout(WAIT_TIMEOUT / 5)));
        wait_for_a_waiter(&db);
        match &db {
            Db::Postgres(server) => server.reconfigure("default_transaction_read_only", "on"),
            Db::MariaDb(server) => server.sql("SET GLOBAL read_only = 1").map(drop),
        }
        .unwrap();
        let error = idle.try_acquire(generous_request("free")).await.unwrap_err();
        assert!(error.to_string().contains("read-only"), "{error}");
        assert!(matches!(held.extend().await, Err(Error::Lost(_))));
        // A grant during the request that was waiting at the demotion ends with its first renewal.
        if let Ok(guard) = waiter.await.unwrap() {
            assert!(matches!(guard.extend().await, Err(Error::Lost(_))));
        }
    }
}

#[test]
fn other_strategies_cannot_do_without_tokens() {
    for strategy in ["table", "version", "for-update"] {
        let open = |fences| {
            let url = format!("postgres://localhost?strategy={strategy}&fences={fences}");
            SqlLock::from_url(&ConnectUrl::parse(&url).unwrap())
        };
        assert!(open(true).is_ok());
        assert!(open(false).unwrap_err().to_string().contains("`strategy=advisory`"));
    }
}
