use std::fmt::Write as _;
use std::num::NonZeroU32;
use std::time::Duration;

use lockkit_core::{Claim, Key, Mode};

use super::mysql::MySqlRowLocks;
use super::postgres::{self, PostgresRowLocks};
use super::{ForUpdateSql, LockOwner, LockTimeout, MAX_PERMITS, StatementBatch, check_mode};
use crate::common::table::TableName;

fn permit(limit: u32) -> Mode {
    Mode::Permit { limit: NonZeroU32::new(limit).unwrap() }
}

/// The permit has a single slot, because a waiter picks one at random.
fn claims() -> [Claim; 3] {
    [Mode::Exclusive, Mode::Shared, permit(1)].map(|mode| {
        let mut claim = Claim::new(Key::new("k").unwrap(), mode, Duration::from_millis(2500));
        claim.token = "0123456789abcdef0123456789abcdef".parse().unwrap();
        claim
    })
}

fn batches(sql: &dyn ForUpdateSql) -> Vec<StatementBatch> {
    let slice = |quiet| LockTimeout::Slice { length: Duration::from_millis(250), quiet };
    let mut batches = vec![sql.check(LockOwner { server: 7, session: 8 })];
    for claim in &claims() {
        for wait in [LockTimeout::NoWait, slice(false), slice(true)] {
            batches.push(sql.acquire(claim, wait, false));
        }
        batches.extend([sql.undo(claim), sql.create_slots(claim), sql.detect_sweep(claim)]);
    }
    batches
}

fn render(sql: &dyn ForUpdateSql, batches: &[StatementBatch]) -> String {
    let mut all = format!("{};\n", sql.settings(&claims()[0]).text);
    for StatementBatch { text, condition, needs_confirmation } in batches {
        writeln!(all, "{text}; -- {condition:?}, confirmed: {needs_confirmation}").unwrap();
    }
    all
}

/// FROZEN: any change must remain compatible with older clients that lock the same rows.
#[test]
fn golden_postgres_statements() {
    let table = TableName::new("t").unwrap();
    let sql = PostgresRowLocks(table.clone());
    let mut batches = batches(&sql);
    for claim in &claims() {
        batches.extend([postgres::relock(&table, claim, "TOKEN"), postgres::release_pooled(claim)]);
    }
    assert_eq!(render(&sql, &batches), include_str!("golden/postgres.sql"));
}

/// FROZEN: any change must remain compatible with older clients that lock the same rows.
#[test]
fn golden_mysql_statements() {
    let sql = MySqlRowLocks(TableName::new("t").unwrap());
    assert_eq!(render(&sql, &batches(&sql)), include_str!("golden/mysql.sql"));
}

#[test]
fn the_number_of_permits_is_limited() {
    assert!(check_mode(permit(MAX_PERMITS)).is_ok());
    assert!(check_mode(permit(MAX_PERMITS + 1)).is_err());
}
