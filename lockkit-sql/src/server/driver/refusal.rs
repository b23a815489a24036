//! Recognises a server that refuses writes, although its settings may say that it accepts them.
//!
//! PostgreSQL's `transaction_read_only` is the server's own rule. MySQL has no such setting: a
//! storage engine, a cluster or a proxy can each refuse writes, so the client [tries one](probe).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::connection::DriverConnection;
use crate::common::table::TableName;
use crate::server::error::{Code, SqlError, SqlErrorExt, classify, summarize};

/// What the errors on one connection have shown about its server.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// Shared with the search among the hosts, which tries a marked host last.
    host: Arc<AtomicBool>,
    /// Whether a request has failed in a way that may hide a refusal. For example, a Galera node
    /// without a quorum reports a lock wait timeout for prepared statements.
    pub(crate) needs_probe: bool,
}

impl Refusals {
    pub(crate) fn of(host: &Arc<AtomicBool>) -> Self {
        Self { host: Arc::clone(host), needs_probe: false }
    }

    /// Makes the next connection try the other hosts first.
    pub(crate) fn pass_over_host(&self) {
        self.host.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_host_passed_over(&self) -> bool {
        self.host.load(Ordering::Relaxed)
    }

    /// Records the error of a request on `driver`.
    pub(crate) fn record(&mut self, driver: &DriverConnection, error: &sqlx::Error) {
        let error = summarize(error);
        if error.code == Some(Code::WritesRefused) {
            self.pass_over_host();
        }
        self.needs_probe |= error.is_retryable() && matches!(driver, DriverConnection::MySql(_));
    }
}

/// Sends a MySQL server a write that matches no row. It waits as briefly as possible for a table
/// that a backup or an `ALTER TABLE` has locked.
///
/// # Errors
/// If the server fails it for any reason other than a lock, the user's privileges or the table's
/// absence or definition. Those say nothing about the host, and the next request reports them.
///
/// # Cancel safety
/// After cancellation, the connection is unusable.
pub(crate) async fn probe(
    driver: &mut DriverConnection,
    address: &str,
    table: &TableName,
) -> Result<(), SqlError> {
    let write = format!(
        "/*M! SET STATEMENT lock_wait_timeout = 0 FOR */ \
         UPDATE /*+ SET_VAR(lock_wait_timeout = 1) */ `{}` SET name = name WHERE FALSE",
        table.as_str()
    );
    match driver.run_text(write).await.map_err(|error| classify(address, error)) {
        Err(error) if error.is_retryable() && !error.is_transient() => Err(error),
        _ => Ok(()),
    }
}
