//! The advisory lock that keeps readers from starving a writer of `advisory` on PostgreSQL, or of
//! `for-update` on MySQL.
//!
//! A waiter leaves the server's queue after each time slice, which admits the readers behind it. A
//! writer then *closes* its key's barrier, by holding that lock for the rest of its wait. A reader must
//! find the barrier open before it joins the queue. It checks only once, so that a succession of writers
//! cannot starve it either.
//!
//! Mutual exclusion does not depend on the barrier, so clients that ignore it can share the key.

use super::advisory_key::mysql_name;
use super::dialect::Dialect;

/// FROZEN: a barrier's ID differs from that of its key in these bits, which are arbitrary.
const MASK: i64 = 0x6c6b_6261_7272_79b9;

/// The SQL expressions for the barrier of one key.
#[derive(Debug)]
pub(crate) struct Barrier {
    pub(crate) dialect: Dialect,
    /// A condition: no writer has closed the barrier.
    pub(crate) is_open: String,
    /// A condition that closes the barrier, and is false if another writer has done so.
    pub(crate) close: String,
    /// An expression that undoes `close`.
    pub(crate) reopen: String,
}

impl Barrier {
    /// `key` is a `bigint` expression for the ID of the key's advisory lock.
    pub(crate) fn postgres(key: &str) -> Self {
        let id = format!("{key} # {MASK}");
        Self {
            dialect: Dialect::Postgres,
            is_open: format!(
                "CASE WHEN pg_try_advisory_lock_shared({id}) \
                 THEN pg_advisory_unlock_shared({id}) ELSE false END"
            ),
            close: format!("pg_try_advisory_lock({id})"),
            reopen: format!("pg_advisory_unlock({id})"),
        }
    }

    /// The name includes the database, because the server has one set of names but a row lock's table
    /// belongs to a database.
    pub(crate) fn mysql(key: i64) -> Self {
        let id = format!("CONCAT('{}:', CRC32(DATABASE()))", mysql_name(key ^ MASK));
        Self {
            dialect: Dialect::MySql,
            is_open: format!("IS_FREE_LOCK({id})"),
            close: format!("GET_LOCK({id}, 0)"),
            reopen: format!("RELEASE_LOCK({id})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn barriers_are_frozen() {
        assert_eq!(Barrier::postgres("1").close, "pg_try_advisory_lock(1 # 7812446149275711929)");
        assert_eq!(
            Barrier::mysql(1).close,
            "GET_LOCK(CONCAT('lockkit:6c6b6261727279b8:', CRC32(DATABASE())), 0)"
        );
    }
}
