//! Statements that are overtaken inside the server, where a proxy cannot delay them.

use conformance_tests::eventually;
use conformance_tests::servers::Postgres;
use futures_util::future::join_all;
use lockkit_core::{LockExt, Mode, Request};
use sqlx::{Connection, Executor, PgConnection};

use crate::common::permit;
use crate::common::server::*;

/// Blocks the first upsert on advisory lock 1. A `BEFORE INSERT` trigger runs after the new row's
/// values are computed and before the existing row is locked, so this simulates a long wait for
/// the row lock.
const PAUSE_FIRST_UPSERT: &str = "CREATE SEQUENCE calls; \
    CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
      IF nextval('calls') = 1 THEN \
        SET LOCAL lock_timeout = 0; PERFORM pg_advisory_xact_lock(1); \
      END IF; \
      RETURN NEW; \
    END $$; \
    CREATE TRIGGER pause BEFORE INSERT ON lockkit_claims FOR EACH ROW EXECUTE FUNCTION pause()";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upsert_overtaken_before_its_row_lock_gets_a_higher_token() {
    let db = Db::Postgres(Postgres::start().unwrap());
    let client = db.client("");
    let rival = db.client("");
    let request = |mode: Mode| contended_request(KEY).mode(mode);
    // Creates the table and the key's row.
    client.acquire(request(Mode::Exclusive)).await.unwrap().release().await.unwrap();
    db.sql(PAUSE_FIRST_UPSERT);
    let mut pause = PgConnection::connect(&db.url()).await.unwrap();
    let is_paused = || !db.sql("SELECT 1 FROM pg_locks WHERE NOT granted").is_empty();

    for [mode, rival_mode] in
        [[Mode::Exclusive; 2], [Mode::Shared, Mode::Exclusive], [permit(1); 2]]
    {
        db.sql("SELECT setval('calls', 1, false)");
        sqlx::query("SELECT pg_advisory_lock(1)").execute(&mut pause).await.unwrap();
        let delayed = tokio::spawn(client.acquire(request(mode)));
        eventually(SHORT_TIMEOUT * 20, "the upsert pauses", is_paused).await;

        let first = rival.acquire(request(rival_mode)).await.unwrap();
        first.release().await.unwrap();
        sqlx::query("SELECT pg_advisory_unlock(1)").execute(&mut pause).await.unwrap();
        let second = delayed.await.unwrap().unwrap();
        let earlier = first.fence().unwrap();
        let later = second.fence().unwrap();
        assert!(later > earlier, "fencing token out of order: {later} ({mode}) after {earlier}");
        second.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_that_is_deleted_between_the_read_and_the_write_is_not_busy() {
    let db = Db::Postgres(Postgres::start().unwrap());
    let lock = db.client("strategy=version&op_timeout=20s&ttl=120s");
    grant(&lock, KEY).await.release().await.unwrap();
    let mut cleanup = PgConnection::connect(&db.url()).await.unwrap();
    cleanup.execute("BEGIN; DELETE FROM lockkit_versions").await.unwrap();
    let attempt = tokio::spawn(lock.try_acquire(KEY));
    let is_blocked = || !db.sql("SELECT 1 FROM pg_locks WHERE NOT granted").is_empty();
    eventually(SHORT_TIMEOUT * 20, "the write waits for the row", is_blocked).await;
    cleanup.execute("COMMIT").await.unwrap();
    assert!(attempt.await.unwrap().unwrap().is_some(), "a free key was reported as busy");
}

/// Each key is tried while it has no rows, and again after its release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_attempts_on_a_free_key_are_not_all_busy() {
    for db in Db::start_both() {
        for (index, strategy) in STRATEGIES.into_iter().enumerate() {
            let params = format!("strategy={strategy}&table=t{index}&op_timeout=5s");
            let clients = [(); 4].map(|()| db.client(&params));
            for round in 0..10 {
                let request = Request::new(format!("key:{}", round / 2));
                let attempts = clients.iter().map(|lock| lock.try_acquire(request.clone()));
                let results = join_all(attempts).await;
                let all_busy = results.iter().all(|result| matches!(result, Ok(None)));
                assert!(!all_busy, "{strategy}: a free key was reported as busy to every client");
                let failed = results.iter().any(Result::is_err);
                for guard in results.into_iter().flatten().flatten() {
                    guard.release().await.unwrap();
                }
                // A failed attempt may hold the key until it is cleaned up.
                if failed {
                    break;
                }
            }
        }
    }
}
