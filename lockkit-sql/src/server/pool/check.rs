//! Checks a connection that has been idle before a request uses it.
//!
//! If the request itself went unanswered, a dropped connection would look like a slow commit, and
//! the request might have acquired a lock. The check has no effect, so it can be abandoned. The same is true
//! of a read, which can therefore be [sent with the check](Pool::read_with_check).

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use lockkit_core::support::Outcome;
use lockkit_core::{BootInstant, Priority};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::state::{Condition, Idle};
use super::{Pool, Shared, idle, spawn};
use crate::common::table::TableName;
use crate::server::driver::connection::{Connection, DriverConnection, QueryResult};
use crate::server::driver::refusal;
use crate::server::error::classify;
use crate::server::format::dialect::{Dialect, IS_PRIMARY, postgres_is_primary, server_id};

/// The idle time after which a connection is checked.
const CHECK_AFTER: Duration = Duration::from_secs(1);

/// The same for a renewal. It exceeds the usual renewal interval: a failed renewal is retried, so a
/// check would only add a request to each one.
const RENEWAL_CHECK_AFTER: Duration = Duration::from_secs(30);

/// Statements without an effect that follow a check in its request.
pub(super) struct Read {
    sql: String,
    reply: oneshot::Sender<QueryResult>,
}

enum Verdict {
    Unusable,
    /// Has the result of the check's [`Read`], if that has succeeded.
    Usable(Option<QueryResult>),
}

impl Pool {
    /// Sends `sql`, which has no effect, with the check for which it would otherwise have to wait. Returns
    /// `None` if no check is due, or if the request fails or is overdue.
    ///
    /// # Cancel safety
    /// Cancel-safe. The check continues.
    pub(crate) async fn read_with_check(
        &self,
        sql: &str,
        priority: Priority,
    ) -> Option<QueryResult> {
        let shared = &self.0;
        let now = BootInstant::now();
        let condition = |idle: &Idle<_>| shared.condition(idle, priority, now);
        let conn = shared.inner.lock().state.begin_check(priority, condition)?;

        let (reply, result) = oneshot::channel();
        spawn(Arc::clone(shared).check(conn, Some(Read { sql: sql.to_owned(), reply })));
        result.await.ok()
    }
}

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
    pub(super) async fn check(self: Arc<Self>, mut conn: Box<Connection>, read: Option<Read>) {
        let started = BootInstant::now();
        let deadline = self.connector.core.background_deadline();
        let usual = deadline.short_delay().max(self.inner.lock().round_trip * 2);
        let (sql, mut reply) = read.map(|read| (read.sql, read.reply)).unzip();
        let (was_overdue, verdict) = {
            let mut check = pin!(deadline.limit(run(&mut conn, self.connector.table(), sql)));
            if let Ok(verdict) = timeout(usual, &mut check).await {
                (false, verdict.ok())
            } else {
                self.update(|inner| inner.state.on_check_overdue());
                // The reader now waits for a connection, like any other request.
                reply = None;
                let overtaken =
                    self.until(|inner| inner.newest > started || inner.state.is_closed());
                match select(check, pin!(overtaken)).await {
                    Either::Left((verdict, _)) => (true, verdict.ok()),
                    Either::Right(_) => (true, None),
                }
            }
        };
        let is_usable = matches!(verdict, Some(Verdict::Usable(_)));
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
        if let (Some(reply), Some(Verdict::Usable(Some(result)))) = (reply, verdict) {
            drop(reply.send(result));
        }
    }
}

/// Checks that `conn` is still open, and leads to the same server, which still accepts writes. A former
/// primary would also answer reads, and could report a key as busy that has since been released.
///
/// # Cancel safety
/// After cancellation, the connection is unusable.
async fn run(conn: &mut Connection, table: &TableName, read: Option<String>) -> Verdict {
    if std::mem::take(&mut conn.refusals.needs_probe)
        && refusal::probe(&mut conn.driver, &conn.address, table).await.is_err()
    {
        return Verdict::Unusable;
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
    if let Some(read) = read {
        match conn.driver.run_text(format!("{query}; {read}")).await {
            Ok(result) if result.number() == 0 => return Verdict::Unusable,
            Ok(result) => {
                let rows = result.rows.into_iter().skip(1).collect();
                return Verdict::Usable(Some(QueryResult { rows, ..result }));
            }
            Err(error) => {
                // Otherwise the read may be what has failed, which says nothing about the server.
                if classify(&conn.address, error).outcome != Outcome::Rejected {
                    return Verdict::Unusable;
                }
            }
        }
    }
    let is_usable = match conn.driver.run_text(query).await {
        Ok(result) => result.number() != 0,
        Err(error) => classify(&conn.address, error).outcome == Outcome::Rejected,
    };
    if is_usable { Verdict::Usable(None) } else { Verdict::Unusable }
}
