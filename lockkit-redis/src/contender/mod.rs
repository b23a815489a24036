//! Acquires, renews and releases claims, either on a single primary or with Redlock.

pub(crate) mod redlock;
pub(crate) mod single;

use std::time::Duration;

use lockkit_core::BootInstant;

/// The minimum timeout of a request. A shorter timeout would expire as soon as the request was
/// sent.
pub(crate) const MIN_TIMEOUT: Duration = Duration::from_millis(1);

/// What is left of a `timeout` that began at `start`.
fn remaining(timeout: Duration, start: BootInstant) -> Duration {
    timeout.saturating_sub(BootInstant::now().since(start)).max(MIN_TIMEOUT)
}
