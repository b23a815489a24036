//! A connection that opens and closes its file on the blocking pool.
//!
//! sqlx runs statements on a worker thread, but may close the database on the thread that drops the
//! connection. Closing checkpoints the log and waits for `fsync`.

use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{ConnectOptions, SqliteConnection};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// A connection that closes in the background when it is dropped.
#[derive(Debug)]
pub(crate) struct Connection {
    conn: Option<SqliteConnection>,
    closing: Closing,
}

impl Connection {
    /// Must run on the blocking pool, because sqlx drops a connection whose set-up fails.
    pub(crate) fn open_blocking(
        options: &SqliteConnectOptions,
        closing: Closing,
    ) -> Result<Self, sqlx::Error> {
        let conn = Handle::current().block_on(options.connect())?;
        Ok(Self { conn: Some(conn), closing })
    }

    pub(crate) fn get(&mut self) -> Result<&mut SqliteConnection, sqlx::Error> {
        self.conn.as_mut().ok_or(sqlx::Error::WorkerCrashed)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(conn) = self.conn.take() {
            self.closing.start(conn);
        }
    }
}

/// Tracks a client's dropped connections until they have closed the file. Each holds a receiver of
/// the channel, which carries no values.
#[derive(Debug, Clone, Default)]
pub(crate) struct Closing(watch::Sender<()>);

impl Closing {
    fn start(&self, conn: SqliteConnection) {
        let Ok(runtime) = Handle::try_current() else { return };
        let pending = self.0.subscribe();
        runtime.spawn_blocking(move || {
            let _ = Handle::current().block_on(sqlx::Connection::close(conn));
            drop(pending);
        });
    }

    /// Waits until every dropped connection has closed the file.
    pub(crate) async fn finished(&self) {
        self.0.closed().await;
    }
}
