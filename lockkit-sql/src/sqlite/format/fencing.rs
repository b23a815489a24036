//! Keeps fencing tokens increasing when the file loses commits.
//!
//! Each token exceeds the stored counter and is at least the wall clock in microseconds. The clock
//! covers a file that was deleted or restored from a backup.
//!
//! A power failure loses the last commits, and the clock may be wrong after it. The first grant
//! after a reboot therefore skips 2^26 tokens. That suffices only if the counter on disk is never
//! that far behind, so a grant that moves the counter into a new block of 2^25 waits for `fsync`.
//!
//! With `version`, each key has its own counter, and so its own waits. Tokens can be about a minute
//! ahead of the clock after a reboot, or after all rows were deleted.

use std::time::SystemTime;

/// The number of fencing tokens in a block. The clock advances this far in about 34 seconds.
const BLOCK: i64 = 1 << 25;

/// The smallest fencing token that a grant may have now.
pub(crate) fn clock_floor() -> i64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_micros()).unwrap_or(0)
}

/// Whether a commit that raises `counter` to `floor` must wait for `fsync`.
pub(crate) fn needs_sync(counter: i64, floor: i64) -> bool {
    floor / BLOCK > counter / BLOCK
}
