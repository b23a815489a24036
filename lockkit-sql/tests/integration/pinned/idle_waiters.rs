//! An idle waiter does not read `pg_locks`, which copies the server's whole lock table.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::Postgres;
use lockkit_core::LockExt;

use super::helpers::WAIT_TIMEOUT;
use crate::common::server::{Db, KEY, contended_request};

/// Counts the reads of `pg_locks`, and the time slices of the waits.
const COUNTERS: &str = "CREATE SCHEMA counted; \
    CREATE SEQUENCE counted.reads; CREATE SEQUENCE counted.slices; \
    CREATE VIEW counted.pg_locks AS \
      SELECT * FROM pg_catalog.pg_locks WHERE (SELECT nextval('counted.reads')) > 0; \
    CREATE FUNCTION counted.pg_advisory_lock(number bigint) RETURNS void LANGUAGE plpgsql AS $$ \
    BEGIN PERFORM nextval('counted.slices'); PERFORM pg_catalog.pg_advisory_lock(number); END $$; \
    ALTER ROLE postgres SET search_path = counted, pg_catalog, public";

const SLICES: u32 = 3;

/// So long that the holder does not renew, which would read `pg_locks`.
const TTL: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_waiter_does_not_read_the_lock_table() {
    let db = Db::Postgres(Postgres::start().unwrap());
    db.sql(COUNTERS);
    let count = |name: &str| -> u32 {
        let query = format!("SELECT last_value * is_called::int FROM counted.{name}");
        db.sql(&query)[0].parse().unwrap()
    };
    let holder = db.client("strategy=advisory");
    let waiter = db.client("strategy=advisory");
    let held = holder.acquire(contended_request(KEY).ttl(TTL)).await.unwrap();
    let reads = count("reads");
    assert!(reads > 0, "the holder's first check was not counted");

    let waiting = tokio::spawn(waiter.acquire(contended_request(KEY)));
    eventually(WAIT_TIMEOUT, "several time slices", || count("slices") >= SLICES).await;
    assert_eq!(count("reads"), reads, "the waiter has read `pg_locks`");
    held.release().await.unwrap();
    waiting.await.unwrap().unwrap().release().await.unwrap();
}
