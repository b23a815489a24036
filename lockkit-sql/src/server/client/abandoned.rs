//! Counts abandoned requests against the size of their pool.
//!
//! A server does not notice a closed connection while a commit waits, for example for a synchronous
//! replica. Replacing each connection that times out would then use up the server's connections. A
//! connection that the network has dropped must be replaced, though, and looks the same to the
//! client. A new connection that would exceed the pool therefore first asks the server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::BootInstant;
use lockkit_core::support::{Mutex, Outcome};
use tokio::sync::watch;

use super::connection::Connection;
use super::connector::Connector;
use super::deployment::probe::Queryable;
use crate::server::error::SqlError;
use crate::server::format::dialect::Dialect;

/// The requests of one pool that got no response, and that the server may still be running.
#[derive(Debug, Default)]
pub(super) struct AbandonedRequests {
    sent: Mutex<Vec<BootInstant>>,
    /// Set while the server is known to be running them.
    next_probe: Mutex<Option<Instant>>,
    replaced: watch::Sender<()>,
}

impl AbandonedRequests {
    pub(super) fn add(&self, sent: BootInstant) {
        self.sent.lock().push(sent);
    }

    /// Removes a request whose response has arrived after all.
    pub(super) fn remove(&self, sent: BootInstant) {
        self.sent.lock().retain(|other| *other != sent);
    }

    /// The receiver is notified when the connections of these requests are no longer wanted.
    pub(super) fn subscribe(&self) -> watch::Receiver<()> {
        self.replaced.subscribe()
    }

    pub(super) fn close_connections(&self) {
        self.replaced.send_replace(());
    }

    /// Opens a connection, unless the server is still running more than `room` of these requests.
    pub(super) async fn open(
        &self,
        connector: &Arc<Connector>,
        room: usize,
    ) -> Result<Box<Connection>, SqlError> {
        let conn = if self.sent.lock().len() <= room {
            connector.open().await?
        } else {
            Box::pin(self.probe(connector, room)).await?
        };
        self.close_connections();
        Ok(conn)
    }

    async fn probe(
        &self,
        connector: &Arc<Connector>,
        room: usize,
    ) -> Result<Box<Connection>, SqlError> {
        let stalled = || {
            SqlError::not_sent(format!(
                "{} has not completed this client's earlier writes, whose sessions count against \
                 `pool`; check its synchronous replicas, its disk and locks on the table",
                connector.address()
            ))
        };
        let interval = connector.op_timeout() / 4;
        if let Some(next) = &mut *self.next_probe.lock() {
            if Instant::now() < *next {
                return Err(stalled());
            }
            *next = Instant::now() + interval;
        }
        let conn = self.open_and_prune(connector).await;
        let is_stalled = conn.is_ok() && self.sent.lock().len() > room;
        *self.next_probe.lock() = is_stalled.then(|| Instant::now() + interval);
        if is_stalled { Err(stalled()) } else { conn }
    }

    /// Opens a connection, and removes the requests that its server cannot still be running.
    async fn open_and_prune(
        &self,
        connector: &Arc<Connector>,
    ) -> Result<Box<Connection>, SqlError> {
        let mut conn = connector.open().await?;
        let query = longest_wait(connector.dialect, connector.table().as_str());
        let (now, limit) = (BootInstant::now(), connector.connect_timeout());
        let longest = match tokio::time::timeout(limit, conn.query(&query)).await {
            Ok(Ok(result)) => u64::try_from(result.number()).ok().map(Duration::from_millis),
            Ok(Err(error)) if error.outcome == Outcome::Rejected => None,
            Ok(Err(error)) => return Err(error.with_outcome(Outcome::NotSent)),
            Err(_) => {
                let text = format!("connection to {} timed out after {limit:?}", conn.address);
                return Err(SqlError::not_sent(text));
            }
        };
        // The factor allows for the network's delay, and for MySQL's whole seconds.
        self.sent.lock().retain(|sent| longest.is_some_and(|age| age >= now.since(*sent) / 2));
        Ok(conn)
    }
}

/// Returns the age in milliseconds of the oldest statement on `table` that waits for its commit or
/// for the whole table, or -1. Any other write would wait too, unlike with a locked row. Session
/// IDs would not work behind a pooler. Users need no privilege to see their own sessions.
fn longest_wait(dialect: Dialect, table: &str) -> String {
    match dialect {
        Dialect::Postgres => format!(
            "SELECT coalesce(max(date_part('epoch', clock_timestamp() - query_start)) * 1000, -1)\
             ::bigint FROM pg_stat_activity WHERE strpos(query, '{table}') > 0 \
             AND wait_event ~* '^(SyncRep|WAL(Write|Sync)|relation$)'"
        ),
        Dialect::MySql => format!(
            "SELECT CAST(COALESCE(MAX(time * 1000 /*M! * 0 + time_ms */), -1) AS SIGNED) \
             FROM information_schema.processlist WHERE LOCATE('{table}', info) > 0 \
             AND LOWER(state) REGEXP 'commit|query end|^waiting'"
        ),
    }
}

/// Adds a request to the abandoned ones if it is dropped before [`answered`](Self::answered).
#[derive(Debug)]
pub(crate) struct Unanswered(pub(super) Option<Arc<AbandonedRequests>>, pub(super) BootInstant);

impl Unanswered {
    pub(crate) fn answered(mut self) {
        self.0 = None;
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        if let Some(abandoned) = &self.0 {
            abandoned.add(self.1);
        }
    }
}
