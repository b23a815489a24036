//! The results of a claim's attempts, from which the error of a failed acquire is built.

use std::mem::swap;
use std::sync::Arc;
use std::time::Duration;

use super::admission::not_sent;
use super::queue::Overlap;
use super::{Options, timing};
use crate::types::{BootInstant, Error, Failure, Holder, NotAcquired};
use crate::util::rounded;

#[derive(Debug, Clone)]
pub(super) struct AttemptHistory {
    pub(super) started: BootInstant,
    pub(super) attempts: u32,
    /// Whether this claim has sent an attempt, so that it may be in the store.
    pub(super) has_attempted: bool,
    /// Whether the `Waiting` event was emitted.
    pub(super) has_waited: bool,
    /// Whether the key was ever found held or awaited by another claim.
    pub(super) seen_busy: bool,
    /// Since when the next attempt has waited for admission.
    pub(super) queued_since: Option<BootInstant>,
    /// Set if the most recent attempt failed.
    pub(super) last_error: Option<Arc<Error>>,
    /// Set if the most recent response showed that the key is in use with another permit limit.
    pub(super) other_limit: Option<Failure>,
    /// The send time and the duration of the successful attempt.
    pub(super) granted: (BootInstant, Duration),
    /// Whether the store has refused an attempt.
    was_refused: bool,
    /// The duration of the last refused attempt.
    pub(super) refusal_took: Duration,
    /// Set if the last attempt was sent during a release of the same client, and has not failed.
    pub(super) overlap: Option<Overlap>,
    holder: Option<Holder>,
}

impl AttemptHistory {
    pub(super) fn new(started: BootInstant) -> Self {
        Self {
            started,
            attempts: 0,
            has_attempted: false,
            has_waited: false,
            seen_busy: false,
            queued_since: None,
            last_error: None,
            other_limit: None,
            granted: (started, Duration::ZERO),
            was_refused: false,
            refusal_took: Duration::ZERO,
            overlap: None,
            holder: None,
        }
    }

    /// Swaps the parts that concern the callers of two claims.
    pub(super) fn swap_callers(&mut self, other: &mut Self) {
        swap(self, other);
        swap(&mut self.has_attempted, &mut other.has_attempted);
        swap(&mut self.queued_since, &mut other.queued_since);
        swap(&mut self.overlap, &mut other.overlap);
        swap(&mut self.granted, &mut other.granted);
        swap(&mut self.refusal_took, &mut other.refusal_took);
    }

    pub(super) fn elapsed(&self, now: BootInstant) -> Duration {
        now.since(self.started)
    }

    pub(super) fn record_busy(&mut self, holder: Option<Holder>) {
        self.holder = holder;
        self.seen_busy = true;
        self.was_refused = true;
        self.last_error = None;
        self.other_limit = None;
    }

    /// Records that the caller did not poll its future in time to receive a granted lock. This
    /// counts as an error, so that the caller does not conclude that another client holds the key.
    pub(super) fn record_uncollected_grant(&mut self) {
        self.last_error = Some(Arc::new(Error::unavailable(
            "the lock was granted, but released again because the acquire future was not polled in time",
        )));
    }

    /// Whether an attempt that has been pending `since` that time takes longer than a slow store explains.
    pub(super) fn is_overdue(
        &self,
        now: BootInstant,
        since: BootInstant,
        options: &Options,
    ) -> bool {
        now.since(since) >= timing::overdue_after(options.op_timeout, self.refusal_took)
    }

    /// The error for an expired timeout. `attempt_sent` is the send time of an attempt still in flight.
    pub(super) fn timeout_error(
        &mut self,
        now: BootInstant,
        attempt_sent: Option<BootInstant>,
        options: &Options,
    ) -> Error {
        // A key that was busy is reported as busy unless the pending response is overdue.
        let is_failure = |since, was_busy: bool| !was_busy || self.is_overdue(now, since, options);
        let error = match (attempt_sent, self.queued_since) {
            (Some(sent), _) if is_failure(sent, self.seen_busy) => {
                Some(unresponsive(now.since(sent)))
            }
            // The waiter ahead of this one may not have been admitted either.
            (_, Some(queued)) if is_failure(queued, self.was_refused) => Some(not_sent()),
            _ if !self.seen_busy && self.last_error.is_none() => Some(Error::unavailable(
                "the timeout elapsed before the store could decide; this client may still be releasing the key",
            )),
            _ => None,
        };
        if let Some(error) = error {
            if options.is_try() {
                return error;
            }
            // An earlier error from the store is more specific.
            self.last_error.get_or_insert_with(|| Arc::new(error));
        }
        self.not_acquired(now, options)
    }

    pub(super) fn not_acquired(&self, now: BootInstant, options: &Options) -> Error {
        if let Some(failure) = &self.other_limit
            && self.last_error.is_none()
        {
            return Error::Configuration(failure.clone());
        }
        Error::NotAcquired(Box::new(NotAcquired {
            waited: self.elapsed(now),
            attempts: self.attempts,
            last_error: self.last_error.clone(),
            holder: self.holder.clone(),
            at_once: options.is_try(),
            ..NotAcquired::new(options.key.clone())
        }))
    }
}

/// The error for attempts that have had no response for this long.
pub(super) fn unresponsive(silence: Duration) -> Error {
    Error::unavailable(format!("the store has not responded for {:?}", rounded(silence)))
}
