//! A demoted primary accepts no write of a claim, whether it is sent alone or in a batch.
//!
//! The single-threaded runtime puts concurrent requests into one batch.

use std::time::Duration;

use conformance_tests::servers::{MariaDb, Postgres};
use futures_util::future::join_all;
use lockkit_core::testing::batch_every_request;
use lockkit_core::{Contender, Deadline, DistributedLock, Mode, Stage};
use lockkit_sql::SqlLock;

use crate::common::server::*;
use crate::common::{OP_TIMEOUT, claim, try_once};

const TTL: Duration = Duration::from_secs(600);

/// One claim is sent alone, and several are sent in a batch.
const CLAIM_COUNTS: [usize; 2] = [1, 3];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Write {
    Acquire,
    Renew,
    Release,
}

impl Write {
    /// Returns the claims to send this write for, on keys that start with `prefix`.
    async fn prepare(self, lock: &SqlLock, prefix: &str, count: usize) -> Vec<Box<dyn Contender>> {
        let contend = |n| lock.contend(claim(&format!("{prefix} {n}"), Mode::Exclusive, TTL));
        let mut claims: Vec<_> = (0..count).map(contend).collect();
        for claim in &mut claims {
            try_once(claim).await.unwrap();
        }
        if self != Self::Acquire {
            return claims;
        }

        for claim in &mut claims {
            claim.release(Deadline::after(OP_TIMEOUT)).await.unwrap();
        }
        (0..count).map(contend).collect()
    }

    /// Even "busy" or "gone" counts as a result, because only the new primary can know that.
    async fn has_result(self, claim: &mut Box<dyn Contender>) -> bool {
        match self {
            Self::Acquire => {
                claim.attempt(Stage::First, Deadline::after(SHORT_TIMEOUT)).await.is_ok()
            }
            Self::Renew => claim.renew(Deadline::after(SHORT_TIMEOUT)).await.is_ok(),
            Self::Release => claim.release(Deadline::after(SHORT_TIMEOUT)).await.is_ok(),
        }
    }
}

fn set_read_only(db: &Db, is_read_only: bool) {
    let value = if is_read_only { "on" } else { "off" };
    match db {
        Db::Postgres(server) => server.reconfigure("default_transaction_read_only", value).unwrap(),
        Db::MariaDb(_) => drop(db.sql(&format!("SET GLOBAL read_only = {value}"))),
    }
}

/// Demotes the server just before each write, so that no check of an idle connection detects that first.
/// Returns the writes that have changed a row.
async fn assert_every_write_fails(db: &Db) -> Vec<String> {
    let mut changes = Vec::new();
    for (strategy, table) in LEASE_STRATEGIES {
        for write in [Write::Acquire, Write::Renew, Write::Release] {
            for count in CLAIM_COUNTS {
                let name = format!("{strategy} {write:?} of {count}");
                let lock = db.client(&format!("strategy={strategy}&{NO_GRACE_PERIOD}"));
                grant(&lock, "creates the table").await.release().await.unwrap();
                if count > 1 {
                    batch_every_request(lock.core());
                }
                let mut claims = write.prepare(&lock, &name, count).await;
                let rows =
                    format!("SELECT ends FROM {table} WHERE name LIKE '{name}%' ORDER BY name");
                let before = db.sql(&rows);
                assert_eq!(before.len(), count, "{name}");

                set_read_only(db, true);
                let results =
                    join_all(claims.iter_mut().map(|claim| write.has_result(claim))).await;
                assert!(!results.contains(&true), "the demoted primary has served `{name}`");

                // A sweep may delete a released row, so only a new expiry counts.
                if db.sql(&rows).iter().any(|ends| !before.contains(ends)) {
                    changes.push(name);
                }
                set_read_only(db, false);
            }
        }
    }
    changes
}

fn mariadb(binlog_format: &str) -> Db {
    Db::MariaDb(
        MariaDb::builder().binary_log().set("binlog-format", binlog_format).start().unwrap(),
    )
}

#[tokio::test]
async fn postgres_rejects_every_write() {
    let changes = assert_every_write_fails(&Db::Postgres(Postgres::start().unwrap())).await;
    assert!(changes.is_empty(), "written on the demoted primary: {changes:?}");
}

/// `read_only` does not stop the writes of `root`, and one would make the server diverge from the new
/// primary.
#[tokio::test]
async fn mysql_rejects_every_write_of_a_privileged_user() {
    let changes = assert_every_write_fails(&mariadb("MIXED")).await;
    assert!(changes.is_empty(), "written on the demoted primary: {changes:?}");
}

/// These writes cannot have a guard, so they take effect, and only the check after them fails.
#[tokio::test]
async fn mysql_confirms_no_write_with_statement_replication() {
    assert_every_write_fails(&mariadb("STATEMENT")).await;
}
