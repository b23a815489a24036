//! Batched renewals. The single-threaded runtime puts concurrent renewals into one batch.

use std::collections::BTreeSet;
use std::time::Duration;

use conformance_tests::servers::{MariaDb, PgBouncer, Postgres};
use futures_util::future::join_all;
use lockkit_core::{Contender, Deadline, DistributedLock, Key, Mode, Renewal, Result};
use lockkit_sql::SqlLock;

use crate::common::server::*;
use crate::common::{OP_TIMEOUT, claim, permit, try_once};

const TTL: Duration = Duration::from_secs(600);

type Claims = Vec<Box<dyn Contender>>;

async fn acquire(lock: &SqlLock, key: &str, mode: Mode, ttl: Duration) -> Box<dyn Contender> {
    let mut contender = lock.contend(claim(key, mode, ttl));
    try_once(&mut contender).await.unwrap();
    contender
}

/// Acquires the keys `k0`, `k1` and so on.
async fn acquire_many(lock: &SqlLock, count: usize) -> Claims {
    let mut claims = Vec::new();
    for n in 0..count {
        claims.push(acquire(lock, &format!("k{n}"), Mode::Exclusive, TTL).await);
    }
    claims
}

async fn renew(claims: &mut [Box<dyn Contender>]) -> Vec<Result<Renewal>> {
    join_all(claims.iter_mut().map(|claim| claim.renew(Deadline::after(OP_TIMEOUT)))).await
}

/// Counts the statements that extended these claims, by the send times of their leases.
fn statements(renewals: &[Result<Renewal>]) -> usize {
    let sent = |renewal: &Result<Renewal>| match renewal {
        Ok(Renewal::Extended(lease)) => lease.sent.as_nanos(),
        other => panic!("a held claim was not renewed: {other:?}"),
    };
    renewals.iter().map(sent).collect::<BTreeSet<_>>().len()
}

async fn expires_in(lock: &SqlLock, key: &str) -> Option<Duration> {
    lock.inspect(&Key::new(key).unwrap()).await.unwrap()?.expires_in
}

#[tokio::test]
async fn few_statements_renew_many_claims_of_every_mode() {
    let postgres = Postgres::start().unwrap();
    let mariadb = MariaDb::start().unwrap();
    let pooler = PgBouncer::start(&postgres, "").unwrap();
    let all_modes = [Mode::Exclusive, Mode::Shared, Mode::Shared, permit(2), permit(2)];
    for url in [postgres.url(), pooler.url(), mariadb.url()] {
        for (strategy, modes) in [("table", &all_modes[..]), ("version", &all_modes[..1])] {
            let lock = client(&format!("{url}?strategy={strategy}"));
            let mut keys = Vec::new();
            let mut claims = Vec::new();
            for (n, mode) in (0..4).flat_map(|n| modes.iter().map(move |mode| (n, *mode))) {
                let key = format!("{n} {mode} é'\\\"{{key}}");
                let mut claim = acquire(&lock, &key, mode, TTL).await;
                claim.linger(TTL / 4, Deadline::after(OP_TIMEOUT)).await.unwrap();
                keys.push(key);
                claims.push(claim);
            }
            let count = statements(&renew(&mut claims).await);
            assert!(count <= 2, "{url}, {strategy}: {count} statements");
            for (key, claim) in keys.iter().zip(&mut claims) {
                assert!(expires_in(&lock, key).await > Some(TTL / 2), "{url}, {strategy}: {key}");
                claim.release(Deadline::after(OP_TIMEOUT)).await.unwrap();
            }
        }
    }
}

