//! Maps keys to advisory lock identifiers, which are too small for a whole key.

use lockkit_core::Key;
use md5::{Digest, Md5};

use crate::common::table::TableName;

/// A PostgreSQL advisory lock. One 64-bit number and a pair of 32-bit numbers are separate locks,
/// even if their bits are the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AdvisoryId {
    /// A pair has its first number in the upper half, as in `pg_locks`.
    pub(crate) number: i64,
    pub(crate) is_pair: bool,
}

impl AdvisoryId {
    pub(crate) fn single(number: i64) -> Self {
        Self { number, is_pair: false }
    }

    pub(crate) fn pair(first: i32, second: i32) -> Self {
        Self { number: (i64::from(first) << 32) | (i64::from(second) & 0xffff_ffff), is_pair: true }
    }
}

/// The arguments of the advisory lock functions. `number` is a `bigint` expression for
/// [`AdvisoryId::number`].
pub(crate) fn arguments(number: &str, is_pair: bool) -> String {
    if is_pair {
        format!("({number} >> 32)::int, {number}::bit(32)::int")
    } else {
        number.to_owned()
    }
}

/// The first 64 bits of a hash. Keys that collide block each other, but remain safe: fencing tokens
/// are stored under the full key.
///
/// FROZEN: do not change. `docs/reference/stored-formats.md` has the equivalent SQL.
pub(crate) fn number(table: &TableName, key: &Key) -> i64 {
    let hash = Md5::new_with_prefix(table.as_str()).chain_update(":").chain_update(key.as_str());
    let hash = hash.finalize();
    hash.iter().take(8).fold(0, |number, byte| (number << 8) | i64::from(*byte))
}

/// The name for MySQL's `GET_LOCK`, which may be case-insensitive and limited to 64 characters.
///
/// FROZEN: do not change. `docs/reference/stored-formats.md` has the equivalent SQL.
pub(crate) fn name(table: &TableName, key: &Key) -> String {
    mysql_name(number(table, key))
}

pub(super) fn mysql_name(number: i64) -> String {
    format!("lockkit:{number:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values that `md5` computes in PostgreSQL and MySQL.
    const GOLDEN: [(&str, &str); 3] = [
        ("order:lock:1001", "lockkit:88f9ece07d5cd8d5"),
        ("Order:lock:1001", "lockkit:7913c421e6067d66"),
        ("é 🔒", "lockkit:374679cc2a111d01"),
    ];

    #[test]
    fn advisory_keys_are_frozen() {
        let table = TableName::new("lockkit_rows").unwrap();
        for (key, frozen) in GOLDEN {
            assert_eq!(name(&table, &Key::new(key).unwrap()), frozen, "{key}");
        }
    }
}
