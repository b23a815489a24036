//! Checks a connection that has been idle before a request uses it.
//!
//! If the request itself went unanswered, a dropped connection would look like a slow commit, and
//! the request might have acquired a lock. The check has no effect, so it can be abandoned.

use std::time::Duration;

use lockkit_core::support::Outcome;

use super::connection::{Connection, DriverConnection};
use super::refusal;
use crate::common::table::TableName;
use crate::server::error::classify;
use crate::server::format::dialect::IS_PRIMARY;

/// The default idle time after which a connection is checked.
pub(super) const CHECK_AFTER: Duration = Duration::from_secs(1);

/// Whether `conn` is still open and its server still accepts writes. A former primary would also
/// answer reads, and could report a key as busy that has since been released.
///
/// # Cancel safety
/// After cancellation, the connection is unusable.
pub(super) async fn is_usable(conn: &mut Connection, table: &TableName) -> bool {
    if std::mem::take(&mut conn.refusals.needs_probe)
        && refusal::probe(&mut conn.driver, &conn.address, table).await.is_err()
    {
        return false;
    }
    let query = match conn.driver {
        // The setting is always on in a standby.
        DriverConnection::Postgres { .. } => {
            "SELECT (current_setting('transaction_read_only') = 'off')::int::bigint".to_owned()
        }
        DriverConnection::MySql(_) => format!("SELECT CAST({IS_PRIMARY} AS SIGNED)"),
    };
    match conn.driver.run_text(query).await {
        Ok(result) => result.number() != 0,
        Err(error) => classify(&conn.address, error).outcome == Outcome::Rejected,
    }
}
