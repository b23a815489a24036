//! The value of a *linger record*.
//!
//! **Frozen.** A claim *lingers* if its client has left it to expire, because of `min_hold` or a
//! detach. The transaction that makes it linger also writes a record on the same lease. The record
//! applies only while its mod revision equals that of the claim's key.
//!
//! A lingering claim has a lease of its own. The record's key is `prefix + 0xFF + "linger:"`,
//! followed by the claim's key without the prefix. A resume rewrites the claim's value and lease,
//! deletes the record, and revokes the old lease.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Stored as `term:millis`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LingerRecord {
    /// The Raft term in which the lease was granted, or 0 if the server reported none.
    pub(crate) term: u64,
    /// When the claim should expire, on the clock of its client.
    pub(crate) end: SystemTime,
}

impl LingerRecord {
    pub(crate) fn encode(self) -> Vec<u8> {
        let nanos = self.end.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        format!("{}:{}", self.term, nanos.div_ceil(1_000_000)).into_bytes()
    }

    /// Returns `None` if lockkit did not write the value.
    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let (term, millis) = std::str::from_utf8(value).ok()?.split_once(':')?;
        let end = UNIX_EPOCH.checked_add(Duration::from_millis(millis.parse().ok()?))?;
        Some(Self { term: term.parse().ok()?, end })
    }

    /// Whether an election has restarted the lease, given the current term.
    pub(crate) fn is_prolonged_in(self, term: u64) -> bool {
        // A lower term means that a snapshot was restored, which restarts leases too.
        self.term != 0 && term != 0 && self.term != term
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(term: u64) -> LingerRecord {
        LingerRecord { term, end: UNIX_EPOCH + Duration::from_millis(1_700_000_000_123) }
    }

    /// Frozen: other versions of lockkit read this format.
    #[test]
    fn golden_value() {
        assert_eq!(record(7).encode(), b"7:1700000000123");
        assert_eq!(LingerRecord::decode(b"7:1700000000123"), Some(record(7)));
        for foreign in ["", "7", "7:", ":1", "7:-1", "7:1:1"] {
            assert_eq!(LingerRecord::decode(foreign.as_bytes()), None, "{foreign}");
        }
    }

    #[test]
    fn only_a_known_change_of_term_counts_as_an_election() {
        for (then, now, expected) in
            [(2, 2, false), (2, 3, true), (3, 2, true), (0, 2, false), (2, 0, false)]
        {
            assert_eq!(record(then).is_prolonged_in(now), expected, "{then} to {now}");
        }
    }
}
