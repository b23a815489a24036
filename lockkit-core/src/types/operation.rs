//! Arguments and results of backend operations that the state machine also uses.

/// The stage of an acquire, which determines what an attempt does if the key is busy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Stage {
    /// The caller will not wait. An unsuccessful attempt must leave nothing in the store.
    Try,
    /// The first attempt of a caller that is willing to wait. It may join the store's queue.
    First,
    /// The caller is waiting. The backend must either confirm its notification subscription before
    /// it sends the attempt, or notify the waiter once the subscription is confirmed.
    Wait,
}

/// The result of [`Contender::release`](crate::Contender::release).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Released {
    /// The claim existed and was removed.
    Freed,
    /// The store did not have the claim.
    NotFound,
}
