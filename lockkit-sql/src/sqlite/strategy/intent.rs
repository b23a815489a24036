//! Tracks the intent marker with which a waiting writer blocks new readers.

use lockkit_core::BootInstant;

use crate::common::table::INTENT_TTL;

/// The local state of one claim's marker.
#[derive(Debug, Default)]
pub(crate) struct Intent {
    may_exist: bool,
    until: Option<BootInstant>,
}

impl Intent {
    /// Whether the marker needs no refresh yet. Refreshing on every attempt would be costly,
    /// because each write wakes all waiters.
    pub(crate) fn is_fresh(&self, now: BootInstant) -> bool {
        self.until.is_some_and(|until| until.since(now) > INTENT_TTL * 3 / 4)
    }

    pub(crate) fn may_exist(&self) -> bool {
        self.may_exist
    }

    /// Records that a write is being sent, so the marker may exist from now on.
    pub(crate) fn sent(&mut self) {
        self.may_exist = true;
    }

    /// Records that the write sent at `sent` succeeded.
    pub(crate) fn confirm(&mut self, sent: BootInstant) {
        self.until = Some(sent + INTENT_TTL);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_marker_is_refreshed_before_it_expires() {
        let mut intent = Intent::default();
        let now = BootInstant::from_nanos(1_000_000_000_000);
        assert!(!intent.is_fresh(now) && !intent.may_exist());
        intent.sent();
        intent.confirm(now);
        assert!(intent.is_fresh(now + Duration::from_millis(499)));
        assert!(!intent.is_fresh(now + Duration::from_millis(501)));
        assert!(!intent.is_fresh(now + Duration::from_secs(60)));
    }
}
