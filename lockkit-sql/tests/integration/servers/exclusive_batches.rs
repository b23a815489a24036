//! Batched acquires and releases of the `table` strategy. Each client here batches every request, so
//! the requests that one task polls together form one batch.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use conformance_tests::servers::{MariaDb, PgBouncer, Postgres};
use futures_util::future::{FutureExt, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use lockkit_core::testing::batch_every_request;
use lockkit_core::{
    Attempt, Contender, Deadline, DistributedLock, Key, LockExt, Mode, Released, Stage,
};
use lockkit_sql::SqlLock;

use crate::common::server::*;
use crate::common::{claim, try_once};

const TTL: Duration = Duration::from_secs(600);
const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a client whose table exists.
async fn batching_client(url: &str) -> SqlLock {
    let separator = if url.contains('?') { '&' } else { '?' };
    let lock = client(&format!("{url}{separator}op_timeout=20s"));
    lock.acquire("creates the table").await.unwrap().release().await.unwrap();
    batch_every_request(lock.core());
    lock
}

fn label(n: usize) -> Option<Arc<str>> {
    [Some("usual"), Some("usual"), Some("é'; \\"), Some(""), None][n % 5].map(Arc::from)
}

/// Claims on the keys `k0` to `k9`.
fn claims(lock: &SqlLock) -> Vec<Box<dyn Contender>> {
    let contend = |n| {
        let mut claim = claim(&format!("k{n}"), Mode::Exclusive, TTL);
        claim.label = label(n);
        lock.contend(claim)
    };
    (0..10).map(contend).collect()
}

async fn grant(claim: &mut Box<dyn Contender>) -> u64 {
    match claim.attempt(Stage::First, Deadline::after(TIMEOUT)).await.unwrap() {
        Attempt::Granted { fence, .. } => fence.unwrap(),
        busy => panic!("not granted: {busy:?}"),
    }
}

async fn release(claim: &mut Box<dyn Contender>) -> Released {
    claim.release(Deadline::after(TIMEOUT)).await.unwrap()
}

/// Awaits all of `requests` except one, which must then complete once `blocker` is dropped.
async fn all_but_one<F: Future>(requests: impl Iterator<Item = F>, blocker: Box<dyn Send>) {
    let mut requests: FuturesUnordered<_> = requests.collect();
    while requests.len() > 1 {
        let next = tokio::time::timeout(TIMEOUT / 2, requests.next()).await;
        assert!(next.is_ok(), "one row delayed {} keys", requests.len());
    }
    drop(blocker);
    requests.next().await.unwrap();
}

async fn assert_blocked_key_delays_no_other(db: &Db, url: &str, insert: &str) {
    let lock = batching_client(url).await;
    let lock_row = "SELECT 1 FROM lockkit_claims WHERE name = 'k7' FOR UPDATE";

    let mut first = claims(&lock);
    all_but_one(first.iter_mut().map(grant), db.begin(insert).await).await;
    let before = lock.core().batched_requests();
    all_but_one(first.iter_mut().map(release), db.begin(lock_row).await).await;
    assert!(lock.core().batched_requests() - before >= 9, "a locked row failed its batch");
    let before = lock.core().batched_requests();
    all_but_one(claims(&lock).iter_mut().map(grant), db.begin(lock_row).await).await;
    // The blocked key counts twice, because a second batch repeats its acquire.
    assert!(lock.core().batched_requests() - before >= 11, "a locked row failed its batch");
}

/// Behind a pooler, no session setting limits the wait for a row.
#[tokio::test]
async fn one_blocked_key_does_not_delay_the_others() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "").unwrap();
    let insert = "INSERT INTO lockkit_claims VALUES ('k7', 0, '', 0, 0)";
    assert_blocked_key_delays_no_other(&Db::Postgres(server), &pooler.url(), insert).await;
}

