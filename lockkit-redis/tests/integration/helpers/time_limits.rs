//! Waiting with a time limit.

use std::pin::pin;
use std::time::{Duration, Instant};

use conformance_tests::{is_on_time, stall_time};
use tokio::time::timeout;

/// How often an exceeded limit is checked.
const STEP: Duration = Duration::from_millis(2);

/// Awaits `future`. Panics if it misses the latency bound `limit`, as defined by [`is_on_time`].
pub(crate) async fn within<T>(limit: Duration, what: &str, future: impl Future<Output = T>) -> T {
    wait_while(is_on_time, limit, what, future).await
}

/// Like [`within`], but enforces `limit` in every run. Use it for safety properties, and if the
/// limit is the only thing that distinguishes the expected behaviour from a poll or an expiry.
pub(crate) async fn strictly_within<T>(
    limit: Duration,
    what: &str,
    future: impl Future<Output = T>,
) -> T {
    wait_while(is_strictly_on_time, limit, what, future).await
}

/// Like [`is_on_time`], but enforces `limit` in every run.
pub(crate) fn is_strictly_on_time(took: Duration, limit: Duration) -> bool {
    took <= limit + stall_time(took)
}

async fn wait_while<T>(
    is_on_time: fn(Duration, Duration) -> bool,
    limit: Duration,
    what: &str,
    future: impl Future<Output = T>,
) -> T {
    let start = Instant::now();
    let mut future = pin!(future);
    let mut wait = limit;
    loop {
        if let Ok(value) = timeout(wait, &mut future).await {
            return value;
        }
        assert!(is_on_time(start.elapsed(), limit), "{what}: not within {limit:?}");
        wait = STEP;
    }
}
