//! Tracks whether a claim may be stored in its row, given that responses can be lost.

use lockkit_core::{Error, Result};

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

    /// Records whether the request granted the claim. Any error other than [`Error::Unavailable`]
    /// means that it had no effect.
    pub(crate) fn finish(&mut self, before: Self, held: Result<bool, &Error>) {
        let unknown = matches!(held, Err(Error::Unavailable(_)));
        *self = Self {
            may_be_held: held.unwrap_or(before.may_be_held || unknown),
            in_doubt: before.in_doubt || unknown,
            is_confirmed: matches!(held, Ok(true)),
        };
    }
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
        claim.finish(before, Err(&Error::permission("no")));
        assert!(!claim.needs_release(), "a rejected request leaves nothing to release");

        let before = claim.begin();
        claim.finish(before, Err(&Error::unavailable("timed out")));
        assert!(claim.may_be_held());
        let before = claim.begin();
        claim.finish(before, Ok(false));
        assert!(
            !claim.may_be_held() && claim.needs_release(),
            "the older request may still take effect"
        );
    }
}
