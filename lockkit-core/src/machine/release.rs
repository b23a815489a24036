//! Transitions that remove a claim from the store.
//!
//! A claim that is released before `min_hold` has elapsed *lingers*: it stays in the store until
//! then. A *sweep* repeats the release in case a timed-out request reaches the store late. It
//! does so at increasing intervals, for as long as that request's lease could last.
//!
//! A release that finds no claim reports a loss, because the work may have run unprotected. The exception
//! is a retry, where the earlier request may have removed the claim. `close` does not wait for a sweep.

use std::sync::Arc;
use std::time::Duration;

use super::hold::Held;
use super::queue::{Progress, Report, Role, Usage};
use super::request::Finished;
use super::{Machine, NEVER, Operation, Options, Phase};
use crate::types::{BootInstant, Error, EventKind, LossReason, Mode, Released, Result};
use crate::util::{Backoff, rounded};

/// The schedule of release requests.
#[derive(Debug)]
pub(super) struct Releasing {
    /// `None` when cleaning up after a failed acquire or a loss.
    held: Option<Held>,
    pub(super) send_at: BootInstant,
    /// One TTL after the first request, when the claim has expired anyway.
    pub(super) give_up_at: BootInstant,
    last_error: Option<Arc<Error>>,
    backoff: Backoff,
    /// The cause to report if the store no longer has the claim.
    loss_if_absent: LossReason,
}

/// The schedule of repeated releases, at doubling intervals.
#[derive(Debug)]
pub(super) struct Sweeping {
    pub(super) send_at: BootInstant,
    interval: Duration,
    until: BootInstant,
}

/// How a claim ended, if not with an acknowledged release.
#[derive(Debug)]
pub(super) enum Failure {
    Lost(LossReason),
    ReleaseAbandoned(Arc<Error>),
}

impl Releasing {
    pub(super) fn has_failed(&self) -> bool {
        self.last_error.is_some()
    }

    pub(super) fn request(&mut self, now: BootInstant, options: &Options) -> Operation {
        self.give_up_at = self.give_up_at.min(now + options.ttl);
        match &self.held {
            Some(held) if now < held.min_hold_end => {
                Operation::Linger(held.min_hold_end.since(now))
            }
            _ => Operation::Release,
        }
    }
}

impl Machine {
    /// The result of the caller's release, or `None` if it is not known yet.
    pub(crate) fn release_result(&self) -> Option<Result<()>> {
        match (&self.failure, &self.phase) {
            (Some(Failure::Lost(_)), _) => self.loss().map(|lost| Err(Error::Lost(lost))),
            (Some(Failure::ReleaseAbandoned(cause)), _) => Some(Err(self.abandoned_error(cause))),
            (None, Phase::Lingering(_) | Phase::Sweeping(_) | Phase::Finished) => Some(Ok(())),
            (None, _) => None,
        }
    }

    /// The error for a caller that stops waiting for [`release_result`](Self::release_result).
    pub(crate) fn release_pending_error(&self) -> Error {
        let error = Error::unavailable(format!(
            "the release of `{}` was not acknowledged (timeout {:?}) and is retried in the background \
             until the lease expires",
            self.options.key.redacted(),
            rounded(self.options.op_timeout)
        ));
        match &self.phase {
            Phase::Releasing(Releasing { last_error: Some(cause), .. }) => {
                error.with_source(Arc::clone(cause))
            }
            _ => error,
        }
    }

    fn abandoned_error(&self, cause: &Arc<Error>) -> Error {
        let key = &self.options.key;
        let message = format!(
            "failed to release `{}`, which becomes free when its lease expires",
            key.redacted()
        );
        let error = match **cause {
            Error::Permission(_) => Error::permission(message),
            Error::Configuration(_) => Error::configuration(message),
            _ => Error::unavailable(message),
        };
        error.with_source(Arc::clone(cause))
    }

    /// A detached claim lingers for one TTL, during which another client can resume it.
    pub(super) fn detach(&mut self, now: BootInstant) {
        if let Phase::Held(held) = &mut self.phase {
            held.min_hold_end = now + self.options.ttl;
            self.release(now, true);
        }
    }

