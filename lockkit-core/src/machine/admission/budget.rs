//! Limits copies and retries to a share of a client's requests.
//!
//! A *copy* repeats an overdue request on another connection. Copies and retries together may add a
//! fifth of the client's requests, plus ten per second. Those that get a response, and those of
//! renewals, do not use up the budget. While the store is behind, only renewals are copied.
//!
//! The idea and the figures are those of Finagle's retry budget.
//!
//! If answered retries counted, the waiters of a short outage would resume at only ten per second.

use std::time::Duration;

use crate::types::BootInstant;

/// How many retries each request earns.
const SHARE: f64 = 0.2;

/// The balance returns to [`RESERVE`] with this time constant. Earnings therefore expire, and an empty
/// budget refills at ten retries per second.
const PERIOD: Duration = Duration::from_secs(10);
const RESERVE: f64 = 100.0;

/// Computing the decay for every request would cost a busy client noticeable time.
const MIN_STEP: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct RetryBudget {
    balance: f64,
    updated: BootInstant,
}

impl RetryBudget {
    pub(super) fn new() -> Self {
        Self { balance: RESERVE, updated: BootInstant::from_nanos(0) }
    }

    pub(super) fn on_request(&mut self, now: BootInstant) {
        self.update(now);
        self.balance += SHARE;
    }

    /// A retry that gets a response was not wasted, so it counts as an ordinary request. After an
    /// outage, the waiting retries therefore follow each other as fast as the store responds.
    pub(super) fn on_answered_retry(&mut self, now: BootInstant) {
        self.on_request(now);
        self.balance += 1.0;
    }

    /// Returns `false` if the budget is used up.
    pub(super) fn withdraw(&mut self, now: BootInstant) -> bool {
        self.update(now);
        if self.balance < 1.0 {
            return false;
        }
        self.balance -= 1.0;
        true
    }

    fn update(&mut self, now: BootInstant) {
        let elapsed = now.since(self.updated);
        if elapsed >= MIN_STEP {
            let decay = (-elapsed.div_duration_f64(PERIOD)).exp();
            self.balance = RESERVE + (self.balance - RESERVE) * decay;
            self.updated = now;
        }
    }
}
