//! Finds the statements that the server is running on this client's tables.
//!
//! Session IDs would not work behind a pooler, so statements are found by the name of the table.
//! Users need no privilege to see their own sessions.

use std::time::Duration;

use lockkit_core::support::{Outcome, rounded};

use super::connection::Connection;
use super::connector::Connector;
use super::deployment::probe::Queryable;
use crate::server::error::SqlError;
use crate::server::format::dialect::Dialect;

/// A kind of statement.
#[derive(Debug, Clone, Copy)]
pub(super) enum Activity {
    /// It waits for its commit or for the whole table. Any other write would wait too, unlike with a
    /// locked row.
    Stalled,
    /// It does anything but wait for a lock's holder.
    Running,
}

/// Returns the age of the oldest such statement, or `None` if none is visible.
pub(super) async fn oldest(
    connector: &Connector,
    conn: &mut Connection,
    activity: Activity,
) -> Result<Option<Duration>, SqlError> {
    let query = query(connector.dialect, connector.table().as_str(), activity);
    let limit = connector.connect_timeout().max(connector.core.silence_limit());
    match tokio::time::timeout(limit, conn.query(&query)).await {
        Ok(Ok(result)) => Ok(u64::try_from(result.number()).ok().map(Duration::from_millis)),
        Ok(Err(error)) if error.outcome == Outcome::Rejected => Ok(None),
        Ok(Err(error)) => Err(error.with_outcome(Outcome::NotSent)),
        Err(_) => {
            let text = format!(
                "connection to {} timed out after {limit:?}",
                conn.address,
                limit = rounded(limit)
            );
            Err(SqlError::not_sent(text))
        }
    }
}

/// Returns the age in milliseconds, or -1. MySQL counts whole seconds, which are rounded up.
fn query(dialect: Dialect, table: &str, activity: Activity) -> String {
    let condition = match (dialect, activity) {
        (Dialect::Postgres, Activity::Stalled) => {
            "wait_event ~* '^(SyncRep|WAL(Write|Sync)|relation$)'"
        }
        (Dialect::Postgres, Activity::Running) => {
            "state = 'active' AND pid <> pg_backend_pid() \
             AND coalesce(wait_event, '') !~* '^(advisory|transactionid|tuple|Client)'"
        }
        (Dialect::MySql, Activity::Stalled) => "LOWER(state) REGEXP 'commit|query end|^waiting'",
        (Dialect::MySql, Activity::Running) => {
            "id <> CONNECTION_ID() AND (LOWER(state) REGEXP 'commit|query end|^waiting' \
             OR info NOT REGEXP 'GET_LOCK|SLEEP|FOR UPDATE|FOR SHARE|IN SHARE MODE')"
        }
    };
    match dialect {
        Dialect::Postgres => format!(
            "SELECT coalesce(max(date_part('epoch', clock_timestamp() - query_start)) * 1000, -1)\
             ::bigint FROM pg_stat_activity WHERE strpos(query, '{table}') > 0 AND {condition}"
        ),
        Dialect::MySql => format!(
            "SELECT CAST(COALESCE(MAX((time * 1000 + 999) /*M! * 0 + time_ms */), -1) AS SIGNED) \
             FROM information_schema.processlist WHERE LOCATE('{table}', info) > 0 AND {condition}"
        ),
    }
}