    pub(super) fn abandon_detach(&mut self, now: BootInstant) {
        if let Phase::Releasing(Releasing { held: Some(held), send_at, .. }) = &mut self.phase {
            held.min_hold_end = now.min(*send_at);
        }
    }

    pub(super) fn release(&mut self, now: BootInstant, used: bool) {
        let Phase::Held(held) = &self.phase else { return };
        let mut held = held.clone();
        if !used {
            held.min_hold_end = now;
        }
        held.min_hold_end = held.min_hold_end.max(held.keep_until);
        self.chain.is_clean = held.min_hold_end <= now;
        if !used && now >= self.acquire_deadline {
            // The caller has timed out while it was acquiring further keys.
            self.report = Some(Report::GaveUp { was_dropped: false });
        } else {
            self.report = Some(Report::Used(self.usage(now.since(held.since))));
        }
        self.start_release(now, Some(held));
    }

    fn usage(&self, held: Duration) -> Usage {
        let (attempted_at, round_trip) = self.history.granted;
        let limit = if let Mode::Permit { limit } = self.options.mode { limit.get() } else { 1 };
        // An attempt that overlapped a release has shared its round trip.
        let hand_over = if self.history.overlap.is_some() { round_trip / 2 } else { round_trip };
        let has_followed = self.chain.has_followed;
        Usage { attempted_at, round_trip, held, hand_over, has_followed, limit }
    }

    pub(super) fn role_during(&self, releasing: &Releasing) -> Role {
        let request = self.in_flight.map(|request| (request.operation, request.sent));
        let lingers =
            releasing.held.as_ref().is_some_and(|held| held.min_hold_end > releasing.send_at);
        match request {
            Some((Operation::Attempt(_), _)) => Role::Releasing(Progress::Unsent),
            _ if self.failure.is_some() => Role::CleaningUp,
            _ if !self.in_doubt.granted => match self.in_doubt.unresolved_since(false) {
                Some(_) => Role::Releasing(Progress::InDoubt),
                None => Role::CleaningUp,
            },
            _ if lingers => Role::Holding,
            _ if releasing.has_failed() => Role::Releasing(Progress::InDoubt),
            Some((Operation::Release, sent)) => Role::Releasing(Progress::Sent(sent)),
            _ => Role::Releasing(Progress::Unsent),
        }
    }

    pub(super) fn start_release(&mut self, send_at: BootInstant, held: Option<Held>) {
        let op_timeout = self.options.op_timeout;
        let backoff = Backoff::between(op_timeout / 4, op_timeout.max(Duration::from_secs(1)));
        self.phase = Phase::Releasing(Releasing {
            held,
            send_at,
            give_up_at: NEVER,
            last_error: None,
            backoff,
            loss_if_absent: LossReason::Gone,
        });
    }

    /// During a release, the result decides whether the lock was lost, because the session may have
    /// ended after the store had executed the request.
    pub(super) fn on_session_ended(&mut self, now: BootInstant, reason: LossReason) {
        match &mut self.phase {
            Phase::Releasing(releasing) => releasing.loss_if_absent = reason,
            _ => self.lose(now, reason),
        }
    }

    pub(super) fn on_release_result(&mut self, now: BootInstant, result: Result<Option<Released>>) {
        let Some(Finished { operation, sent, may_be_repeated, .. }) = self.finish_request(now)
        else {
            return;
        };
        if may_be_repeated
            && let Phase::Releasing(Releasing { held: Some(held), .. }) = &mut self.phase
        {
            held.may_be_absent = true;
        }
        let lingers_until = match operation {
            Operation::Linger(remaining) => Some(sent + remaining),
            _ => None,
        };
        match (&mut self.phase, result) {
            // The detach was abandoned while its request was in flight, so a release is due.
            (Phase::Releasing(Releasing { held: Some(held), .. }), Ok(Some(Released::Freed)))
                if lingers_until > Some(held.min_hold_end) => {}
            (Phase::Sweeping(sweeping), _) if sent < sweeping.until => {
                sweeping.interval *= 2;
                sweeping.send_at = (now + sweeping.interval).min(sweeping.until);
            }
            (Phase::Sweeping(_), _) => self.phase = Phase::Finished,
            (Phase::Releasing(Releasing { held: Some(held), .. }), Ok(None)) => {
                held.may_be_absent = true;
                // The store cannot keep the claim for `min_hold` by itself, so the client must
                // renew it, even with `renew(false)`.
                held.schedule_renewal();
                self.phase = Phase::Lingering(held.clone());
            }
            // No earlier request can have removed a claim whose `min_hold` is still running.
            (
                Phase::Releasing(Releasing { held: Some(held), .. }),
                Ok(Some(Released::NotFound)),
            ) if now < held.min_hold_end => {
                held.may_be_absent = false;
                self.finish_release(now, sent, Ok(Released::NotFound));
            }
            (_, Ok(released)) => {
                self.finish_release(now, sent, Ok(released.unwrap_or(Released::NotFound)));
            }
            (_, Err(error)) => self.on_release_error(now, sent, Arc::new(error)),
        }
    }

