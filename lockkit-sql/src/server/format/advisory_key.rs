//! Maps keys to advisory lock identifiers, which are too small for a whole key.

use lockkit_core::Key;
use md5::{Digest, Md5};

use crate::common::table::TableName;

/// The first 64 bits of a hash. Keys that collide block each other, but remain safe: fencing tokens
/// are stored under the full key.
///
/// FROZEN: do not change. In SQL it is `('x' || left(md5('TABLE:KEY'), 16))::bit(64)::bigint`.
pub(crate) fn number(table: &TableName, key: &Key) -> i64 {
    let hash = Md5::new_with_prefix(table.as_str()).chain_update(":").chain_update(key.as_str());
    let hash = hash.finalize();
    hash.iter().take(8).fold(0, |number, byte| (number << 8) | i64::from(*byte))
}

/// The name for MySQL's `GET_LOCK`, which is case-insensitive and limited to 64 characters.
///
/// FROZEN: do not change. In SQL it is `CONCAT('lockkit:', LEFT(MD5('TABLE:KEY'), 16))`.
pub(crate) fn name(table: &TableName, key: &Key) -> String {
    format!("lockkit:{:016x}", number(table, key))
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
