//! The steps of "Replacing your own lock" in `docs/guide/interop.md`, beside the locks that they replace.

// The programs are written as an application's code.
#![allow(unreachable_pub)]

mod advisory;
mod leader;
mod set_nx;

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{Postgres, Redis};
use lockkit::prelude::*;
use sqlx::{Connection as _, PgConnection, PgPool};

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn set_nx_and_its_replacement_exclude_each_other() {
    let server = Redis::start().unwrap();
    let old_acquire = || {
        let set = ["SET", "lock:{report}", "old", "NX", "PX", "60000"];
        server.command(&set).unwrap();
        server.command(&["GET", "lock:{report}"]).unwrap().text() == "old"
    };
    let client = redis::Client::open(format!("redis://{}", server.address())).unwrap();
    let locks = set_nx::connect(&client).unwrap();
    assert!(set_nx::report(&locks, async { assert!(!old_acquire()) }).await.unwrap());
    assert!(old_acquire());
    assert!(!set_nx::report(&locks, async { panic!("two holders") }).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_advisory_lock_and_its_replacement_exclude_each_other() {
    let server = Postgres::start().unwrap();
    let pool = PgPool::connect(&server.url()).await.unwrap();
    let mut old = PgConnection::connect(&server.url()).await.unwrap();
    let old_acquire =
        || sqlx::query_scalar("SELECT pg_try_advisory_lock(hashtextextended('reindex', 0))");
    let locks = advisory::connect(&pool).unwrap();
    let mut was_acquired = true;
    let work = async { was_acquired = old_acquire().fetch_one(&mut old).await.unwrap() };
    advisory::reindex(&locks, &pool, work).await.unwrap();
    assert!(!was_acquired);

    assert!(old_acquire().fetch_one(&mut old).await.unwrap());
    let busy = advisory::reindex(&locks, &pool, async { panic!("two holders") }).await.unwrap_err();
    assert!(busy.downcast::<lockkit::Error>().unwrap().is_not_acquired());
    assert!(server.sql("SELECT 1 FROM pg_class WHERE relname LIKE 'lockkit%'").unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_both_locks_excludes_the_releases_before_and_after_it() {
    let server = Postgres::builder().count_statements().start().unwrap();
    let sql = |text| server.sql(text).unwrap();
    sql("CREATE TABLE leader AS SELECT 'old'::text AS id, now() + interval '1 h' AS expires");
    let pool = PgPool::connect(&server.url()).await.unwrap();
    let locks = lockkit::connect(&server.url()).await.unwrap();
    let steps = AtomicU32::new(0);
    let step = || {
        steps.fetch_add(1, Ordering::SeqCst);
    };
    let rollout = async {
        let tries = || server.statements("%UPDATE leader SET id%").unwrap();
        eventually(Strict(TIMEOUT), "two tries of the old lease", || tries() >= 2).await;
        assert_eq!(steps.load(Ordering::SeqCst), 0, "it leads beside the old release");
        sql("UPDATE leader SET expires = now()");
        eventually(Strict(TIMEOUT), "a step", || steps.load(Ordering::SeqCst) > 0).await;
        assert_eq!(sql("SELECT id FROM leader"), ["both"]);
        let next_release = lockkit::connect(&server.url()).await.unwrap();
        assert!(next_release.try_acquire("scheduler:lock:leader").await.unwrap().is_none());
    };
    tokio::select! {
        result = leader::lead(&*locks, &pool, "both", step) => panic!("{result:?}"),
        () = rollout => {}
    }
}
