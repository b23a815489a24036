//! Detects server configurations that weaken mutual exclusion.
//!
//! Every check yields a [`Finding`]. Connect warnings, `Require` and `lockkit doctor` all read the
//! same findings.

pub(super) mod identity;
mod mysql;
mod postgres;
pub(crate) mod privileges;
pub(crate) mod probe;
mod standby_names;

use lockkit_core::{Core, Result, Server};

use self::identity::Identity;
use self::probe::Queryable;
use crate::common::strategy::Strategy;
use crate::server::config::location::Location;
use crate::server::error::SqlError;
use crate::server::format::dialect::Dialect;

/// The client's options that decide which configurations are safe.
#[derive(Debug)]
pub(crate) struct Usage {
    pub(crate) location: Location,
    pub(crate) strategy: Strategy,
    /// `durability=relaxed`.
    pub(crate) relaxed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Severity {
    /// Only `doctor` prints it.
    Detail,
    /// Like `Detail`, but it fails `failover-safe`.
    Unverified,
    Warning,
    /// Like `Warning`, but it fails `failover-safe`.
    FailoverRisk,
}

/// The result of one check.
#[derive(Debug)]
pub(crate) struct Finding {
    severity: Severity,
    /// The name of the check in the output of `doctor`.
    topic: &'static str,
    /// Warnings are deduplicated by text, so it contains no counters.
    text: String,
}

impl Finding {
    fn new(severity: Severity, topic: &'static str, text: impl Into<String>) -> Self {
        Self { severity, topic, text: text.into() }
    }

    fn warning(topic: &'static str, text: impl Into<String>) -> Self {
        Self::new(Severity::Warning, topic, text)
    }

    fn non_durable_commits(cause: &str, remedy: &str) -> Self {
        let text = format!(
            "the server acknowledges grants before they are on disk ({cause}): after a crash, two \
             clients can hold the same key; {remedy}"
        );
        Self::warning("backend", text)
    }

    fn safe_replication(text: &str) -> Self {
        Self::new(Severity::Detail, "role", text)
    }

    fn unsafe_replication(cause: &str, remedy: &str) -> Self {
        let text =
            format!("{cause}: after a failover, two clients can hold the same key; {remedy}");
        Self::new(Severity::FailoverRisk, "role", text)
    }

    fn unknown_replication(privilege: &str) -> Self {
        let text = format!(
            "cannot determine whether replication is synchronous; the check needs {privilege}"
        );
        Self::new(Severity::Unverified, "role", text)
    }

    /// Checks the type of the lock table's key column.
    fn key_type(key_type: &str) -> Self {
        if matches!(key_type, "bytea" | "varbinary" | "binary" | "blob") {
            return Self::new(Severity::Detail, "collation", "names are compared byte by byte");
        }
        let text = format!(
            "the table's column `name` has the type `{}`, so a collation decides whether two keys \
             are the same lock; create the table with `lockkit schema`",
            key_type.escape_debug()
        );
        Self::warning("collation", text)
    }

    /// Emits the finding if it is a warning.
    ///
    /// # Errors
    /// If the client requires failover safety, and the finding contradicts that.
    pub(super) fn publish(&self, core: &Core) -> Result<()> {
        match self.severity {
            Severity::FailoverRisk => return core.report_failover_risk(&self.text),
            Severity::Unverified if core.requires_failover_safety() => {
                return core.report_failover_risk(&self.text);
            }
            Severity::Warning => core.warn(self.text.as_str()),
            Severity::Detail | Severity::Unverified => {}
        }
        Ok(())
    }

    /// Like [`publish`](Self::publish), where there is no connection to refuse.
    pub(super) fn publish_as_warning(&self, core: &Core) {
        if self.publish(core).is_err() {
            core.warn(self.text.as_str());
        }
    }

    /// Adds the finding to `server`. It has the same text as its warning, so `doctor` prints it
    /// once.
    pub(crate) fn describe(self, server: &mut Server) {
        let list = match self.severity {
            Severity::Detail | Severity::Unverified => &mut server.facts,
            Severity::Warning | Severity::FailoverRisk => &mut server.dangers,
        };
        list.push((self.topic, self.text));
    }
}

/// The results of the checks on one server.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) findings: Vec<Finding>,
    pub(super) identity: Identity,
}

impl Report {
    /// [Publishes](Finding::publish) every finding, and returns the first error.
    pub(super) fn publish(&self, core: &Core) -> Result<()> {
        let results: Vec<_> = self.findings.iter().map(|finding| finding.publish(core)).collect();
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
