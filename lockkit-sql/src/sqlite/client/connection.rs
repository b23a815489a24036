//! A connection that opens and closes its file on the blocking pool.
//!
//! sqlx runs statements on a worker thread, but may close the database on the thread that drops the
//! connection. Closing checkpoints the log and waits for `fsync`.

use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{ConnectOptions, SqliteConnection};
use tokio::runtime::Handle;

/// Holds a connection until it is closed or dropped.
#[derive(Debug)]
pub(crate) struct Connection(Option<SqliteConnection>);

impl Connection {
    /// Must run on the blocking pool, because sqlx drops a connection whose set-up fails.
    pub(crate) fn open_blocking(options: &SqliteConnectOptions) -> Result<Self, sqlx::Error> {
        Handle::current().block_on(options.connect()).map(|conn| Self(Some(conn)))
    }

    pub(crate) fn get(&mut self) -> Result<&mut SqliteConnection, sqlx::Error> {
        self.0.as_mut().ok_or(sqlx::Error::WorkerCrashed)
    }

    /// Waits until the file is closed.
    pub(crate) async fn close(mut self) {
        let Some(conn) = self.0.take() else { return };
        let close = || Handle::current().block_on(sqlx::Connection::close(conn));
        let _ = tokio::task::spawn_blocking(close).await;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let (Some(conn), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn_blocking(|| drop(conn));
        }
    }
}
