//! Detects server configurations that weaken mutual exclusion. The checks run on each new
//! connection and for `lockkit doctor`.

mod mysql;
mod postgres;
pub(crate) mod privileges;
pub(crate) mod probe;
mod standby_names;

use lockkit_core::{Core, LeaseKind, Result, Server};

use self::probe::Queryable;
use crate::server::config::location::Location;
use crate::server::error::SqlError;
use crate::server::format::dialect::Dialect;

/// Whether a failover can lose a committed grant. Each variant has a message for the user.
#[derive(Debug)]
enum Replication {
    Safe(&'static str),
    Risk(String),
    Unknown(String),
}

impl Replication {
    fn risk(cause: &str, remedy: &str) -> Self {
        Self::Risk(format!(
            "{cause}: after a failover, two clients can hold the same key; {remedy}"
        ))
    }

    fn unknown(privilege: &str) -> Self {
        Self::Unknown(format!(
            "cannot determine whether replication is synchronous; the check needs {privilege}"
        ))
    }
}

/// The results of the checks. Warnings are deduplicated by text, so they contain no counters.
#[derive(Debug)]
pub(crate) struct Report {
    replication: Replication,
    /// Whether PostgreSQL's `synchronous_standby_names` is set.
    pub(crate) has_synchronous_standbys: bool,
    /// Pairs of topic and message, as in [`Server`].
    details: Vec<(&'static str, String)>,
    warnings: Vec<(&'static str, String)>,
}

/// Checks the server that `session` is connected to, skipping the queries that the server rejects.
///
/// # Errors
/// If the connection fails or the server cancels a query.
pub(crate) async fn check(
    session: &mut impl Queryable,
    dialect: Dialect,
    location: &Location,
    lease: LeaseKind,
) -> Result<Report, SqlError> {
    match dialect {
        Dialect::Postgres => postgres::check(session, location).await,
        Dialect::MySql => mysql::check(session, location, lease).await,
    }
}

impl Report {
    fn new(replication: Replication) -> Self {
        Self {
            replication,
            has_synchronous_standbys: false,
            details: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Checks the type of the key column, which is `None` if the table does not exist yet.
    fn check_key_type(&mut self, key_type: Option<&str>) {
        match key_type {
            None => {}
            Some("bytea" | "varbinary" | "binary" | "blob") => {
                self.details.push(("collation", "names are compared byte by byte".to_owned()));
            }
            Some(other) => self.warnings.push((
                "collation",
                format!(
                    "the table's column `name` has the type `{}`, so a collation decides whether \
                     two keys are the same lock; create the table with `lockkit schema`",
                    other.escape_debug()
                ),
            )),
        }
    }

    /// Emits the warnings.
    ///
    /// # Errors
    /// If the client requires failover safety and the server is not known to provide it.
    pub(crate) fn publish(&self, core: &Core) -> Result<()> {
        for (_, warning) in &self.warnings {
            core.warn(warning.as_str());
        }
        match &self.replication {
            Replication::Risk(risk) => core.report_failover_risk(risk),
            Replication::Unknown(reason) if core.requires_failover_safety() => {
                core.report_failover_risk(reason)
            }
            Replication::Safe(_) | Replication::Unknown(_) => Ok(()),
        }
    }

    /// Adds the results to `server`. They have the same text as the warnings, so `doctor` prints
    /// each once.
    pub(crate) fn describe(self, server: &mut Server) {
        match self.replication {
            Replication::Safe(text) => server.facts.push(("role", text.to_owned())),
            Replication::Unknown(text) => server.facts.push(("role", text)),
            Replication::Risk(text) => server.dangers.push(("role", text)),
        }
        server.facts.extend(self.details);
        server.dangers.extend(self.warnings);
    }
}
