//! A clean-up spares a claim that is granted after the clean-up has selected what to remove.

use std::pin::pin;
use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Action, MariaDb, Postgres, Rule};
use futures_util::future::{join_all, maybe_done};
use lockkit_core::testing::batch_every_request;
use lockkit_core::{Capability, Deadline, DistributedLock, Guard, LockExt, Mode};
use lockkit_sql::SqlLock;
use tokio::time::timeout;

use crate::common::server::*;
use crate::common::{OP_TIMEOUT, claim, permit, try_once};

const TTL: Duration = Duration::from_secs(600);
const TIMEOUT: Duration = Duration::from_secs(20);

/// A paused request must not time out.
const PATIENT: &str = "ttl=10m&op_timeout=1m";

/// A sweep reaches the other keys between these two.
const FIRST: &str = "a";
const LAST: &str = "z";

/// Some strategies start a sweep on a random fraction of their grants.
const GRANTS_PER_CHECK: usize = 16;

/// Makes the deletion of the key [`FIRST`] from `table` wait until the result is dropped.
async fn pause_deletion(db: &Db, table: &str) -> Box<dyn Send> {
    let trigger = format!("CREATE TRIGGER pause_{table} BEFORE DELETE ON {table} FOR EACH ROW");
    match db {
        Db::Postgres(_) => {
            db.sql(&format!(
                "CREATE OR REPLACE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
                 SET LOCAL lock_timeout = 0; PERFORM pg_advisory_xact_lock(1); RETURN OLD; END $$; \
                 {trigger} WHEN (OLD.name = '{FIRST}') EXECUTE FUNCTION pause()"
            ));
            db.begin("SELECT pg_advisory_xact_lock(1)").await
        }
        Db::MariaDb(_) => {
            db.sql(&format!(
                "{trigger} SET @paused = \
                 IF(OLD.name = '{FIRST}', GET_LOCK('pause', 60) + RELEASE_LOCK('pause'), 0)"
            ));
            db.begin("DO GET_LOCK('pause', 60)").await
        }
    }
}

fn is_paused(db: &Db) -> bool {
    let waits = match db {
        Db::Postgres(_) => "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted",
        Db::MariaDb(_) => "SELECT 1 FROM information_schema.processlist WHERE state = 'User lock'",
    };
    !db.sql(waits).is_empty()
}

/// Makes the rows of `table` old enough for a sweep.
fn age_rows(db: &Db, strategy: &str, table: &str) {
    let assignment = match (strategy, db) {
        ("table", _) => "since = since - 60000000",
        (_, Db::Postgres(_)) => "used = now() - interval '2 days'",
        (_, Db::MariaDb(_)) => "used = UNIX_TIMESTAMP() - 2 * 86400",
    };
    db.sql(&format!("UPDATE {table} SET {assignment}"));
}

async fn start_sweep(db: &Db, sweeper: &SqlLock) {
    let start = async {
        while !is_paused(db) {
            for _ in 0..GRANTS_PER_CHECK {
                grant(sweeper, "starts a sweep").await.release().await.unwrap();
            }
        }
    };
    timeout(TIMEOUT * 3, start).await.expect("no sweep has started");
}

async fn assert_held(guard: &Guard, rival: &SqlLock, strategy: &str) {
    let key = guard.key().as_str();
    let mode = if guard.mode() == Mode::Shared { Mode::Exclusive } else { guard.mode() };
    let second = rival.try_acquire(contended_request(key).mode(mode)).await.unwrap();
    assert!(second.is_none(), "{strategy}: the sweep deleted the claim on `{key}`");
    guard.extend().await.unwrap();
}

async fn assert_sweep_spares_new_grants(db: &Db, strategy: &str) {
    let table = strategy.replace('-', "_") + "_locks";
    let params = format!("strategy={strategy}&table={table}&{PATIENT}");
    let lock = db.client(&params);
    let batching = db.client(&params);
    batch_every_request(batching.core());

    let mut claims = vec![(&lock, "exclusive", Mode::Exclusive)];
    claims.push((&batching, "in a batch", Mode::Exclusive));
    if lock.core().capabilities().has(Capability::Shared) {
        claims.push((&lock, "shared", Mode::Shared));
    }
    if lock.core().capabilities().has(Capability::Permits) {
        claims.push((&lock, "permit", permit(1)));
    }
    let acquire = |(lock, key, mode): &(&SqlLock, &str, Mode)| {
        lock.acquire(contended_request(key).mode(*mode))
    };

    grant(&lock, FIRST).await.release().await.unwrap();
    for claim in &claims {
        acquire(claim).await.unwrap().release().await.unwrap();
    }
    grant(&lock, LAST).await.release().await.unwrap();
    let pause = pause_deletion(db, &table).await;
    age_rows(db, strategy, &table);
    let sweeper = db.client(&params);
    start_sweep(db, &sweeper).await;

    // A grant rightly waits if the sweep has locked its row.
    let mut grants = pin!(maybe_done(join_all(claims.iter().map(acquire))));
    let _ = timeout(SHORT_TIMEOUT, &mut grants).await;
    drop(pause);
    grants.as_mut().await;

    let unused = format!("SELECT 1 FROM {table} WHERE name IN ('{FIRST}', '{LAST}')");
    eventually(TIMEOUT, "the sweep ends", || db.sql(&unused).is_empty()).await;
    for guard in grants.take_output().unwrap() {
        let guard = guard.unwrap();
        assert_held(&guard, &sweeper, strategy).await;
        guard.release().await.unwrap();
    }
}

/// `version` deletes no rows.
const SWEEPING_STRATEGIES: [&str; 3] = ["table", "for-update", "advisory"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_postgres_sweep_spares_the_rows_that_are_granted_during_it() {
    let db = Db::Postgres(Postgres::start().unwrap());
    for strategy in SWEEPING_STRATEGIES {
        assert_sweep_spares_new_grants(&db, strategy).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mysql_sweep_spares_the_rows_that_are_granted_during_it() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    for strategy in SWEEPING_STRATEGIES {
        assert_sweep_spares_new_grants(&db, strategy).await;
    }
}

/// Two clients remove the expired record of a permit, and the write of one arrives after the other's grant.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pruning_an_expired_record_spares_a_permit_that_is_granted_meanwhile() {
    for db in Db::start_both() {
        let lock = db.client(PATIENT);
        let request = || contended_request(KEY).mode(permit(2));
        let _holder = lock.acquire(request()).await.unwrap();
        let mut expired = lock.contend(claim(KEY, permit(2), TTL));
        try_once(&mut expired).await.unwrap();
        expired.linger(Duration::ZERO, Deadline::after(OP_TIMEOUT)).await.unwrap();

        let (proxy, url) = db.start_proxy();
        let delay = Action::Delay(SHORT_TIMEOUT);
        let rewrites = proxy.rule(Rule::requests("SET claims = ").act(delay).times(1));
        let slow = client(&format!("{url}?{PATIENT}"));
        let late = tokio::spawn(slow.try_acquire(request()));
        eventually(TIMEOUT, "the record is being pruned", || rewrites.count() > 0).await;

        let early = lock.try_acquire(request()).await.unwrap();
        let late = late.await.unwrap().unwrap();
        assert_eq!(early.iter().chain(&late).count(), 1, "the holders of the last permit");
    }
}
