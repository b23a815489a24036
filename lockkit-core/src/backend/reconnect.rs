//! The reconnect loop of the tasks that receive release notifications.

use crate::util::Backoff;

/// A long-lived connection that [`keep_connected`] reopens.
pub trait Reconnect: Send {
    /// Opens the connection and uses it until it breaks or is no longer needed.
    fn connect_and_serve(&mut self) -> impl Future<Output = Disconnect> + Send;
}

/// Why [`Reconnect::connect_and_serve`] returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disconnect {
    /// The connection never worked. The delay before the next connection attempt grows.
    Failed,
    /// The connection worked and then broke. The delay is reset.
    Interrupted,
    /// The connection is no longer needed.
    Finished,
}

/// Reopens `connection`, with delays from `backoff`, until it reports [`Disconnect::Finished`].
///
/// # Cancel safety
/// Dropping the future drops `connection`.
pub async fn keep_connected(mut connection: impl Reconnect, mut backoff: Backoff) {
    loop {
        match connection.connect_and_serve().await {
            Disconnect::Failed => {}
            Disconnect::Interrupted => backoff.reset(),
            Disconnect::Finished => return,
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}