/// A batch that had waited for the row would not be repeated.
#[tokio::test]
async fn mysql_does_not_wait_for_a_blocked_key_in_a_batch() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    let insert = "INSERT INTO lockkit_claims VALUES ('k7', 0, '', 0, 0, 0, '', 0)";
    assert_blocked_key_delays_no_other(&db, &db.url(), insert).await;
}

/// The optimizer could prefer to scan a table that has few other rows.
#[tokio::test]
async fn a_batch_ignores_the_locked_rows_of_other_keys() {
    for db in Db::start_both() {
        let lock = batching_client(&db.url()).await;
        for key in ["a", "k5a", "z"] {
            lock.acquire(key).await.unwrap().release().await.unwrap();
        }
        let mut blockers = Vec::new();
        for key in ["a", "k5a", "z"] {
            let lock_row = format!("SELECT 1 FROM lockkit_claims WHERE name = '{key}' FOR UPDATE");
            blockers.push(db.begin(&lock_row).await);
        }

        let before = lock.core().batched_requests();
        for _ in 0..2 {
            let mut batch = claims(&lock);
            join_all(batch.iter_mut().map(grant)).await;
            join_all(batch.iter_mut().map(release)).await;
        }
        assert_eq!(lock.core().batched_requests() - before, 4 * 10);
    }
}

/// Grants a batch, checks what it has stored, and releases it. Returns its fencing tokens.
async fn cycle(lock: &SqlLock, last: &[u64]) -> Vec<u64> {
    let before = lock.core().batched_requests();
    let mut batch = claims(lock);
    let fences = join_all(batch.iter_mut().map(grant)).await;
    for (n, fence) in fences.iter().enumerate() {
        let holder = lock.inspect(&Key::new(format!("k{n}")).unwrap()).await.unwrap().unwrap();
        assert_eq!((holder.fence, holder.label.as_deref()), (Some(*fence), label(n).as_deref()));
        assert!(*fence > last[n], "the token {fence} of member {n} is not above {}", last[n]);
        assert!(holder.expires_in > Some(TTL / 2), "{holder:?}");
    }
    join_all(batch.iter_mut().map(release)).await;
    assert_eq!(lock.core().batched_requests() - before, 2 * 10, "some members were sent alone");
    fences
}

#[tokio::test]
async fn a_batch_stores_what_an_individual_grant_does_and_keeps_tokens_in_order() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE USER app; CREATE SCHEMA locks AUTHORIZATION app").unwrap();
    let url = format!("{}?schema=locks", server.url().replace("postgres@", "app@"));
    let lock = batching_client(&url).await;
    let individual = client(&url);
    let mut last = vec![0; 10];
    for _ in 0..3 {
        last = cycle(&lock, &last).await;
        // As after a restore. The clock then keeps the tokens in order.
        server.sql("ALTER SEQUENCE locks.lockkit_claims_fence RESTART").unwrap();
        let mut alone = claims(&individual).remove(9);
        assert!(grant(&mut alone).await > last[9]);
        release(&mut alone).await;
    }
}

#[tokio::test]
async fn mysql_gives_each_member_the_next_token_of_its_row() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    db.sql("CREATE USER app; GRANT SELECT, INSERT, UPDATE, DELETE, CREATE ON test.* TO app");
    let url = db.url().replace("root@", "app@");
    let lock = batching_client(&url).await;
    let mut last = cycle(&lock, &[0; 10]).await;

    // As after a step of the server's clock.
    for n in [3, 7] {
        last[n] = last[n] * 2 + n as u64;
        db.sql(&format!("UPDATE lockkit_claims SET fence = {} WHERE name = 'k{n}'", last[n]));
    }
    let fences = cycle(&lock, &last).await;
    assert_eq!([fences[3], fences[7]], [last[3] + 1, last[7] + 1]);
    assert!(fences[8] < last[7], "a member got the token of another row");
    assert_eq!(grant(&mut claims(&client(&url)).remove(7)).await, fences[7] + 1);
}