#[tokio::test]
async fn a_batch_confirms_only_the_claims_that_are_held() {
    for db in Db::start_both() {
        for (strategy, table) in LEASE_STRATEGIES {
            let lock = db.client(&format!("strategy={strategy}"));
            let mut claims = acquire_many(&lock, 7).await;
            claims[0].linger(Duration::ZERO, Deadline::after(OP_TIMEOUT)).await.unwrap();
            db.sql(&format!("DELETE FROM {table} WHERE name = 'k1'"));
            claims[2].release(Deadline::after(OP_TIMEOUT)).await.unwrap();
            claims[3].release(Deadline::after(OP_TIMEOUT)).await.unwrap();
            let _successor = acquire(&lock, "k3", Mode::Exclusive, TTL / 4).await;

            let renewals = renew(&mut claims).await;
            let (lost, held) = renewals.split_at(4);
            assert!(lost.iter().all(|r| matches!(r, Ok(Renewal::Gone))), "{strategy}: {lost:?}");
            assert_eq!(statements(held), 1, "{strategy}");
            for key in ["k0", "k1", "k2"] {
                assert_eq!(expires_in(&lock, key).await, None, "{strategy}: {key} was revived");
            }
            assert!(expires_in(&lock, "k3").await <= Some(TTL / 4), "{strategy}: k3 was extended");
        }
    }
}

#[tokio::test]
async fn a_batch_neither_revives_nor_shortens_another_reader() {
    for db in Db::start_both() {
        let lock = db.client("");
        let mut claims = Vec::new();
        for key in ["k0", "k1", "k2"] {
            claims.push(acquire(&lock, key, Mode::Shared, TTL).await);
            acquire(&lock, key, Mode::Shared, TTL * 2).await;
        }
        claims[0].linger(Duration::ZERO, Deadline::after(OP_TIMEOUT)).await.unwrap();
        let renewals = renew(&mut claims).await;
        assert!(matches!(renewals[0], Ok(Renewal::Gone)), "revived: {:?}", renewals[0]);
        statements(&renewals[1..]);
        statements(&renew(&mut claims[1..]).await);
        let shortened = format!("ends < since + {}", (TTL * 2).as_micros());
        assert_eq!(
            db.sql(&format!("SELECT count(*) FROM lockkit_claims WHERE {shortened}")),
            ["0"]
        );
    }
}

#[tokio::test]
async fn a_locked_row_does_not_block_the_rest_of_its_batch() {
    for db in Db::start_both() {
        for (strategy, table) in LEASE_STRATEGIES {
            let lock = db.client(&format!("strategy={strategy}"));
            let mut claims = acquire_many(&lock, 5).await;
            let lock_row = format!("SELECT 1 FROM {table} WHERE name = 'k0' FOR UPDATE");
            let transaction = db.begin(&lock_row).await;
            let (locked, others) = claims.split_at_mut(1);
            let others = async {
                let renewals = renew(others).await;
                drop(transaction);
                renewals
            };
            let (locked, others) = tokio::join!(renew(locked), others);
            assert_eq!((statements(&others), statements(&locked)), (1, 1), "{strategy}");
        }
    }
}

#[tokio::test]
async fn a_read_only_server_confirms_no_batch() {
    let mariadb = |format| {
        Db::MariaDb(MariaDb::builder().binary_log().set("binlog-format", format).start().unwrap())
    };
    for db in [Db::Postgres(Postgres::start().unwrap()), mariadb("ROW"), mariadb("STATEMENT")] {
        let mut all = Vec::new();
        for (strategy, _) in LEASE_STRATEGIES {
            let mut claims = acquire_many(&db.client(&format!("strategy={strategy}")), 3).await;
            assert_eq!(statements(&renew(&mut claims).await), 1, "{strategy}");
            all.append(&mut claims);
        }
        match &db {
            Db::Postgres(server) => {
                server.reconfigure("default_transaction_read_only", "on").unwrap();
            }
            Db::MariaDb(_) => drop(db.sql("SET GLOBAL read_only = 1")),
        }
        let renewals = renew(&mut all).await;
        assert!(renewals.iter().all(Result::is_err), "renewed on the old primary: {renewals:?}");
        let log = db.process().output();
        assert!(!log.contains("Unsafe statement"), "a replica could diverge: {log}");
    }
}