    pub(super) fn on_release_error(
        &mut self,
        now: BootInstant,
        sent: BootInstant,
        error: Arc<Error>,
    ) {
        self.emit(EventKind::ReleaseFailed { error: Arc::clone(&error) });
        let Phase::Releasing(releasing) = &mut self.phase else { return };
        if !error.is_retryable() || now >= releasing.give_up_at {
            return self.finish_release(now, sent, Err(error));
        }
        let is_first_failure = releasing.last_error.replace(error).is_none();
        if let Some(held) = &mut releasing.held {
            held.may_be_absent = true;
            if is_first_failure {
                // Retry immediately: the request may have used a stale connection of the caller.
                return;
            }
        }
        releasing.send_at = now + releasing.backoff.next_delay_with(self.rng.f64());
    }

    /// `sent` is the send time of the request that returned `result`.
    pub(super) fn finish_release(
        &mut self,
        now: BootInstant,
        sent: BootInstant,
        result: Result<Released, Arc<Error>>,
    ) {
        let found = matches!(result, Ok(Released::Freed));
        let mut min_hold_end = now;
        let (held, loss_if_absent) = match std::mem::replace(&mut self.phase, Phase::Finished) {
            Phase::Releasing(releasing) => (releasing.held, releasing.loss_if_absent),
            Phase::Lingering(held) => (Some(held), LossReason::Gone),
            _ => (None, LossReason::Gone),
        };
        if let Some(held) = held {
            min_hold_end = held.min_hold_end;
            self.report_release(now, &held, loss_if_absent, result);
        }
        let until = self.in_doubt.unresolved_since(found).map(|at| at + self.options.late_effects);
        // Compare with `sent`, not `now`: the store may have executed this release long before its
        // result is handled.
        if let Some(until) = until.filter(|until| sent < *until) {
            let interval = self.options.op_timeout.max(Duration::from_millis(10));
            // Do not sweep before `min_hold` ends, because that would remove the lingering claim.
            let send_at = (now + interval).min(until).max(min_hold_end);
            self.phase = Phase::Sweeping(Sweeping { send_at, interval, until });
        }
    }

    fn report_release(
        &mut self,
        now: BootInstant,
        claim: &Held,
        loss_if_absent: LossReason,
        result: Result<Released, Arc<Error>>,
    ) {
        let held = now.since(claim.since);
        match result {
            Ok(Released::NotFound) if !claim.may_be_absent => {
                self.failure = Some(Failure::Lost(loss_if_absent));
                self.emit(EventKind::ReleaseMismatch { held });
            }
            Ok(_) => self.emit(EventKind::Released { held }),
            Err(error) => {
                self.failure = Some(Failure::ReleaseAbandoned(error));
                self.emit(EventKind::ReleaseGivenUp { held });
            }
        }
    }

    pub(super) fn stop_lingering_if_due(&mut self, now: BootInstant) {
        if let Phase::Lingering(held) = &self.phase
            && now >= held.min_hold_end
        {
            self.start_release(now, Some(held.clone()));
        }
    }

    pub(super) fn stop_sweeping(&mut self) {
        if matches!(self.phase, Phase::Sweeping(_)) && self.in_flight.is_none() {
            self.phase = Phase::Finished;
        }
    }
}
