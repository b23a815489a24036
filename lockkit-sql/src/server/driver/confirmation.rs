//! Confirms that a commit has reached the synchronous replicas.
//!
//! If a commit's wait for a replica is cancelled, as query killers do, PostgreSQL and MariaDB still
//! report success. A former primary could then keep granting and renewing locks. PostgreSQL adds a
//! warning to that response. Where the client cannot [receive](super::warnings) it, and on MariaDB, it
//! reads the state of replication after the commit. MySQL's wait cannot be cancelled.
//!
//! A commit that is only slow is confirmed like any other. Behind a pooler, `client_min_messages`
//! is known only from the time of connecting. A client that can see neither the warning nor the
//! standbys' positions only requires that enough WAL senders are connected.
//!
//! A client that cannot confirm a commit of 1 s or longer warns, or fails the request under
//! `failover-safe`. On MariaDB, confirmation costs a round trip and needs a connected semi-synchronous
//! replica. It relies on the server to count a killed wait in `Rpl_semi_sync_master_no_tx`, as version
//! 10.11.19 does. A refused try needs no replica, and writes nothing to the binary log unless
//! `binlog_format` is `STATEMENT`.

use std::future::poll_fn;
use std::pin::pin;
use std::time::{Duration, Instant};

use super::connection::{Connection, DriverConnection, QueryResult, Request};
use super::demotion::GuardedRequest;
use super::probe::Values;
use super::warnings;
use crate::server::error::{Code, SqlError, check_failed};
use crate::server::format::statement::WriteEvidence;

/// A commit that takes this long is checked even if replication was not synchronous before. Query
/// killers count whole seconds.
const SLOW_COMMIT: Duration = Duration::from_secs(1);

/// The bounds of the interval at which the positions of PostgreSQL's standbys are read.
const MIN_POLL: Duration = Duration::from_millis(1);
const MAX_POLL: Duration = Duration::from_millis(50);

/// The columns for [`ReplicaWait::Postgres`], in the order of its fields.
pub(super) const POSTGRES_COLUMNS: &str = "\
    (current_setting('synchronous_standby_names') <> '')::int::bigint, \
    has_function_privilege('pg_stat_get_wal_senders()', 'EXECUTE')::int::bigint, \
    (current_setting('client_min_messages') <> 'error')::int::bigint";

/// The statements whose rows [`ReplicaWait::mariadb`] reads.
pub(super) const MARIADB_STATUS: &str = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master%'; \
    SHOW GLOBAL VARIABLES WHERE variable_name IN ('rpl_semi_sync_master_wait_no_slave', 'log_bin')";

/// Whether a server's commits wait for a replica, as last read on one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplicaWait {
    Postgres {
        enabled: bool,
        /// Whether the user may list the WAL senders, as all users may by default.
        may_list_senders: bool,
        /// Whether the server sends warnings to this session, as it does by default.
        sends_warnings: bool,
    },
    MariaDb {
        enabled: bool,
        /// The server's count of commits that no replica has acknowledged.
        unacknowledged: Option<u64>,
    },
    MySql,
}

impl ReplicaWait {
    pub(super) fn mariadb(status: &Values) -> Self {
        let get = |name| status.get(&format!("rpl_semi_sync_master_{name}"));
        Self::MariaDb {
            // Without a binary log, no commit waits for a replica.
            enabled: get("status") == Some("ON")
                && status.get("log_bin") == Some("ON")
                && (has_replica(status) || get("wait_no_slave") == Some("ON")),
            unacknowledged: get("no_tx").and_then(|count| count.parse().ok()),
        }
    }

    /// A slow commit is always checked, because replication may have become synchronous.
    fn needs_check(self, is_slow: bool) -> bool {
        match self {
            Self::Postgres { enabled, .. } | Self::MariaDb { enabled, .. } => enabled || is_slow,
            Self::MySql => false,
        }
    }
}

/// A request that is ready to be sent on one connection.
pub(crate) struct ConfirmedRequest {
    request: GuardedRequest,
    needs_confirmation: bool,
    evidence: WriteEvidence,
}

