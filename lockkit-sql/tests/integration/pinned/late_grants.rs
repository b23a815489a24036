//! PostgreSQL can grant an advisory lock and report a lock timeout for the same statement.

use conformance_tests::servers::{Postgres, until};
use lockkit_core::{LockExt, Request};

use super::helpers::WAIT_TIMEOUT;
use crate::common::server::{Db, KEY};

/// Overrides `pg_advisory_lock` so that its first call takes the lock and then raises a lock
/// timeout. The real race, between a grant and the timeout, is too rare to test.
const GRANT_WITH_TIMEOUT: &str = "CREATE SCHEMA late; CREATE SEQUENCE late.grants; \
    CREATE FUNCTION late.pg_advisory_lock(number bigint) RETURNS void LANGUAGE plpgsql AS $$ \
    BEGIN \
      PERFORM pg_catalog.pg_advisory_lock(number); \
      IF nextval('late.grants') = 1 THEN RAISE lock_not_available; END IF; \
    END $$; \
    ALTER ROLE postgres SET search_path = late, pg_catalog, public";

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_granted_with_a_timeout_error_is_released() {
    let server = Postgres::start().unwrap();
    server.sql(GRANT_WITH_TIMEOUT).unwrap();
    let server = Db::Postgres(server);
    let one = server.client("strategy=advisory");
    let two = server.client("strategy=advisory");
    let held = one.acquire(KEY).await.unwrap();
    let waiting = tokio::spawn(two.acquire(Request::new(KEY).timeout(WAIT_TIMEOUT)));
    let Db::Postgres(postgres) = &server else { unreachable!("constructed above") };
    until("a waiter", WAIT_TIMEOUT, || {
        let waits = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
        Ok(!postgres.sql(waits)?.is_empty())
    })
    .unwrap();
    held.release().await.unwrap();

    let next = waiting.await.unwrap().unwrap();
    let grants = postgres.sql("SELECT last_value FROM late.grants").unwrap();
    assert_eq!(grants, ["2"], "expected one failed call and one retry");
    next.release().await.unwrap();
    assert!(one.try_acquire(KEY).await.unwrap().is_some(), "the advisory lock leaked");
}
