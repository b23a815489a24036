//! Detects server configurations that weaken mutual exclusion.
//!
//! Every check yields a [`Finding`]. Connect warnings, `Require` and `lockkit doctor` all read the
//! same findings.
//!
//! The check of replication passes under these conditions:
//!
//! - **PostgreSQL:** every standby is synchronous (not just `potential`) or in an `ANY` quorum. An inactive
//!   physical slot counts as a standby. `synchronous_commit` is not `local`, nor `off` behind a pooler. If
//!   a WAL archiver or a logical consumer is connected, `synchronous_standby_names` lists the standbys by
//!   name. An archiver is mistaken for a standby unless it is named `pg_receivewal` or
//!   `barman_receive_wal`.
//! - **MySQL and MariaDB:** every reader of the binary log, including change data capture, is currently
//!   semi-synchronous, and the primary is not itself a replica. A writable replica is only a warning,
//!   unless the URL also lists its source, because it looks like the active server of an active-passive
//!   pair.
//!
//! `lockkit doctor` cannot identify replicas, so it compares the number of read-only hosts with the
//! primary's number of replicas. Its verdict is unknown if the URL has more, or if one belongs to another
//! cluster.

pub(super) mod identity;
pub(crate) mod incarnation;
mod mysql;
mod mysql_table;
mod postgres;
pub(crate) mod privileges;
mod standby_names;
pub(super) mod user_schemas;

use lockkit_core::support::{Check, Finding, Level, Status};
use lockkit_core::{Core, Result};

use self::identity::Identity;
use self::incarnation::Found;
use crate::common::strategy::Strategy;
use crate::server::config::location::Location;
use crate::server::driver::probe::Queryable;
use crate::server::error::SqlError;
use crate::server::format::dialect::Dialect;

/// The client's options that decide which configurations are safe.
#[derive(Debug)]
pub(crate) struct Usage {
    pub(crate) location: Location,
    pub(crate) strategy: Strategy,
    /// `durability=relaxed`.
    pub(crate) relaxed: bool,
    /// Whether locks use the table.
    pub(crate) has_table: bool,
}

impl Usage {
    fn is_held_by_connection(&self) -> bool {
        matches!(self.strategy, Strategy::ForUpdate | Strategy::Advisory)
    }
}

/// Whether none of `findings` is about writes that a crash can lose.
fn syncs_commits(findings: &[Finding]) -> bool {
    !findings.iter().any(|finding| matches!(finding.check, Check::NoFsync | Check::FsyncInterval))
}

/// Whether `findings` confirm that no replica can lack a grant.
fn passes_replication(findings: &[Finding]) -> bool {
    findings.iter().any(|each| each.check == Check::Replication && each.status == Status::Passed)
}

fn non_durable_commits(setting: &str, remedy: &str) -> Finding {
    let cause = format!(
        "the server acknowledges grants before they are on disk ({setting}): after a crash, two \
         clients can hold the same key"
    );
    Finding::warning(Check::FsyncInterval, cause, remedy).topic("backend")
}

fn safe_replication(text: &str) -> Finding {
    Finding::new(Check::Replication, Status::Passed, text)
}

fn unsafe_replication(cause: &str, remedy: &str) -> Finding {
    let cause = format!("{cause}: after a failover, two clients can hold the same key");
    Finding::warning(Check::Replication, cause, remedy).level(Level::FailoverRisk)
}

fn unknown_replication(privilege: &str) -> Finding {
    let cause = "cannot determine whether replication is synchronous";
    let finding = Finding::new(Check::Replication, Status::NotChecked, cause);
    finding.remedy(format!("the check needs {privilege}")).level(Level::Unverified)
}

/// Checks the type of the lock table's key column.
fn key_type(key_type: &str) -> Finding {
    if matches!(key_type, "bytea" | "varbinary" | "binary" | "blob") {
        return Finding::new(Check::Collation, Status::Passed, "names are compared byte by byte");
    }
    let cause = format!(
        "the table's column `name` has the type `{}`, so a collation decides whether two keys are \
         the same lock",
        key_type.escape_debug()
    );
    Finding::warning(Check::Collation, cause, "create the table with `lockkit schema`")
}

/// The results of the checks on one server.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) findings: Vec<Finding>,
    pub(super) identity: Identity,
    /// The number of its connected replicas, unless that is unknown or it belongs to a cluster.
    pub(super) replicas: Option<u64>,
    /// Whether the default `search_path` can lead another user to another lock table.
    pub(super) may_split_table: bool,
    pub(crate) incarnation: Option<Found>,
}

impl Report {
    /// [Reports](Core::report) every finding, and returns the first error.
    pub(super) fn publish(&self, core: &Core) -> Result<()> {
        // A client that issues no fencing tokens needs no privilege on their sequence.
        let applies = |each: &&Finding| !core.is_read_only() || each.check != Check::TokenSequence;
        let findings = self.findings.iter().filter(applies);
        let results: Vec<_> = findings.map(|finding| core.report(finding)).collect();
        results.into_iter().collect()
    }
}

/// Checks the server that `session` is connected to, skipping the queries that the server rejects.
///
/// # Errors
/// If the connection fails or the server cancels a query.
pub(super) async fn check(
    session: &mut impl Queryable,
    dialect: Dialect,
    usage: &Usage,
    pooled: bool,
) -> Result<Report, SqlError> {
    match dialect {
        Dialect::Postgres => postgres::check(session, usage, pooled).await,
        Dialect::MySql => mysql::check(session, usage).await,
    }
}

/// Reads only the incarnation, for a connection that skips the [`check`].
///
/// # Errors
/// Same as [`check`].
pub(super) async fn read_incarnation(
    session: &mut impl Queryable,
    dialect: Dialect,
    usage: &Usage,
) -> Result<Option<Found>, SqlError> {
    match dialect {
        Dialect::Postgres => postgres::read_incarnation(session, usage).await,
        Dialect::MySql => mysql::read_incarnation(session, usage).await,
    }
}