impl ConfirmedRequest {
    pub(crate) fn new(conn: &Connection, request: Request<'_>, needs_confirmation: bool) -> Self {
        let evidence = match request {
            Request::Statement(statement, _) => statement.write_evidence,
            Request::Text(_) | Request::Ping => WriteEvidence::AffectedRows,
        };
        let request = GuardedRequest::new(conn, request, needs_confirmation);
        Self { request, needs_confirmation, evidence }
    }

    /// Sends the request, and confirms its commit if it needs that and has changed a row.
    ///
    /// # Errors
    /// An unconfirmed commit has an unknown outcome, and the code [`Code::Unconfirmed`] if the
    /// session is still usable.
    ///
    /// # Cancel safety
    /// Once polled, the request may take effect. After cancellation, the connection is unusable.
    pub(crate) async fn send_confirmed(
        self,
        conn: &mut Connection,
    ) -> Result<QueryResult, SqlError> {
        let start = Instant::now();
        let wait = conn.properties.replica_wait;
        let may_warn = matches!(wait, ReplicaWait::Postgres { sends_warnings: true, .. });
        // The request can move to a thread on which the client cannot listen.
        let mut has_listened = self.needs_confirmation && may_warn;
        let mut warned = false;
        let result = {
            let mut request = pin!(self.request.send_guarded(conn));
            let request = poll_fn(|cx| {
                if !has_listened {
                    return request.as_mut().poll(cx);
                }
                let is_slow = start.elapsed() >= SLOW_COMMIT;
                let (polled, has_warning) = warnings::listen(is_slow, || request.as_mut().poll(cx));
                has_listened = has_warning.is_some();
                warned |= has_warning == Some(true);
                polled
            });
            request.await?
        };
        let has_written = result.may_have_written(self.evidence);
        if !self.needs_confirmation || !has_written || (has_listened && !warned) {
            return Ok(result);
        }
        let is_slow = start.elapsed() >= SLOW_COMMIT;
        if warned || wait.needs_check(is_slow) {
            // Boxed to keep the future small in the common case.
            Box::pin(confirm(conn, is_slow, warned)).await?;
        }
        Ok(result)
    }
}

async fn confirm(conn: &mut Connection, is_slow: bool, warned: bool) -> Result<(), SqlError> {
    let driver = &mut conn.driver;
    let wait = &mut conn.properties.replica_wait;
    let doubt = match wait {
        ReplicaWait::Postgres { enabled, may_list_senders, .. } => {
            let standbys = read_standbys(driver, enabled, *may_list_senders, warned).await;
            standbys.map(|standbys| match standbys {
                Standbys::Confirmed => None,
                Standbys::Missing => Some(NO_REPLICA),
                _ if warned => Some(WARNED),
                _ if !is_slow => None,
                _ if conn.core.requires_failover_safety() => Some(UNVERIFIED),
                _ => {
                    conn.core
                        .warn(format!("a commit on {} took long, and {UNVERIFIED}", conn.address));
                    None
                }
            })
        }
        _ => check_mariadb(driver, wait).await,
    };
    let address = &conn.address;
    let failed = |error| check_failed(address, "reading the state of replication", error);
    let Some(cause) = doubt.map_err(failed)? else { return Ok(()) };
    let message = format!("cannot confirm a commit on {address}: {cause}");
    Err(SqlError::unknown(message).with_code(Code::Unconfirmed))
}

const NO_REPLICA: &str = "a synchronous replica is not connected";
const NOT_ACKNOWLEDGED: &str = "a synchronous replica has not acknowledged all commits";
const WARNED: &str = "the server sent a warning, as it does when the wait for a synchronous standby \
                      is cancelled";
const UNVERIFIED: &str = "the client cannot see whether its wait for a synchronous standby was \
    cancelled; grant `pg_read_all_stats`, or install a `tracing` subscriber and keep \
    `client_min_messages` at `warning` or lower";

