//! Ends a connection with the protocol's closing message: `COM_QUIT` or `Terminate`.
//!
//! Without it, MariaDB logs a warning, and both servers count an aborted session. The message has no
//! response, so one non-blocking write suffices, and an unresponsive server delays nothing.

use std::process;

use futures_util::FutureExt;

/// A connection of the driver, which sends the closing message when it is dropped.
#[derive(Debug)]
pub(crate) struct CloseOnDrop<C: sqlx::Connection> {
    /// `None` only while it is being dropped.
    conn: Option<C>,
    /// The process that opened it. A forked child shares the socket, and must not end a session that
    /// may hold its parent's lock.
    process: u32,
}

impl<C: sqlx::Connection> CloseOnDrop<C> {
    pub(super) fn new(conn: C) -> Self {
        Self { conn: Some(conn), process: process::id() }
    }

    pub(super) fn get(&mut self) -> sqlx::Result<&mut C> {
        self.conn.as_mut().ok_or(sqlx::Error::PoolClosed)
    }
}

impl<C: sqlx::Connection> Drop for CloseOnDrop<C> {
    fn drop(&mut self) {
        if self.process == process::id()
            && let Some(conn) = self.conn.take()
        {
            // If the socket is full or broken, it is just closed.
            let _ = conn.close().now_or_never();
        }
    }
}
