//! Keeps the driver's blocking file reads off the background runtime.
//!
//! To verify a certificate, sqlx reads the system's roots synchronously inside its connect future.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, select};
use lockkit_core::on_background_runtime;
use sqlx::mysql::{MySqlConnectOptions, MySqlSslMode};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{ConnectOptions, MySqlConnection, PgConnection};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};

const PANICKED: &str = "the SQL driver panicked while connecting";

pub(crate) fn postgres_verifies(options: &PgConnectOptions) -> bool {
    matches!(options.get_ssl_mode(), PgSslMode::VerifyCa | PgSslMode::VerifyFull)
}

pub(super) fn mysql_verifies(options: &MySqlConnectOptions) -> bool {
    matches!(options.get_ssl_mode(), MySqlSslMode::VerifyCa | MySqlSslMode::VerifyIdentity)
}

pub(crate) async fn postgres(options: PgConnectOptions) -> sqlx::Result<PgConnection> {
    run(postgres_verifies(&options), async move { options.connect().await }).await
}

pub(crate) async fn mysql(options: MySqlConnectOptions) -> sqlx::Result<MySqlConnection> {
    run(mysql_verifies(&options), async move { options.connect().await }).await
}

/// Polls `connect`, on a blocking thread if it `verifies` a certificate and would otherwise run on
/// the background runtime. Either way, the socket is registered with the current runtime.
///
/// # Cancel safety
/// Cancelling drops `connect` as soon as it yields.
pub(crate) async fn run<T: Send + 'static>(
    verifies: bool,
    connect: impl Future<Output = sqlx::Result<T>> + Send + 'static,
) -> sqlx::Result<T> {
    if !verifies || !on_background_runtime() {
        return connect.await;
    }
    let (mut sender, mut receiver) = oneshot::channel();
    let step = Arc::new(Notify::new());
    let stepped = Arc::clone(&step);
    tokio::task::spawn_blocking(move || {
        let mut connect = pin!(connect);
        let connect = poll_fn(|cx| {
            step.notify_one();
            connect.as_mut().poll(cx)
        });
        let result = match Handle::current().block_on(select(pin!(sender.closed()), pin!(connect)))
        {
            Either::Left(_) => return,
            Either::Right((result, _)) => result,
        };
        drop(sender.send(result));
    });
    // Each step of the handshake wakes this future, so that the caller sees its progress.
    loop {
        if let Either::Left((result, _)) = select(&mut receiver, pin!(stepped.notified())).await {
            return result.unwrap_or_else(|_| Err(sqlx::Error::Tls(PANICKED.into())));
        }
    }
}
