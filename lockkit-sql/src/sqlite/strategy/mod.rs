//! The locking strategies: how a claim is acquired, renewed and released.

mod intent;
pub(crate) mod renewal;
pub(crate) mod row_claim;
pub(crate) mod table;
pub(crate) mod version;

use std::time::Duration;

/// How long a cancelled request can still take effect after a release.
///
/// A connection runs its statements in order, so a release normally follows all cancelled requests.
/// Only a connection that was replaced may still be running such a request, and its busy timeout is
/// a few milliseconds.
const LATE_EFFECTS: Duration = Duration::from_millis(100);
