//! Tracks whether a claim may be stored in its row, given that responses can be lost.

use lockkit_core::support::ErrorClass;

use crate::server::error::{Code, SqlError};

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OutcomeTracker {
    /// The last request was granted, or its outcome is unknown.
    may_be_held: bool,
    /// Some request got no response, so it may still take effect after later ones.
    in_doubt: bool,
    /// The last request granted or renewed the claim.
    pub(crate) is_confirmed: bool,
}

impl OutcomeTracker {
    pub(crate) fn may_be_held(self) -> bool {
        self.may_be_held
    }

    /// Whether a release may find the claim, now or later. False for a waiter whose attempts all
    /// returned busy.
    pub(crate) fn needs_release(self) -> bool {
        self.may_be_held || self.in_doubt
    }

    /// Call before a request that may grant the claim. The outcome counts as unknown until
    /// [`finish`](Self::finish), which covers cancellation. Returns the previous state.
    pub(crate) fn begin(&mut self) -> Self {
        std::mem::replace(self, Self { may_be_held: true, in_doubt: true, is_confirmed: false })
    }

    /// Records whether the request granted the claim.
    pub(crate) fn finish(&mut self, before: Self, held: Result<bool, &SqlError>) {
        let unknown = held.is_err_and(may_have_committed);
        *self = Self {
            may_be_held: held.unwrap_or(before.may_be_held || unknown),
            in_doubt: before.in_doubt || unknown,
            is_confirmed: matches!(held, Ok(true)),
        };
    }
}

/// A server that is unavailable can report an error after it has committed.
pub(crate) fn may_have_committed(error: &SqlError) -> bool {
    error.class == ErrorClass::Unavailable && error.code != Some(Code::PoolBusy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_without_a_response_stays_in_doubt() {
        let mut claim = OutcomeTracker::default();
        let before = claim.begin();
        assert!(claim.may_be_held() && claim.needs_release(), "the response is still pending");
        claim.finish(before, Ok(false));
        assert!(!claim.needs_release(), "a busy response leaves nothing to release");

        let before = claim.begin();
        claim.finish(before, Err(&SqlError::rejected("busy").with_code(Code::PoolBusy)));
        assert!(!claim.needs_release(), "a request without a connection leaves nothing to release");

        let mut terminated = claim;
        let before = terminated.begin();
        terminated.finish(before, Err(&SqlError::not_sent("terminated the connection")));
        assert!(terminated.needs_release(), "the session may have committed before it ended");

        let before = claim.begin();
        claim.finish(before, Err(&SqlError::unknown("timed out")));
        assert!(claim.may_be_held());
        let before = claim.begin();
        claim.finish(before, Ok(false));
        assert!(
            !claim.may_be_held() && claim.needs_release(),
            "the older request may still take effect"
        );
    }
}
