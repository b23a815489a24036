//! Waiters leave the server's queue after each time slice, which must not let readers starve a writer.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{MariaDb, PgBouncer, Postgres};
use lockkit_core::{Acquire, Guard, LockExt, Request};
use lockkit_sql::SqlLock;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::helpers::{WAIT_TIMEOUT, request};
use crate::common::server::*;

/// With this, a slice lasts up to 150 ms.
const OP_TIMEOUT: Duration = Duration::from_millis(300);

/// Several slices.
const HOLD: Duration = Duration::from_millis(500);

fn wait_for(lock: &SqlLock, request: Request) -> Acquire {
    lock.acquire(request.ttl(WAIT_TIMEOUT).timeout(WAIT_TIMEOUT * 3).op_timeout(OP_TIMEOUT))
}

/// Holds the key again and again. `latest` is the turn of the client that was granted it last.
async fn occupy(url: &str, request: Request, turn: u32, latest: &watch::Sender<u32>) -> Guard {
    let lock = client(url);
    let mut grants = latest.subscribe();
    sleep(HOLD / 3 * turn).await;
    loop {
        let guard = wait_for(&lock, request.clone()).await.unwrap();
        latest.send_replace(turn);
        sleep(HOLD).await;
        // Readers that were granted together would otherwise leave together, and free the key by chance.
        let _ = timeout(HOLD, grants.wait_for(|granted| *granted != turn)).await;
        // A release can outlast the short `op_timeout`, and is then retried.
        let _ = guard.release().await;
    }
}

/// Checks that `wanted` is granted while three other clients keep making the request `usual`.
async fn assert_served(url: &str, usual: Request, wanted: Request) {
    let lock = client(url);
    let latest = watch::Sender::new(0);
    let others = (0..3).map(|turn| Box::pin(occupy(url, usual.clone(), turn, &latest)));
    let waiter = async {
        sleep(HOLD * 2).await;
        wait_for(&lock, wanted).await
    };
    let guard = tokio::select! {
        guard = waiter => guard.unwrap_or_else(|error| panic!("{url}: starved: {error}")),
        _ = futures_util::future::select_all(others) => unreachable!(),
    };
    let _ = guard.release().await;
}

/// Checks that a waiting writer keeps readers out, and that it no longer does once its wait has ended.
async fn assert_barrier_ends_with_the_wait(url: &str) {
    let readers = client(url);
    let writers = client(url);
    let is_barred = async || match readers.try_acquire(request().shared()).await.unwrap() {
        Some(guard) => guard.release().await.is_err(),
        None => true,
    };
    for is_granted in [false, true] {
        let reader = readers.acquire(request().shared()).await.unwrap();
        let writer = tokio::spawn(wait_for(&writers, request()));
        let is_barred_for_long = async {
            let mut refusals = 0;
            while refusals < 10 {
                refusals = if is_barred().await { refusals + 1 } else { 0 };
                sleep(HOLD / 10).await;
            }
        };
        timeout(WAIT_TIMEOUT, is_barred_for_long).await.expect("readers overtake the writer");

        if is_granted {
            reader.release().await.unwrap();
            let _ = writer.await.unwrap().unwrap().release().await;
        } else {
            writer.abort();
        }
        let next =
            readers.acquire(request().shared()).await.expect("the barrier outlasts the wait");
        next.release().await.unwrap();
        reader.release().await.unwrap();
    }
}

async fn assert_no_starvation(url: &str) {
    let in_table = |table| format!("{url}&table={table}");
    let first = in_table("first");
    let second = in_table("second");
    let third = in_table("third");
    tokio::join!(
        assert_served(&first, request().shared(), request()),
        assert_served(&second, request(), request().shared()),
        assert_barrier_ends_with_the_wait(&third),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_waiter_of_an_advisory_lock_starves() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE USER app; GRANT CREATE ON SCHEMA public TO app").unwrap();
    let url = format!("{}?strategy=advisory", server.url().replace("postgres@", "app@"));
    assert_no_starvation(&url).await;
    // Without PL/pgSQL, the timeout of a slice is an error.
    server.sql("REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC").unwrap();
    assert_no_starvation(&format!("{url}&fences=false")).await;

    let has_no_lock = || server.sql("SELECT 1 FROM pg_locks WHERE locktype = 'advisory'").unwrap();
    eventually(WAIT_TIMEOUT, "no lock is left", || has_no_lock().is_empty()).await;
    let log = server.process().output();
    assert!(!log.contains("WARNING"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_writer_starves_behind_a_session_pooler() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "pool_mode = session\ndefault_pool_size = 60").unwrap();
    let url = format!("{}?strategy=advisory&pool_mode=session", pooler.url());
    assert_served(&url, request().shared(), request()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_waiter_of_a_mysql_row_lock_starves() {
    let server = MariaDb::start().unwrap();
    assert_no_starvation(&format!("{}?strategy=for-update", server.url())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mysql_writer_does_not_keep_out_the_readers_of_another_database() {
    let server = MariaDb::start().unwrap();
    server.sql("CREATE DATABASE other").unwrap();
    let url = format!("{}?strategy=for-update", server.url());
    let _reader = client(&url).acquire(request().shared()).await.unwrap();
    let _writer = tokio::spawn(wait_for(&client(&url), request()));
    sleep(HOLD * 2).await;

    let other = client(&url.replace("/test?", "/other?"));
    assert!(other.try_acquire(request().shared()).await.unwrap().is_some());
}
