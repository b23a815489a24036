//! Batched acquires and releases on PostgreSQL. Of the requests that one task polls together, the first
//! four are sent individually.

use std::net::SocketAddr;
use std::time::Duration;

use conformance_tests::servers::{Framing, PgBouncer, Postgres, Proxy, Toward};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use lockkit_core::{Attempt, Contender, DistributedLock, Key, LockExt, Mode, Released, Stage};
use lockkit_sql::SqlLock;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

use crate::common::server::*;
use crate::common::{claim, try_once};

const TTL: Duration = Duration::from_secs(600);
const TIMEOUT: Duration = Duration::from_secs(20);

/// Connects to `url` through a proxy with some latency. Otherwise a response can arrive within the
/// first poll of its request, so that nothing is pending.
fn distant_client(url: &str, server: SocketAddr) -> (SqlLock, Proxy) {
    let proxy = Proxy::start_framed(server, Framing::Raw).unwrap();
    proxy.delay(Toward::Client, Duration::from_millis(20));
    (client(&url.replace(&server.to_string(), &proxy.address().to_string())), proxy)
}

/// Claims on the keys `k0` to `k9`.
fn claims(lock: &SqlLock) -> Vec<Box<dyn Contender>> {
    (0..10).map(|n| lock.contend(claim(&format!("k{n}"), Mode::Exclusive, TTL))).collect()
}

async fn grant(claim: &mut Box<dyn Contender>) -> u64 {
    match claim.attempt(Stage::First, TIMEOUT).await.unwrap() {
        Attempt::Granted { fence, .. } => fence.unwrap(),
        busy => panic!("not granted: {busy:?}"),
    }
}

async fn release(claim: &mut Box<dyn Contender>) -> Released {
    claim.release(TIMEOUT).await.unwrap()
}

/// Runs `sql` in a transaction that stays open until the result is dropped.
async fn begin(server: &Postgres, sql: &str) -> PgConnection {
    let mut conn = PgConnection::connect(&server.url()).await.unwrap();
    sqlx::raw_sql(AssertSqlSafe(format!("BEGIN; {sql}"))).execute(&mut conn).await.unwrap();
    conn
}

/// Awaits all of `requests` except one, which must then complete once `blocker` is dropped.
async fn all_but_one<F: Future>(requests: impl Iterator<Item = F>, blocker: PgConnection) {
    let mut requests: FuturesUnordered<_> = requests.collect();
    while requests.len() > 1 {
        let next = tokio::time::timeout(TIMEOUT / 2, requests.next()).await;
        assert!(next.is_ok(), "one row delayed {} keys", requests.len());
    }
    drop(blocker);
    requests.next().await.unwrap();
}

/// Behind a pooler, no session setting limits the wait for a row.
#[tokio::test]
async fn one_blocked_key_does_not_delay_the_others() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "").unwrap();
    let (lock, _proxy) =
        distant_client(&format!("{}?op_timeout=20s", pooler.url()), pooler.address());
    lock.acquire("creates the table").await.unwrap().release().await.unwrap();
    let insert = "INSERT INTO lockkit_claims VALUES ('k7', 0, '', 0, 0)";
    let lock_row = "SELECT FROM lockkit_claims WHERE name = 'k7' FOR UPDATE";

    let mut first = claims(&lock);
    all_but_one(first.iter_mut().map(grant), begin(&server, insert).await).await;
    let before = lock.core().batched_requests();
    all_but_one(first.iter_mut().map(release), begin(&server, lock_row).await).await;
    all_but_one(claims(&lock).iter_mut().map(grant), begin(&server, lock_row).await).await;
    // Each of the two batches has five other members.
    assert!(lock.core().batched_requests() - before > 5, "a locked row failed its batch");
}

#[tokio::test]
async fn a_batch_stores_what_an_individual_grant_does_and_keeps_tokens_in_order() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE USER app; CREATE SCHEMA locks AUTHORIZATION app").unwrap();
    let url = format!("{}?schema=locks", server.url().replace("postgres@", "app@"));
    let (lock, _proxy) = distant_client(&url, server.address());
    let mut last = vec![0; 10];
    for _ in 0..3 {
        let mut batch = claims(&lock);
        let fences = join_all(batch.iter_mut().map(grant)).await;
        for (n, fence) in fences.iter().enumerate() {
            let holder = lock.inspect(&Key::new(format!("k{n}")).unwrap()).await.unwrap().unwrap();
            assert_eq!(holder.fence, Some(*fence));
            assert!(holder.expires_in > Some(TTL / 2) && *fence > last[n], "{holder:?}");
        }
        last = fences;
        join_all(batch.iter_mut().map(release)).await;
        // As after a restore. The clock then keeps the tokens in order.
        server.sql("ALTER SEQUENCE locks.lockkit_claims_fence RESTART").unwrap();
        let mut alone = claims(&lock).remove(9);
        assert!(grant(&mut alone).await > last[9]);
        release(&mut alone).await;
    }
    assert!(lock.core().batched_requests() > 3 * 6, "few batches were confirmed");
}

#[tokio::test]
async fn a_batch_does_not_release_a_successor() {
    let server = Postgres::start().unwrap();
    let (lock, _proxy) = distant_client(&server.url(), server.address());
    let mut batch = claims(&lock);
    join_all(batch.iter_mut().map(grant)).await;
    server.sql("UPDATE lockkit_claims SET ends = 0 WHERE name = 'k7'").unwrap();
    let mut successor = claims(&lock).remove(7);
    try_once(&mut successor).await.unwrap();

    let released = join_all(batch.iter_mut().map(release)).await;
    let missing: Vec<_> = (0..10).filter(|n| released[*n] == Released::NotFound).collect();
    assert_eq!(missing, [7], "the claims that were gone");
    assert_eq!(release(&mut successor).await, Released::Freed);
}
