//! A MySQL write counts only if the server is still the same primary after the commit.
//!
//! The part `mysql` of the full tier also runs these tests on MySQL.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::MariaDb;
use futures_util::future::join_all;
use lockkit_core::support::Mutex;
use lockkit_core::testing::batch_every_request;
use lockkit_core::{Attempt, Deadline, DistributedLock, LockExt, Mode, Stage};
use lockkit_sql::SqlLock;
use sqlx::{Connection as _, Executor as _, MySqlConnection, Row as _};

use super::confirmation::{assert_unconfirmed, writes};
use crate::common::claim;
use crate::common::server::*;

const TTL: Duration = Duration::from_secs(600);
const TIMEOUT: Duration = Duration::from_secs(20);

/// A single demotion often finds no write in the critical window.
const DEMOTIONS: usize = 25;
const TASKS: usize = 16;

/// Demotes the server while `lock` acquires new keys. Returns the granted keys that a replica would
/// lack, if it had everything up to the end of the demotion.
async fn granted_after_a_demotion(lock: &SqlLock, admin: &mut MySqlConnection) -> Vec<String> {
    let granted = Mutex::new(Vec::new());
    let is_demoted = AtomicBool::new(false);
    let acquire = async || {
        while !is_demoted.load(Ordering::Relaxed) {
            let key = fastrand::u64(..).to_string();
            let mut contender = lock.contend(claim(&key, Mode::Exclusive, TTL));
            match contender.attempt(Stage::First, Deadline::after(SHORT_TIMEOUT)).await {
                Ok(Attempt::Granted { .. }) => granted.lock().push(key),
                _ => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let demote = async {
        eventually(TIMEOUT, "grants resume", || granted.lock().len() >= TASKS * 4).await;
        let copy =
            admin.fetch_all("SET GLOBAL read_only = 1; SELECT name FROM lockkit_claims").await;
        is_demoted.store(true, Ordering::Relaxed);
        copy.unwrap().iter().map(|row| row.get(0)).collect::<HashSet<Vec<u8>>>()
    };
    let (_, copy) = tokio::join!(join_all((0..TASKS).map(|_| acquire())), demote);
    admin.execute("SET GLOBAL read_only = 0; DELETE FROM lockkit_claims").await.unwrap();

    let mut missing = granted.lock().clone();
    missing.retain(|key| !copy.contains(key.as_bytes()));
    missing
}

/// `read_only` does not stop the writes of `root`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_granted_once_a_demotion_has_returned() {
    let server = MariaDb::builder().binary_log().start().unwrap();
    let mut admin = MySqlConnection::connect(&server.url()).await.unwrap();
    for round in 0..DEMOTIONS * 2 {
        let lock = client(&server.url());
        if round % 2 == 0 {
            batch_every_request(lock.core());
        }
        let missing = granted_after_a_demotion(&lock, &mut admin).await;
        assert!(missing.is_empty(), "granted after demotion {round}: {missing:?}");
        lock.close(Duration::ZERO).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_without_a_fencing_token_gets_no_lock_after_a_demotion() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    // With this TTL, the wait is too short to need another request that restarts the lease.
    let lock = db.client("strategy=advisory&fences=false&ttl=10m");
    grant(&lock, "the first grant is always checked").await.release().await.unwrap();
    let holder = grant(&db.client("strategy=advisory&fences=false&ttl=10m"), KEY).await;

    let demote = async {
        let waiters = "SELECT id FROM information_schema.processlist WHERE state = 'User lock'";
        eventually(TIMEOUT, "the waiter is queued", || !db.sql(waiters).is_empty()).await;
        db.sql("SET GLOBAL read_only = 1");
        holder.release().await.unwrap();
    };
    let request = generous_request(KEY).timeout(SHORT_TIMEOUT * 3);
    let (result, ()) = tokio::join!(lock.acquire(request), demote);
    assert!(result.is_err(), "granted on the demoted server");
}

/// To the client, another `server_id` looks like a proxy that has moved its connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_write_is_confirmed_by_another_server_than_that_of_the_handshake() {
    let server = MariaDb::builder().set("max-connections", 500).start().unwrap();
    server.sql("CREATE USER app@'127.0.0.1'; GRANT ALL ON test.* TO app@'127.0.0.1'").unwrap();
    let mut writes = writes(&format!("mysql://app@{}/test", server.address()), &STRATEGIES).await;
    // These renewals write nothing. Their session proves that it still holds the lock.
    writes.retain(|(name, _)| !matches!(name.as_str(), "advisory renew" | "advisory batch"));

    // A retry on a new connection would rightly succeed.
    server.sql("ALTER USER app@'127.0.0.1' ACCOUNT LOCK; SET GLOBAL server_id = 1").unwrap();
    assert_unconfirmed(writes, std::future::pending()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_keeps_the_claim_that_another_server_has_stored() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    for (server_id, (strategy, _)) in (1..).zip(LEASE_STRATEGIES) {
        let lock = db.client(&format!("strategy={strategy}&ttl=2s"));
        let request = generous_request(KEY).ttl(TTL);
        warm_up(&lock, request.clone()).await;

        db.sql(&format!("SET GLOBAL server_id = {server_id}"));
        lock.acquire(request).await.expect(strategy).release().await.unwrap();
    }
}
