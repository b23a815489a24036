//! Advisory locks behind a PostgreSQL pooler in session mode (`pool_mode=session`).
//!
//! No probe can prove the mode: an idle pooler in transaction mode also returns the same server
//! session every time, and a reload can change the mode. The user declares it, and this module
//! guards against a false declaration. Advisory locks are re-entrant within a session, so two clients that
//! shared one would both be granted the key. Each connection therefore *reserves* its server session
//! with a prepared statement, which fails if the session has been reserved before, and each request
//! fails unless it runs in the reserved session.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lockkit_core::{Error, Result};

use super::SessionStrategy;
use super::connection::Session;
use super::statements::batch::{StatementBatch, SuccessCondition};
use crate::server::driver::connection::QueryResult;
use crate::server::driver::probe::Queryable;
use crate::server::error::{Code, SqlError};

/// How long the pooler may take to reset the session of a client that has disconnected, and the
/// interval between checks.
const RESET_TIMEOUT: Duration = Duration::from_secs(1);
const RESET_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What a client knows about the mode of a pooler.
#[derive(Debug)]
pub(super) struct SessionPooler {
    declared: bool,
    /// Whether a test of the declaration has started, and has not failed.
    tested: AtomicBool,
}

impl SessionPooler {
    pub(super) fn new(declared: bool) -> Self {
        Self { declared, tested: AtomicBool::new(false) }
    }
}

/// The SQL for the reservation of one connection.
struct Reservation {
    /// Reserves the session, and returns the number of advisory locks that it already holds.
    reserve: String,
    /// Fails in any other session. It returns no row, so it can precede any statement.
    guard: String,
}

impl Reservation {
    fn new() -> Self {
        let name = format!("lockkit_{:016x}", fastrand::u64(..));
        Self {
            reserve: format!(
                "PREPARE lockkit_reserved AS SELECT 1; PREPARE {name} AS SELECT 1 WHERE false; \
                 SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
            ),
            guard: format!("EXECUTE {name}"),
        }
    }
}

impl SessionStrategy {
    /// Reserves the server session of a new connection to a pooler.
    ///
    /// # Errors
    /// If session mode was not declared, or the pooler contradicts the declaration.
    ///
    /// # Cancel safety
    /// After an error or cancellation, `session` must be dropped.
    pub(super) async fn reserve(&self, session: &mut Session) -> Result<()> {
        if !self.pooler.declared {
            return Err(Error::unsupported(
                self.client.dialect.name(),
                "strategy `advisory` behind a pooler without `pool_mode=session`; set that \
                 parameter if the pooler is in session mode, otherwise connect directly to the \
                 server, or use `table`, `version` or `for-update`",
            ));
        }
        let Reservation { reserve, guard } = Reservation::new();
        let response = session.send(StatementBatch::unconditional(reserve)).await;
        check_unused(response.map(|response| response.result))?;
        session.set_guard(guard);
        // A cancelled test is not repeated, because it might never fit into the caller's timeout.
        if self.pooler.tested.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let tested = self.test_declaration(session).await;
        tested.inspect_err(|_| self.pooler.tested.store(false, Ordering::Relaxed))
    }

    /// Checks that a second connection gets its own server session, and that closing it frees an
    /// advisory lock. Otherwise a crashed holder's key could stay locked for ever.
    async fn test_declaration(&self, session: &mut Session) -> Result<()> {
        let connector = &self.client.connector;
        // In session mode, a connection waits if the pooler has no server session left.
        let opened = tokio::time::timeout(connector.op_timeout() / 2, connector.open()).await;
        let Ok(Ok(mut second)) = opened else { return Ok(()) };
        let Reservation { reserve, guard } = Reservation::new();
        check_unused(second.query(&reserve).await)?;
        // The locks of sequences do not start with 0, and a raw name is unlikely to have this number.
        let number = fastrand::i32(1..);
        let lock = format!("{guard}; SELECT pg_try_advisory_lock(0, {number})");
        second.query(&lock).await.map_err(explain)?;
        drop(second);

        let deadline = Instant::now() + RESET_TIMEOUT;
        loop {
            let is_last = Instant::now() >= deadline;
            let find_lock = format!(
                "SELECT count(*) FROM pg_locks \
                 WHERE locktype = 'advisory' AND (classid, objid, objsubid) = (0, {number}, 2)"
            );
            let found = session.send(StatementBatch::new(find_lock, SuccessCondition::Positive));
            if !found.await.map_err(explain)?.succeeded {
                return Ok(());
            }
            if is_last {
                return Err(false_declaration("keeps the locks of a client that has disconnected"));
            }
            tokio::time::sleep(RESET_POLL_INTERVAL).await;
        }
    }
}

/// Checks the response to [`Reservation::reserve`].
fn check_unused(response: Result<QueryResult, SqlError>) -> Result<()> {
    match response.map_err(explain)?.number() {
        0 => Ok(()),
        _ => Err(false_declaration("provided a server session that holds another client's locks")),
    }
}

fn explain(error: SqlError) -> Error {
    if error.code == Some(Code::WrongSession) {
        return false_declaration("shares server sessions between clients without resetting them");
    }
    error.into()
}

fn false_declaration(behaviour: &str) -> Error {
    Error::configuration(format!(
        "`pool_mode=session` is set, but the pooler {behaviour}; strategy `advisory` needs a pooler \
         in session mode whose `server_reset_query` is `DISCARD ALL`"
    ))
}
