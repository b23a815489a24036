//! Counts abandoned requests against the size of their pool.
//!
//! A server does not notice a closed connection while a commit waits, for example for a synchronous
//! replica. Replacing each connection that times out would then use up the server's connections. A
//! connection that the network has dropped must be replaced, though, and looks the same to the
//! client. A new connection that would exceed the pool therefore first asks the server.

use std::sync::Arc;
use std::time::Instant;

use lockkit_core::BootInstant;
use lockkit_core::support::Mutex;
use tokio::sync::watch;

use super::activity::{self, Activity};
use super::connection::Connection;
use super::connector::Connector;
use crate::server::error::SqlError;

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
        let interval = connector.core.background_deadline().short_delay();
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
        let now = BootInstant::now();
        let longest = activity::oldest(connector, &mut conn, Activity::Stalled).await?;
        // The factor allows for the network's delay.
        self.sent.lock().retain(|sent| longest.is_some_and(|age| age >= now.since(*sent) / 2));
        Ok(conn)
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
