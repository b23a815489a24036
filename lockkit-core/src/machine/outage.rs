//! Decides when to log that a waiter's attempts keep failing. A caller without a timeout, such as a
//! candidate for leadership, never receives these errors.

use std::time::Duration;

use crate::types::BootInstant;

/// An outage is first logged after one TTL, when it has cost holders their locks, or after this time.
const MAX_SILENCE: Duration = Duration::from_secs(30);

const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// An uninterrupted series of failed or overdue attempts.
#[derive(Debug)]
pub(crate) struct Outage {
    since: BootInstant,
    log_at: BootInstant,
}

impl Outage {
    /// `since` is the send time of the first of the attempts.
    pub(crate) fn new(since: BootInstant, ttl: Duration) -> Self {
        Self { since, log_at: since + ttl.min(MAX_SILENCE) }
    }

    /// Returns how long the outage has lasted, if this failure should be logged.
    pub(crate) fn record_failure(&mut self, now: BootInstant) -> Option<Duration> {
        if now < self.log_at {
            return None;
        }
        self.log_at = now + REPEAT_INTERVAL;
        Some(now.since(self.since))
    }
}
