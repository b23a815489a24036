//! Requests and fault injection for the tests of pinned connections.

use std::time::Duration;

use conformance_tests::servers::until;
use lockkit_core::Request;
use lockkit_sql::SqlLock;

use crate::common::server::{Db, INNODB_TRANSACTIONS, KEY, client, generous_request};

pub(crate) const TTL: Duration = Duration::from_secs(3);
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const PINNED_STRATEGIES: [&str; 2] = ["for-update", "advisory"];

impl Db {
    /// Kills the connections that hold or wait for a lock, and returns their number.
    pub(crate) fn kill_lock_connections(&self) -> usize {
        match self {
            Self::Postgres(server) => server.kill_connections(
                "state LIKE 'idle in transaction%' \
                 OR pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory')",
            ),
            Self::MariaDb(server) => {
                // MariaDB does not show an idle connection's last statement, so kill them all.
                server.kill_connections("db = 'test'")
            }
        }
        .unwrap()
    }

    /// Waits until a fencing token update is blocked, then kills the connection that holds the
    /// lock.
    pub(crate) fn kill_holder_during_token_update(&self) {
        until("a blocked fencing token update", WAIT_TIMEOUT, || {
            let Self::Postgres(server) = self else { unreachable!("only used with PostgreSQL") };
            let waits = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
            if server.sql(waits)?.is_empty() {
                return Ok(false);
            }
            let locks = "state = 'idle in transaction' AND query LIKE '%lockkit_gate%'";
            Ok(server.kill_connections(locks)? > 0)
        })
        .unwrap();
    }

    /// Kills all idle connections and returns their number.
    pub(crate) fn kill_idle(&self) -> usize {
        match self {
            Self::Postgres(server) => server.kill_connections("state = 'idle'"),
            Self::MariaDb(server) => server.kill_connections("db = 'test' AND command = 'Sleep'"),
        }
        .unwrap()
    }

    /// Waits until a connection blocks on a lock, then kills it.
    pub(crate) fn kill_waiter(&self) {
        until("a waiter", WAIT_TIMEOUT, || {
            let killed = match self {
                Self::Postgres(server) => server.kill_connections("wait_event_type = 'Lock'"),
                Self::MariaDb(server) => {
                    server.kill_connections("info RLIKE 'FOR UPDATE$|GET_LOCK'")
                }
            };
            Ok(killed? > 0)
        })
        .unwrap();
    }

    /// Deletes one row of [`KEY`] unless it is locked, like the sweep of unused rows.
    pub(crate) fn delete_unless_locked(&self, part: u32) {
        let filter = format!("name = '{KEY}' AND part = {part}");
        match self {
            Self::Postgres(server) => server.sql(&format!(
                "DELETE FROM lockkit_rows WHERE (name, part) IN \
                 (SELECT name, part FROM lockkit_rows WHERE {filter} FOR UPDATE SKIP LOCKED)"
            )),
            Self::MariaDb(server) => server.sql(&format!(
                "SET innodb_lock_wait_timeout = 0; DELETE IGNORE FROM test.lockkit_rows WHERE {filter}"
            )),
        }
        .or_else(|error| if error.to_string().contains("timeout") { Ok(vec![]) } else { Err(error) })
        .unwrap();
    }

    /// Waits until no session has an open transaction or, on PostgreSQL, an advisory lock.
    pub(crate) fn wait_for_transactions_to_end(&self) {
        until("no open transactions", WAIT_TIMEOUT, || {
            let open = match self {
                Self::Postgres(server) => server.sql(
                    "SELECT 1 FROM pg_stat_activity WHERE state LIKE 'idle in transaction%' \
                     UNION ALL SELECT 1 FROM pg_locks WHERE locktype = 'advisory'",
                ),
                Self::MariaDb(server) => server.sql(INNODB_TRANSACTIONS),
            };
            Ok(open?.is_empty())
        })
        .unwrap();
    }
}

pub(crate) fn connect(url: &str, parameters: &str) -> SqlLock {
    client(&format!("{url}?{parameters}"))
}

pub(crate) fn request() -> Request {
    generous_request(KEY).ttl(TTL)
}