#[tokio::test]
async fn a_batch_does_not_release_a_successor() {
    for db in Db::start_both() {
        let lock = batching_client(&db.url()).await;
        let mut batch = claims(&lock);
        join_all(batch.iter_mut().map(grant)).await;
        db.sql("UPDATE lockkit_claims SET ends = 0 WHERE name = 'k7'");
        let mut successor = claims(&lock).remove(7);
        try_once(&mut successor).await.unwrap();

        let released = join_all(batch.iter_mut().map(release)).await;
        let missing: Vec<_> = (0..10).filter(|n| released[*n] == Released::NotFound).collect();
        assert_eq!(missing, [7], "the claims that were gone");

        // A claim and its successor can be in the same batch.
        db.sql("UPDATE lockkit_claims SET ends = 0 WHERE name = 'k7'");
        let mut last = claims(&lock).remove(7);
        try_once(&mut last).await.unwrap();
        let released = join_all([&mut last, &mut successor].map(release)).await;
        assert_eq!(released, [Released::Freed, Released::NotFound]);
    }
}

#[tokio::test]
async fn a_batch_answers_tries_on_busy_keys_with_their_holders() {
    for db in Db::start_both() {
        let lock = batching_client(&db.url()).await;
        let rival = db.client("");
        let writer = rival.acquire(generous_request("k2").label("é'\\")).await.unwrap();
        let reader = rival.shared(generous_request("k8")).await.unwrap();

        let before = lock.core().batched_requests();
        let mut tries = claims(&lock);
        let tries = join_all(
            tries.iter_mut().map(|claim| claim.attempt(Stage::Try, Deadline::after(TIMEOUT))),
        )
        .await;
        assert_eq!(lock.core().batched_requests() - before, 10, "some tries were sent alone");
        let mut busy = Vec::new();
        for (n, attempt) in tries.into_iter().enumerate() {
            if let Attempt::Busy { holder, .. } = attempt.unwrap() {
                busy.push((n, holder.unwrap().token));
            }
        }
        assert_eq!(busy, [(2, Some(writer.token())), (8, Some(reader.token()))]);
        writer.extend().await.unwrap();
    }
}

#[tokio::test]
async fn one_batch_answers_all_tries_on_a_key_even_if_its_row_is_locked() {
    for db in Db::start_both() {
        let lock = batching_client(&db.url()).await;
        let tries = async || {
            let before = lock.core().batched_requests();
            let mut claims: Vec<_> = (0..10).map(|_| claims(&lock).remove(7)).collect();
            let attempts =
                claims.iter_mut().map(|claim| claim.attempt(Stage::Try, Deadline::after(TIMEOUT)));
            let attempts = join_all(attempts).await.into_iter().map(Result::unwrap);
            let granted = attempts.filter(|attempt| matches!(attempt, Attempt::Granted { .. }));
            assert_eq!(lock.core().batched_requests() - before, 10, "some tries were sent alone");
            granted.count()
        };
        assert_eq!(tries().await, 1);
        let _blocker = db.begin("SELECT 1 FROM lockkit_claims WHERE name = 'k7' FOR UPDATE").await;
        assert_eq!(tries().await, 0);
    }
}

/// Only the first member of a key is sent, so the batch has not extended the record of a later one.
#[tokio::test]
async fn a_later_member_that_finds_its_own_record_repeats_its_grant() {
    for db in Db::start_both() {
        let lock = batching_client(&db.url()).await;
        let own = claim("k7", Mode::Exclusive, TTL);
        // As if an earlier request had stored the record most of a TTL ago.
        let mut earlier = own.clone();
        earlier.ttl = TTL / 4;
        grant(&mut lock.contend(earlier)).await;

        let before = lock.core().batched_requests();
        let mut rival = claims(&lock).remove(7);
        let mut repeated = lock.contend(own.clone());
        let (refused, fence) = tokio::join!(biased; try_once(&mut rival), grant(&mut repeated));
        assert!(refused.is_none(), "two holders");

        let holder = lock.inspect(&own.key).await.unwrap().unwrap();
        assert_eq!((holder.token, holder.fence), (Some(own.token), Some(fence)));
        assert!(holder.expires_in > Some(TTL / 2), "the lease outlasts its record: {holder:?}");
        assert_eq!(lock.core().batched_requests() - before, 1, "the batch settles only the rival");
    }
}

