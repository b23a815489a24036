//! The choice of locking strategy.

use lockkit_core::Result;
use lockkit_core::url::Params;

/// How locks are stored in a database (`strategy=` in a URL). All clients that share a lock must
/// use the same strategy.
///
/// # Connection-held locks
/// `for-update` and `advisory` keep a lock on a connection of its own. The holder sends `SELECT 1` once per
/// second, and reports a closed connection as `session_ended`. The server closes a connection that has been
/// idle for the TTL, which MySQL and MariaDB round up to whole seconds. A step of its clock does not end a
/// lock.
///
/// TCP doubles the delay before each retransmission, so after packet loss, a connection can stall for twice
/// as long as the outage. A `--grace` above the default further shortens the outage that `lockkit run`
/// survives.
///
/// ## Failover
/// | The former primary | The holder loses the lock |
/// | --- | --- |
/// | Has closed the connection | Within about a second |
/// | Is read-only (`read_only`, `default_transaction_read_only`) | At its next renewal |
/// | Is unreachable | Within the TTL |
/// | Waits for a synchronous standby that was promoted | Within the TTL. With `fences=false`, only when you stop the server or make it read-only |
/// | Still commits, as with asynchronous replication or `durability=relaxed` | Only when you stop the server or make it read-only |
///
/// With fencing tokens and synchronous replication, each renewal commits a write. Holders therefore lose
/// their locks if the server cannot commit for just over half the TTL.
///
/// ## Waiters
/// - Waiters are not served in FIFO order, because each rejoins the server's queue at least once per
///   second. These timeouts rarely reach PostgreSQL's log, unless the user may not use PL/pgSQL.
/// - A waiter leaves that queue up to a second after it has given up. Until then, `try_acquire` can find
///   the key busy.
/// - A writer keeps all new readers out once it has waited for a second. With `advisory` on PostgreSQL, and
///   `for-update` on MySQL and MariaDB, it holds a further advisory lock for that. Other programs' readers
///   ignore that lock, and can starve the writer.
/// - `try_acquire` can return `Unavailable` for a busy key after its connection has failed, because its own
///   abandoned session may hold the lock.
///
/// ## Several keys
/// A call of `all` waits until it can have the connections for all its keys, so concurrent calls cannot
/// deadlock on the pool. One with more keys than `pool` is a configuration error. A call keeps those
/// connections while it waits for a key. Calls that want the same exclusive key share one for it, and of
/// those that wait for the same first key, only one has connections.
///
/// If a call needs connections that later requests keep taking, those requests wait until it has enough.
/// They do not wait while older locks, such as a leader's, leave it too few anyway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Strategy {
    /// `table`, the default: claims with a TTL, granted by one atomic statement. Waiters are
    /// notified of releases if the database supports it.
    ///
    /// On a server, each operation on a key rewrites all of its claims. A claim takes 88 bytes plus twice
    /// the length of its label, so use an empty label with hundreds of readers or permits. A grant that
    /// takes more than 5 s is repeated once, to get a new fencing token.
    #[default]
    Table,
    /// `version`: optimistic locking. Reads a row, then updates it if its version is unchanged. The
    /// version is the fencing token. Waiters never queue inside the database.
    Version,
    /// `for-update`: a row lock in an open transaction, on a dedicated connection.
    ///
    /// It allows at most 1000 permits per key, and uses a second connection while it generates a fencing
    /// token. With synchronous standbys, each renewal needs one too, which must reach the same server.
    /// Waiters behind a pooler poll, so waiters with a direct connection can starve them.
    ForUpdate,
    /// `advisory`: the database's advisory (named) locks, on a dedicated connection.
    ///
    /// Behind a pooler, the client uses one more connection for maintenance. If the pooler is switched to
    /// transaction mode, it frees a held lock when another client of the same server connection disconnects
    /// during a request, or after every transaction with `server_reset_query_always`.
    Advisory,
}

impl Strategy {
    /// The value of `strategy=` that selects this strategy.
    pub fn name(self) -> &'static str {
        match self {
            Self::Table => "table",
            Self::Version => "version",
            Self::ForUpdate => "for-update",
            Self::Advisory => "advisory",
        }
    }

    /// Consumes the `strategy` parameter.
    pub(crate) fn read(params: &mut Params) -> Result<Self> {
        let all = [Self::Table, Self::Version, Self::ForUpdate, Self::Advisory];
        let choices = all.map(|strategy| (strategy.name(), strategy));
        Ok(params.choice("strategy", &choices)?.unwrap_or_default())
    }
}
