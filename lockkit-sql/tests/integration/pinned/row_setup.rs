//! With `for-update`, a row that is locked only because it is being created or swept does not make
//! its key busy.

use std::num::NonZeroU32;
use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::MariaDb;
use lockkit_core::{Error, Guard, LockExt, Mode, Result};
use lockkit_sql::SqlLock;
use sqlx::{Connection as _, MySqlConnection};

use super::helpers::{WAIT_TIMEOUT, connect};
use crate::common::server::{Db, KEY, contended_request, grant};

const STRATEGY: &str = "strategy=for-update";

const MODES: [Mode; 3] = [Mode::Exclusive, Mode::Shared, Mode::Permit { limit: NonZeroU32::MIN }];

/// How long a test keeps a row locked after starting an attempt.
const LOCK_TIME: Duration = Duration::from_millis(100);

fn permit(limit: u32) -> Mode {
    Mode::Permit { limit: NonZeroU32::new(limit).unwrap() }
}

fn attempt(client: &SqlLock, mode: Mode) -> impl Future<Output = Result<Option<Guard>>> + use<> {
    client.try_acquire(contended_request(KEY).mode(mode))
}

/// Returns a client that is connected and has created the table.
async fn warm_client(db: &Db) -> SqlLock {
    let client = db.client(STRATEGY);
    grant(&client, "setup").await.release().await.unwrap();
    client
}

fn insert_row(db: &Db, part: u32, fence: u32) -> String {
    let now = if matches!(db, Db::Postgres(_)) { "now()" } else { "UNIX_TIMESTAMP()" };
    format!("INSERT INTO lockkit_rows VALUES ('{KEY}', {part}, {fence}, {now})")
}

/// Checks that an attempt succeeds if a transaction that has run `text` ends during it.
async fn assert_granted_despite(db: &Db, client: &SqlLock, mode: Mode, text: &str) {
    let transaction = db.begin(text).await;
    let attempt = tokio::spawn(attempt(client, mode));
    tokio::time::sleep(LOCK_TIME).await;
    drop(transaction);
    let guard = attempt.await.unwrap().unwrap();
    let guard = guard.unwrap_or_else(|| panic!("{}: {mode:?} was busy during {text}", db.url()));
    guard.release().await.unwrap();
}

/// Starts MariaDB with a user `slow`, whose inserts of slot rows first evaluate `pause`.
async fn start_with_slow_user(pause: &str) -> (Db, SqlLock, SqlLock) {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    let client = warm_client(&db).await;
    // The trigger would discard the fencing token of a statement that inserts the token row.
    db.sql(&insert_row(&db, 0, 1));
    db.sql(&format!(
        "CREATE USER slow; GRANT ALL ON test.* TO slow; \
         CREATE TRIGGER pause BEFORE INSERT ON lockkit_rows FOR EACH ROW \
         SET @paused = IF(USER() LIKE 'slow@%' AND NEW.part >= 2, {pause}, 0)"
    ));
    let slow = connect(&db.url().replace("root@", "slow@"), STRATEGY);
    (db, client, slow)
}

/// Waits until the user `slow` has acquired the named lock `name`.
async fn wait_for_slow_user(db: &Db, name: &str) {
    let used = format!("SELECT IS_USED_LOCK('{name}') IS NOT NULL");
    eventually(WAIT_TIMEOUT, name, || db.sql(&used) == ["1"]).await;
}

/// MySQL locks the existing row when an insert finds a duplicate, so a client that also creates the
/// slots would hide them from other clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_creator_of_the_slots_does_not_lock_them() {
    let pause = "GET_LOCK(CONCAT('part ', NEW.part), 0) + SLEEP(IF(NEW.part = 3, 0, 0.4))";
    let (db, client, slow) = start_with_slow_user(pause).await;
    let slow = tokio::spawn(attempt(&slow, permit(3)));
    wait_for_slow_user(&db, "part 2").await;
    attempt(&client, permit(3)).await.unwrap().expect("the key is free").release().await.unwrap();
    wait_for_slow_user(&db, "part 4").await;

    let _first = attempt(&client, permit(3)).await.unwrap().expect("three permits are free");
    let _second = attempt(&client, permit(3)).await.unwrap().expect("two permits are free");
    let _third = slow.await.unwrap().unwrap().expect("one permit is free");
}

/// A statement that fails keeps its row locks until the transaction ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_creation_of_slots_leaves_none_locked() {
    let pause = "GET_LOCK('inserting', 0) + GET_LOCK('pause', 20)";
    let (db, client, slow) = start_with_slow_user(pause).await;
    let mut pause = MySqlConnection::connect(&db.url()).await.unwrap();
    sqlx::raw_sql("DO GET_LOCK('pause', 0)").execute(&mut pause).await.unwrap();
    let slow = tokio::spawn(attempt(&slow, permit(3)));
    wait_for_slow_user(&db, "inserting").await;
    // A client of an earlier version creates the slots first, and locks the last one.
    for part in 2..=4 {
        db.sql(&insert_row(&db, part, 0));
    }
    let lock_last =
        format!("SELECT 1 FROM lockkit_rows WHERE name = '{KEY}' AND part = 4 FOR UPDATE");
    let _first = db.begin(&lock_last).await;
    pause.close().await.unwrap();

    let _second = slow.await.unwrap().unwrap().expect("two permits are free");
    let _third = attempt(&client, permit(3)).await.unwrap().expect("one permit is free");
    assert!(attempt(&client, permit(3)).await.unwrap().is_none(), "exceeded the limit");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_uncommitted_gate_does_not_make_the_key_busy() {
    for db in Db::start_both() {
        let client = warm_client(&db).await;
        for mode in MODES {
            assert_granted_despite(&db, &client, mode, &insert_row(&db, 1, 0)).await;
            db.sql("DELETE FROM lockkit_rows");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_creator_of_the_gate_does_not_make_the_key_busy() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    let client = warm_client(&db).await;
    let insert = insert_row(&db, 1, 0);
    db.sql(&insert);
    let duplicate = insert.replace("INSERT", "INSERT IGNORE");
    assert_granted_despite(&db, &client, Mode::Exclusive, &duplicate).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_creation_that_never_ends_is_an_error() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    let client = warm_client(&db).await;
    let _creator = db.begin(&insert_row(&db, 1, 0)).await;
    let error = attempt(&client, Mode::Shared).await.expect_err("no client holds the key");
    assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
    assert!(error.to_string().contains("another transaction"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sweep_does_not_make_the_key_busy() {
    for db in Db::start_both() {
        let client = warm_client(&db).await;
        let age = match db {
            Db::Postgres(_) => "UPDATE lockkit_rows SET used = now() - interval '2 days'",
            Db::MariaDb(_) => "UPDATE lockkit_rows SET used = UNIX_TIMESTAMP() - 2 * 86400",
        };
        for (mode, part) in MODES.map(|mode| (mode, 1)).into_iter().chain([(permit(1), 2)]) {
            grant_and_release(&client, mode).await;
            db.sql(&format!("{age} WHERE name = '{KEY}' AND part > 0"));
            let sweep = format!("DELETE FROM lockkit_rows WHERE name = '{KEY}' AND part = {part}");
            assert_granted_despite(&db, &client, mode, &sweep).await;
        }

        let _holder = attempt(&client, permit(1)).await.unwrap().expect("the key is free");
        assert!(attempt(&client, permit(1)).await.unwrap().is_none(), "two holders");
    }
}

async fn grant_and_release(client: &SqlLock, mode: Mode) {
    client.acquire(contended_request(KEY).mode(mode)).await.unwrap().release().await.unwrap();
}
