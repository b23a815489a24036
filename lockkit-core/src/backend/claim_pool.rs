//! The connections of a backend on which each claim occupies one.

use std::fmt::Debug;

use async_trait::async_trait;

use super::Claim;
use crate::types::BootInstant;

/// A bounded set of connections, of which each claim occupies one while it waits or holds its key.
///
/// Calls of [`all`](crate::all) that took them one by one could each get some, and wait for the rest
/// forever. A backend with such a limit therefore calls [`Core::set_claim_pool`](crate::Core::set_claim_pool).
#[async_trait]
pub trait ClaimPool: Debug + Send + Sync + 'static {
    /// The number of connections. Errors name the URL parameter `pool` as the way to raise it.
    fn size(&self) -> usize;

    /// Waits until a connection can be set aside for each of `claims`, and returns one reservation for
    /// each, in the same order. The engine drops a reservation once its claim has been granted or has
    /// failed. All of that happens on the background runtime.
    ///
    /// There are at most [`size`](Self::size) claims, and they have different keys. None has started.
    /// Every claim of a key must be able to use the connection that is reserved for that key, because
    /// it may be ahead in the client's queue.
    ///
    /// The engine cancels the call at `deadline`. If `waits_for_key` is set, the first claim would wait
    /// for a busy key, so the call may also wait behind earlier ones that start with that key.
    ///
    /// # Cancel safety
    /// Must be cancel-safe.
    async fn reserve(
        &self,
        claims: &[Claim],
        deadline: BootInstant,
        waits_for_key: bool,
    ) -> Vec<Box<dyn Send>>;
}
