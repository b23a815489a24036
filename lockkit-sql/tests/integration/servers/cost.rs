//! The statements that an acquire, a release and the benchmark baseline execute.

use std::collections::HashMap;

use conformance_tests::servers::{MariaDb, Postgres};
use lockkit_core::Baseline;

use crate::common::server::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_write_to_acquire_and_one_to_release() {
    /// Each of 20 cycles has two writes, and the check that shares the request of the grant.
    const EXPECTED: u64 = 60;
    let db = Db::MariaDb(MariaDb::start().unwrap());
    let lock = db.client("ttl=60s");
    let count = || -> u64 {
        let line = db.sql("SHOW GLOBAL STATUS LIKE 'Com_stmt_execute'").join("");
        line.split('\t').next_back().unwrap().parse().unwrap()
    };
    // The periodic sweep of unused rows can add statements to a round, so allow retries.
    let mut rounds = Vec::new();
    while rounds.last() != Some(&EXPECTED) && rounds.len() < 4 {
        let before = count();
        for n in 0..10 {
            grant(&lock, KEY).await.release().await.unwrap();
            grant(&lock, &format!("new:{}:{n}", rounds.len())).await.release().await.unwrap();
        }
        rounds.push(count() - before);
    }
    assert_eq!(rounds.last(), Some(&EXPECTED), "statements for 20 grants and releases: {rounds:?}");
}

/// A baseline that reused the lock's statements would hide their performance regressions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_baseline_shares_no_statements_with_the_lock() {
    const ITERATIONS: u64 = 5;
    let server = Postgres::builder().count_statements().start().unwrap();
    let counts = || -> HashMap<String, u64> {
        let lines = server.sql("SELECT queryid, calls FROM pg_stat_statements").unwrap();
        let read = |line: &String| {
            let (query, calls) = line.split_once('\t').unwrap();
            (query.to_owned(), calls.parse().unwrap())
        };
        lines.iter().map(read).collect()
    };
    for strategy in ["table", "version", "for-update", "advisory"] {
        let lock = client(&format!("{}?strategy={strategy}", server.url()));
        // Two strategies share a table.
        server.sql("SELECT pg_stat_statements_reset()").unwrap();
        for _ in 0..ITERATIONS {
            grant(&lock, KEY).await.release().await.unwrap();
        }
        let before = counts();
        // The first use of a statement is not prepared, so it has another ID.
        for _ in 0..=ITERATIONS {
            Baseline::of(&lock, KEY).await.unwrap();
        }
        let after = counts();
        let run_by_baseline =
            |query: &&String| after[*query] - before.get(*query).unwrap_or(&0) >= ITERATIONS;
        let used: Vec<_> = after.keys().filter(run_by_baseline).collect();
        assert_eq!(used.len(), 2, "{strategy}: {used:?}");
        assert!(used.iter().all(|query| !before.contains_key(*query)), "{strategy}: {used:?}");
    }
}
