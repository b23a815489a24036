//! Connections to ZooKeeper, and helpers for sending requests.

mod connector;
mod driver;
pub(crate) mod status;
pub(crate) mod tls;

use std::time::Duration;

pub(crate) use connector::{Connector, Opened, SessionSource};
pub(crate) use driver::DriverTask;

/// Awaits two requests that were sent in this order. Responses arrive in order too, so awaiting
/// the second one first wakes the task only once.
///
/// # Cancel safety
/// Both requests still take effect if this future is dropped.
pub(crate) async fn pipelined<A, B>(
    first: impl Future<Output = A>,
    second: impl Future<Output = B>,
) -> (A, B) {
    let second = second.await;
    (first.await, second)
}

/// Sleeps briefly, so that a request that fails immediately is not retried in a busy loop.
pub(crate) async fn retry_delay() {
    tokio::time::sleep(Duration::from_millis(5)).await;
}
