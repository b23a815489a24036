//! Whether the client's attempts for a key are getting responses.
//!
//! A waiter without a turn sends no attempt, so it takes the waiters ahead of it as evidence that the key
//! is busy. That holds only while the store responds to them.

use std::sync::Arc;
use std::time::Duration;

use crate::machine::history::unresponsive;
use crate::machine::{Options, timing};
use crate::types::{BootInstant, Error};

/// What has happened to the attempts for a key since it has had waiters.
#[derive(Debug, Default)]
pub(super) struct Health {
    last_response: Option<BootInstant>,
    /// The error of the latest attempt that has failed since then.
    last_error: Option<Arc<Error>>,
    /// Since when attempts have been in flight, or waiting for admission, without any response.
    unanswered_since: Option<BootInstant>,
    /// When one of the client's own claims has last stopped holding the key.
    held_until: Option<BootInstant>,
}

impl Health {
    pub(super) fn on_response(&mut self, now: BootInstant) {
        *self = Self { last_response: Some(now), ..Self::default() };
    }

    pub(super) fn on_pending_attempt(&mut self, sent: BootInstant) {
        let since = self.last_response.map_or(sent, |response| response.max(sent));
        self.unanswered_since.get_or_insert(since);
    }

    pub(super) fn on_end_of_hold(&mut self, now: BootInstant) {
        self.held_until = Some(now);
    }

    pub(super) fn on_failure(&mut self, error: Arc<Error>) {
        self.last_error = Some(error);
    }

    /// Forgets attempts that no further one follows, because nothing would show the store's recovery.
    pub(super) fn on_idle(&mut self) {
        self.last_error = None;
        self.unanswered_since = None;
    }

    /// The error of the attempts, if they are failing or take longer than a slow store explains.
    /// `round_trip` is the duration of the latest one that had a response.
    pub(super) fn failure(
        &self,
        now: BootInstant,
        round_trip: Duration,
        options: &Options,
    ) -> Option<Arc<Error>> {
        if self.last_error.is_some() {
            return self.last_error.clone();
        }
        let silence = now.since(self.unanswered_since?);
        let is_overdue = silence >= timing::overdue_after(options.op_timeout, round_trip);
        is_overdue.then(|| Arc::new(unresponsive(silence)))
    }

    pub(super) fn has_unanswered_attempt(&self) -> bool {
        self.unanswered_since.is_some()
    }

    /// The error for a waiter that has `arrived` at that time, if no attempt has had a response yet and
    /// nothing else explains its wait. A holder of its own client does, and so does a pause for rivals that
    /// lasts until `pause_end`.
    pub(super) fn lack_of_response(
        &self,
        now: BootInstant,
        arrived: BootInstant,
        pause_end: BootInstant,
    ) -> Option<Arc<Error>> {
        let since = self.unanswered_since.unwrap_or(now);
        let busy_until = self.held_until.map_or(pause_end, |until| until.max(pause_end));
        let has_no_evidence = self.last_response.is_none() && since.min(busy_until) <= arrived;
        has_no_evidence.then(|| Arc::new(unresponsive(now.since(since.min(arrived)))))
    }
}
