//! Finds out why a row lock failed.

use lockkit_core::{Mode, Result};

use super::permit_limit;
use crate::common::table::decode_mode;
use crate::server::driver::connection::QueryResult;
use crate::server::error::malformed;

/// Why a lock query did not acquire the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockFailure {
    /// Other claims hold the key.
    Held,
    /// The rows exist, but the key has no fencing token yet. Either its first grant is in progress,
    /// or a client that also tried to create the rows has locked them.
    NeverGranted,
    /// The rows exist and are old enough to be swept, so either a claim or a sweep has locked them.
    Sweepable,
    MissingGate,
    /// The gate's permit limit belongs to this incompatible mode.
    IncompatibleMode(Mode),
    MissingSlots,
}

impl LockFailure {
    /// Interprets the result of [`undo`](super::ForUpdateSql::undo) for a claim of this `mode`.
    pub(crate) fn read(mode: Mode, result: &QueryResult) -> Result<Self> {
        let Some(row) = result.rows.first() else { return Ok(Self::MissingGate) };
        let read = || Ok((row.int(0)?, row.int(1)?, row.int(2)?, row.int(3)?, row.int(4)?));
        let (gates, stored_limit, slots, old_rows, last_token) = read().map_err(malformed)?;
        let permit_limit = permit_limit(mode);
        Ok(match gates {
            0 => Self::MissingGate,
            _ if stored_limit != permit_limit => {
                Self::IncompatibleMode(decode_mode(stored_limit).unwrap_or_default())
            }
            _ if slots < permit_limit => Self::MissingSlots,
            _ if old_rows > 0 => Self::Sweepable,
            _ if last_token == 0 => Self::NeverGranted,
            _ => Self::Held,
        })
    }
}