/// What the state of replication shows about the session's last commit.
enum Standbys {
    /// They have it, or no commit waits for them.
    Confirmed,
    /// Too few are connected.
    Missing,
    /// Only a user with `pg_read_all_stats` sees their positions.
    Unknown,
}

/// Waits until the standbys have the commit, if their positions are visible. If the server has
/// `warned`, they are read only once.
async fn read_standbys(
    driver: &mut DriverConnection,
    enabled: &mut bool,
    may_list_senders: bool,
    warned: bool,
) -> Result<Standbys, sqlx::Error> {
    if !*enabled {
        // Some managed services have no standbys, and reject the functions below.
        let query = format!("SELECT {POSTGRES_COLUMNS}");
        *enabled = driver.run_text(query).await?.number() != 0;
        if !*enabled {
            return Ok(Standbys::Confirmed);
        }
    }
    // This is at or after the commit, so the standbys may need a moment to reach it.
    let mut position = "pg_current_wal_flush_lsn() - '0/0'".to_owned();
    let mut delay = Duration::ZERO;
    loop {
        let result = driver.run_text(standbys_at(&position, may_list_senders)).await?;
        let row = result.rows.first().ok_or(sqlx::Error::RowNotFound)?;
        let required = row.int(0)?;
        let senders = row.int(1)?;
        let visible = row.int(2)?;
        *enabled = required > 0;
        if row.int(3)? >= required {
            return Ok(Standbys::Confirmed);
        } else if may_list_senders && senders < required {
            return Ok(Standbys::Missing);
        } else if visible == 0 || warned {
            return Ok(Standbys::Unknown);
        }
        position = row.int(4)?.to_string();
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        delay = (delay * 2).clamp(MIN_POLL, MAX_POLL);
    }
}

/// Returns the number of standbys that a commit waits for; the numbers of WAL senders, of those
/// whose state is visible, and of synchronous ones that have reached `position`; and `position`,
/// which is an expression for an offset in the WAL.
fn standbys_at(position: &str, may_list_senders: bool) -> String {
    let senders = if may_list_senders {
        "pg_stat_get_wal_senders()"
    } else {
        "json_to_record('{}') AS (pid int, sync_state text, write_lsn pg_lsn, flush_lsn pg_lsn)"
    };
    format!(
        "SELECT CASE WHEN names = '' OR level IN ('off', 'local') THEN 0 \
         ELSE coalesce(substring(names FROM '([0-9]+)[[:space:]]*[(]')::bigint, 1) END, \
         count(pid), count(sync_state), count(*) FILTER (WHERE sync_state IN ('sync', 'quorum') \
         AND CASE level WHEN 'remote_write' THEN write_lsn ELSE flush_lsn END - '0/0' >= target), \
         target FROM (SELECT current_setting('synchronous_standby_names') AS names, \
         current_setting('synchronous_commit') AS level, ({position})::bigint AS target) AS s \
         LEFT JOIN {senders} ON true GROUP BY names, level, target"
    )
}

/// Returns the reason to doubt the commit, if there is one. The count includes other sessions'
/// commits, because one session waits for a whole group of commits.
async fn check_mariadb(
    driver: &mut DriverConnection,
    wait: &mut ReplicaWait,
) -> Result<Option<&'static str>, sqlx::Error> {
    let status = Values::from_rows(&driver.run_text(MARIADB_STATUS.to_owned()).await?.rows)?;
    let before = std::mem::replace(wait, ReplicaWait::mariadb(&status));
    Ok(match (before, *wait) {
        (_, ReplicaWait::MariaDb { enabled: false, .. }) => None,
        _ if !has_replica(&status) => Some(NO_REPLICA),
        (
            ReplicaWait::MariaDb { unacknowledged: before, .. },
            ReplicaWait::MariaDb { unacknowledged: after, .. },
        ) if before == after => None,
        _ => Some(NOT_ACKNOWLEDGED),
    })
}

fn has_replica(status: &Values) -> bool {
    status.get("rpl_semi_sync_master_clients").is_some_and(|count| count != "0")
}
