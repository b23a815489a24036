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

/// Builds the SQL expressions for the barrier of one key.
#[derive(Debug)]
pub(crate) struct Barrier {
    pub(crate) dialect: Dialect,
    /// The argument of the lock functions.
    id: String,
}

impl Barrier {
    /// `key` is a `bigint` expression for the ID of the key's advisory lock.
    pub(crate) fn postgres(key: &str) -> Self {
        Self { dialect: Dialect::Postgres, id: format!("{key} # {MASK}") }
    }

    /// The name includes the database, because the server has one set of names but a row lock's table
    /// belongs to a database.
    pub(crate) fn mysql(key: i64) -> Self {
        let id = format!("CONCAT('{}:', CRC32(DATABASE()))", mysql_name(key ^ MASK));
        Self { dialect: Dialect::MySql, id }
    }

    /// A condition: no writer has closed the barrier.
    pub(crate) fn is_open(&self) -> String {
        let id = &self.id;
        match self.dialect {
            Dialect::Postgres => format!(
                "CASE WHEN pg_try_advisory_lock_shared({id}) \
                 THEN pg_advisory_unlock_shared({id}) ELSE false END"
            ),
            Dialect::MySql => format!("IS_FREE_LOCK({id})"),
        }
    }

    /// A condition that closes the barrier, and is false if another writer has done so.
    pub(crate) fn close(&self) -> String {
        match self.dialect {
            Dialect::Postgres => format!("pg_try_advisory_lock({})", self.id),
            Dialect::MySql => format!("GET_LOCK({}, 0)", self.id),
        }
    }

    /// An expression that undoes [`close`](Self::close).
    pub(crate) fn reopen(&self) -> String {
        match self.dialect {
            Dialect::Postgres => format!("pg_advisory_unlock({})", self.id),
            Dialect::MySql => format!("RELEASE_LOCK({})", self.id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn barriers_are_frozen() {
        assert_eq!(Barrier::postgres("1").close(), "pg_try_advisory_lock(1 # 7812446149275711929)");
        assert_eq!(
            Barrier::mysql(1).close(),
            "GET_LOCK(CONCAT('lockkit:6c6b6261727279b8:', CRC32(DATABASE())), 0)"
        );
    }
}
