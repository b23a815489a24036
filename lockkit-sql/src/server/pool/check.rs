//! Checks a connection that has been idle before a request uses it.
//!
//! If the request itself went unanswered, a dropped connection would look like a slow commit, and
//! the request might have acquired a lock. The check has no effect, so it can be abandoned.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use lockkit_core::support::Outcome;
use lockkit_core::{BootInstant, Priority};
use tokio::time::timeout;

use super::state::{Condition, Idle};
use super::{Shared, idle};
use crate::common::table::TableName;
use crate::server::driver::connection::{Connection, DriverConnection};
use crate::server::driver::refusal;
use crate::server::error::classify;
use crate::server::format::dialect::{Dialect, IS_PRIMARY, postgres_is_primary, server_id};

/// The idle time after which a connection is checked.
const CHECK_AFTER: Duration = Duration::from_secs(1);

/// The same for a renewal. It exceeds the usual renewal interval: a failed renewal is retried, so a
/// check would only add a request to each one.
const RENEWAL_CHECK_AFTER: Duration = Duration::from_secs(30);

impl Shared {
    pub(super) fn condition(
        &self,
        Idle { conn, since, .. }: &Idle<Box<Connection>>,
        priority: Priority,
        now: BootInstant,
    ) -> Condition {
        let idle_for = now.since(*since);
        let may_time_out =
            conn.settings.idle_timeout.is_some_and(|limit| idle_for >= limit * 3 / 4);
        let limit = if priority == Priority::Renewal { RENEWAL_CHECK_AFTER } else { CHECK_AFTER };
        // Discarding a new connection would only open another like it.
        if conn.is_reused && (may_time_out || self.connector.is_superseded(conn)) {
            Condition::Unusable
        } else if idle_for >= limit
            || conn.refusals.needs_probe
            || self.connector.has_failed_since(*since)
        {
            Condition::NeedsCheck
        } else {
            Condition::Ready
        }
    }

    /// Checks `conn`, and returns it to the pool if it is usable. An overdue check continues while the
    /// pool opens another connection. A handshake takes several round trips, so a check that it overtakes
    /// is dead rather than slow.
    pub(super) async fn check(self: Arc<Self>, mut conn: Box<Connection>) {
        let started = BootInstant::now();
        let deadline = self.connector.core.background_deadline();
        let usual = deadline.short_delay().max(self.inner.lock().round_trip * 2);
        let (was_overdue, is_usable) = {
            let mut check = pin!(deadline.limit(is_usable(&mut conn, self.connector.table())));
            if let Ok(result) = timeout(usual, &mut check).await {
                (false, result == Ok(true))
            } else {
                self.update(|inner| inner.state.on_check_overdue());
                let overtaken =
                    self.until(|inner| inner.newest > started || inner.state.is_closed());
                (true, matches!(select(check, pin!(overtaken)).await, Either::Left((Ok(true), _))))
            }
        };
        conn.is_reused = true;
        if !is_usable {
            self.verify_claims();
        }
        self.update(|inner| {
            if is_usable {
                inner.round_trip = BootInstant::now().since(started);
            } else {
                inner.state.on_failure(started);
            }
            inner.state.on_checked(was_overdue, is_usable.then(|| idle(conn)));
        });
    }
}

/// Whether `conn` is still open, and leads to the same server, which still accepts writes. A former primary
/// would also answer reads, and could report a key as busy that has since been released.
///
/// # Cancel safety
/// After cancellation, the connection is unusable.
async fn is_usable(conn: &mut Connection, table: &TableName) -> bool {
    if std::mem::take(&mut conn.refusals.needs_probe)
        && refusal::probe(&mut conn.driver, &conn.address, table).await.is_err()
    {
        return false;
    }
    let expected = conn.properties.server_id;
    let is_same =
        |dialect| expected.map_or_default(|id| format!(" AND {} = {id}", server_id(dialect)));
    let query = match conn.driver {
        DriverConnection::Postgres { .. } => {
            let is_primary = postgres_is_primary(conn.core.is_read_only());
            format!("SELECT ({is_primary}{})::int::bigint", is_same(Dialect::Postgres))
        }
        DriverConnection::MySql(_) => {
            format!("SELECT CAST({IS_PRIMARY}{} AS SIGNED)", is_same(Dialect::MySql))
        }
    };
    match conn.driver.run_text(query).await {
        Ok(result) => result.number() != 0,
        Err(error) => classify(&conn.address, error).outcome == Outcome::Rejected,
    }
}