/// As when a concurrent batch is writing the row.
#[tokio::test]
async fn a_second_batch_answers_the_tries_on_a_free_key_whose_row_was_locked() {
    let lock_row = "SELECT 1 FROM lockkit_claims WHERE name = 'k7' FOR UPDATE";
    for db in Db::start_both() {
        let lock = batching_client(&db.url()).await;
        lock.acquire("k7").await.unwrap().release().await.unwrap();
        let blocker = db.begin(lock_row).await;

        let before = lock.core().batched_requests();
        let batched = || lock.core().batched_requests() - before;
        let mut claims: Vec<_> = (0..10).map(|_| claims(&lock).remove(7)).collect();
        let mut tries = join_all(
            claims.iter_mut().map(|claim| claim.attempt(Stage::Try, Deadline::after(TIMEOUT))),
        );
        // The second batch is not sent until the tries are polled again.
        poll_fn(|context| {
            assert!(tries.poll_unpin(context).is_pending(), "the tries were sent alone");
            if batched() == 0 { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        drop(blocker);
        db.sql(lock_row);

        let attempts = tries.await.into_iter().map(Result::unwrap);
        let granted = attempts.filter(|attempt| matches!(attempt, Attempt::Granted { .. }));
        assert_eq!(granted.count(), 1);
        assert_eq!(batched(), 2 * 10, "some tries were sent alone");
    }
}

/// Each client tries the same new keys at once, and then the winners release them.
async fn assert_one_winner_per_key(clients: &[SqlLock]) {
    for round in 0..20 {
        let keys: Vec<_> = (0..30).map(|n| format!("{n} {}", round / 2)).collect();
        let tries =
            clients.iter().map(|lock| join_all(keys.iter().map(|key| lock.try_acquire(key))));
        let results = join_all(tries).await.into_iter().flatten();
        let guards: Vec<_> = results.filter_map(Result::unwrap).collect();
        for key in &keys {
            let winners = guards.iter().filter(|guard| guard.key().as_str() == key).count();
            assert_eq!(winners, 1, "the winners of `{key}`");
        }
        for released in join_all(guards.iter().map(lockkit_core::Guard::release)).await {
            released.unwrap();
        }
    }
}

/// Such a server logs a warning for each statement whose effect could differ on a replica.
#[tokio::test]
async fn mysql_batches_are_safe_for_statement_based_replication() {
    let primary =
        MariaDb::builder().binary_log().set("binlog-format", "STATEMENT").start().unwrap();
    let replica = primary.replica().unwrap();
    let url = primary.url();
    assert_one_winner_per_key(&[batching_client(&url).await, batching_client(&url).await]).await;

    primary.wait_until_replicated(&replica).unwrap();
    let rows = "SELECT * FROM test.lockkit_claims ORDER BY name";
    assert_eq!(primary.sql(rows).unwrap(), replica.sql(rows).unwrap());
    let log = primary.process().output();
    assert!(!log.contains("Unsafe statement"), "{log}");
}

#[tokio::test]
#[ignore = "full tier: deployments"]
async fn batches_on_different_galera_nodes_have_one_winner_per_key() {
    let nodes = MariaDb::builder().start_galera(3).unwrap();
    let mut clients = Vec::new();
    for node in &nodes {
        clients.push(batching_client(&node.url()).await);
    }
    assert_one_winner_per_key(&clients).await;
}
