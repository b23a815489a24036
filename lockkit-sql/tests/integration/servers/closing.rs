//! A client ends its connections with the protocol's closing message, so the server counts none as aborted.

use std::time::Duration;

use conformance_tests::eventually;
use lockkit_core::{DistributedLock, LockExt};

use crate::common::server::{Db, KEY, STRATEGIES, generous_request, grant};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Long enough for a waiter to open its listener.
const WAIT: Duration = Duration::from_millis(400);

/// Waits until all other sessions have ended, and returns how many of all sessions were aborted.
async fn aborted_sessions(db: &Db) -> Vec<String> {
    let [open, aborted] = match db {
        Db::Postgres(_) => [
            "SELECT 1 FROM pg_stat_activity \
             WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()",
            "SELECT sum(sessions_abandoned) FROM pg_stat_database",
        ],
        Db::MariaDb(_) => [
            "SELECT 1 FROM information_schema.processlist WHERE db = 'test' AND id <> CONNECTION_ID()",
            "SELECT variable_value FROM information_schema.global_status \
             WHERE variable_name = 'ABORTED_CLIENTS'",
        ],
    };
    eventually(TIMEOUT, "the end of all sessions", || db.sql(open).is_empty()).await;
    db.sql(aborted)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_and_dropped_clients_abort_no_session() {
    for db in Db::start_both() {
        let before = aborted_sessions(&db).await;
        for strategy in STRATEGIES {
            let holder = db.client(&format!("strategy={strategy}"));
            let waiter = db.client(&format!("strategy={strategy}"));
            let guard = grant(&holder, KEY).await;
            waiter.ping().await.unwrap();
            waiter.acquire(generous_request(KEY).timeout(WAIT)).await.unwrap_err();
            assert!(waiter.close(TIMEOUT).await);
            guard.release().await.unwrap();
            drop(guard);
            drop(holder);
            assert_eq!(aborted_sessions(&db).await, before, "`{strategy}` on {}", db.url());
        }
    }
}
