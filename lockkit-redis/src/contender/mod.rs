//! Acquires, renews and releases claims, either on a single primary or with Redlock.

pub(crate) mod redlock;
pub(crate) mod single;

use std::time::Duration;

/// The minimum timeout of a request. A shorter timeout would expire as soon as the request was
/// sent.
pub(crate) const MIN_TIMEOUT: Duration = Duration::from_millis(1);
