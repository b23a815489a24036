//! Release notifications on MySQL and MariaDB.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Framing, MariaDb, Proxy};
use lockkit_core::{Attempt, Contender, Deadline, DistributedLock, Mode, Stage, Wake};
use lockkit_sql::SqlLock;
use tokio::time::timeout;

use crate::common::server::*;
use crate::common::{OP_TIMEOUT, claim, permit, try_once};

const TTL: Duration = Duration::from_secs(600);
const LIMIT: Duration = Duration::from_secs(10);

/// Longer than one request of the long poll.
const QUIET: Duration = Duration::from_millis(400);

async fn acquire(lock: &SqlLock, key: &str, mode: Mode) -> Box<dyn Contender> {
    let mut contender = lock.contend(claim(key, mode, TTL));
    try_once(&mut contender).await.unwrap();
    contender
}

/// Makes one attempt on a busy key. Nothing polls, so only a notification ends the wait.
async fn wait(lock: &SqlLock, key: &str, mode: Mode) -> Wake {
    match lock
        .contend(claim(key, mode, TTL))
        .attempt(Stage::Wait, Deadline::after(OP_TIMEOUT))
        .await
        .unwrap()
    {
        Attempt::Busy { wake, .. } => wake,
        granted @ Attempt::Granted { .. } => panic!("{key} should be busy: {granted:?}"),
    }
}

async fn is_woken(wake: &mut Wake, limit: Duration) -> bool {
    timeout(limit, wake.woken()).await.is_ok()
}

fn long_polls(db: &Db) -> usize {
    db.sql("SELECT id FROM information_schema.processlist WHERE state = 'User sleep'").len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_wakes_only_the_waiters_of_its_key() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    for (strategy, held, wanted) in [
        ("table", Mode::Exclusive, Mode::Shared),
        ("table", Mode::Shared, Mode::Exclusive),
        ("table", permit(1), permit(1)),
        ("version", Mode::Exclusive, Mode::Exclusive),
    ] {
        let [a, b] = [(); 2].map(|()| db.client(&format!("strategy={strategy}")));
        let keys = ["first", "é'\\"].map(|key| format!("{held} {key}"));
        let mut holders = Vec::new();
        let mut waiters = Vec::new();
        for key in &keys {
            holders.push(acquire(&a, key, held).await);
            // A writer's first attempt changes the row with its intent marker.
            wait(&b, key, wanted).await;
            waiters.push(wait(&b, key, wanted).await);
        }
        holders[0].release(Deadline::after(OP_TIMEOUT)).await.unwrap();
        holders[1].renew(Deadline::after(OP_TIMEOUT)).await.unwrap();
        assert!(is_woken(&mut waiters[0], LIMIT).await, "{strategy}, {held}: not notified");
        assert!(!is_woken(&mut waiters[1], QUIET).await, "{strategy}, {held}: woken while held");
        holders[1].release(Deadline::after(OP_TIMEOUT)).await.unwrap();
        assert!(is_woken(&mut waiters[1], LIMIT).await, "{strategy}, {held}: not notified");
    }
}

/// If the server read the row only once per request, no request would end early.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_uncommitted_release_is_seen_but_wakes_nobody() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    let lock = db.client("");
    let _holder = acquire(&lock, KEY, Mode::Exclusive).await;
    let mut wake = wait(&lock, KEY, Mode::Exclusive).await;
    eventually(LIMIT, "the long poll starts", || long_polls(&db) == 1).await;
    let transaction = db.begin("UPDATE lockkit_claims SET ends = 0").await;
    eventually(LIMIT, "the long poll stops sleeping", || (0..3).all(|_| long_polls(&db) == 0))
        .await;
    assert!(!is_woken(&mut wake, QUIET).await, "woken before the commit");
    drop(transaction);
    db.sql("DELETE FROM lockkit_claims");
    assert!(is_woken(&mut wake, LIMIT).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_long_poll_reconnects_and_ends_with_the_last_waiter() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    let lock = db.client("");
    let _holders =
        (acquire(&lock, "a", Mode::Exclusive).await, acquire(&lock, "b", permit(1)).await);
    let mut a = wait(&lock, "a", Mode::Exclusive).await;
    let b = wait(&lock, "b", permit(1)).await;
    eventually(LIMIT, "the long poll starts", || long_polls(&db) == 1).await;
    db.kill_all_connections();
    db.sql("UPDATE lockkit_claims SET ends = 0 WHERE name = 'a'");
    assert!(is_woken(&mut a, LIMIT).await, "a release during the reconnect was missed");
    eventually(LIMIT, "the long poll resumes", || long_polls(&db) == 1).await;
    drop(b);
    eventually(LIMIT, "the long poll stops", || (0..3).all(|_| long_polls(&db) == 0)).await;
}

/// The row never has the expected state on the old server, so every request returns at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_long_poll_leaves_a_server_that_the_waiters_have_left() {
    let old = MariaDb::start().unwrap();
    let new = MariaDb::start().unwrap();
    let proxy = Proxy::start_framed(old.address(), Framing::Raw).unwrap();
    let lock = client(&format!("mysql://root@{}/test?{NO_GRACE_PERIOD}", proxy.address()));
    let _old_holder = acquire(&client(&old.url()), "old", Mode::Exclusive).await;
    let _new_holder = acquire(&client(&new.url()), KEY, Mode::Exclusive).await;
    let _old_waiter = wait(&lock, "old", Mode::Exclusive).await;
    let sleeping = "SELECT id FROM information_schema.processlist WHERE state = 'User sleep'";
    let id = std::sync::OnceLock::new();
    let found = || old.sql(sleeping).unwrap().pop().is_some_and(|found| id.set(found).is_ok());
    eventually(LIMIT, "the long poll starts", found).await;
    proxy.set_server(new.address());
    old.kill_connections(&format!("id <> {}", id.get().unwrap())).unwrap();
    // The driver may not have noticed yet that its idle connection is closed.
    let _ = lock.ping().await;

    let mut wake = wait(&lock, KEY, Mode::Exclusive).await;
    let mut notifications = 0;
    while is_woken(&mut wake, QUIET * 2).await {
        notifications += 1;
        assert!(notifications < 10, "the old server keeps waking the waiter");
        wake = wait(&lock, KEY, Mode::Exclusive).await;
    }
}

/// MariaDB has no such limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: mysql"]
async fn waiters_occupy_no_slot_of_innodb_thread_concurrency() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    let lock = db.client("");
    let mut holder = acquire(&lock, KEY, Mode::Exclusive).await;
    let mut wake = wait(&lock, KEY, Mode::Exclusive).await;
    eventually(LIMIT, "the long poll starts", || long_polls(&db) == 1).await;
    db.sql("SET GLOBAL innodb_thread_concurrency = 1");
    eventually(LIMIT, "the long poll stops sleeping", || (0..5).all(|_| long_polls(&db) == 0))
        .await;
    assert!(!is_woken(&mut wake, QUIET).await, "woken while held");
    holder.release(Deadline::after(OP_TIMEOUT)).await.unwrap();
    assert!(is_woken(&mut wake, LIMIT).await, "not notified");
}
