//! Transitions from the first poll of an acquire until the caller has its result.
//!
//! The caller *collects* that result by polling its acquire future.

use std::sync::Arc;
use std::time::Duration;

use super::admission::Priority;
use super::follow::ChainState;
use super::history::AttemptHistory;
use super::queue::{Action, NextAttempt, Prospect, Report};
use super::request::{Finished, InFlight};
use super::{
    Acquired, AttemptOutcome, Busy, Effect, Grant, Machine, NEVER, Operation, Options, Outage,
    Phase, timing,
};
use crate::types::{BootInstant, Error, EventKind, Failure, Result, Stage, Wait};
use crate::util::Backoff;

/// The initial delay before a failed attempt is retried, unless `poll_min` is shorter.
const FIRST_RETRY: Duration = Duration::from_millis(100);

/// The state between the attempts of an acquire.
#[derive(Debug)]
pub(super) struct Acquiring {
    pub(super) next_attempt: NextAttempt,
    /// Whether the next attempt repeats the last one, which came too early, did not subscribe to
    /// notifications or was withdrawn. It does not count towards the attempt limit.
    is_repeat: bool,
    /// Whether the last attempt that was sent has failed.
    pub(super) has_failed: bool,
    /// Why a `try_acquire` is being repeated. It is reported if the retry does not finish in time.
    try_error: Option<Error>,
    error_backoff: Backoff,
    outage: Option<Outage>,
}

/// A result other than a grant that the caller has not collected yet. The claim is removed from the
/// store without waiting for the caller.
#[derive(Debug)]
pub(super) enum Uncollected {
    Error(Error),
    Reentry { collect_by: BootInstant },
}

impl Acquiring {
    fn new(now: BootInstant, options: &Options) -> Self {
        let (min, max) = options.poll;
        // No notification signals that the store has recovered, so start with a short delay. If
        // attempts are limited, use the poll interval instead, so that a short outage does not use
        // up all of them.
        let first_retry = if options.attempts.is_some() { min } else { min.min(FIRST_RETRY) };
        Self {
            next_attempt: NextAttempt::at(now),
            is_repeat: false,
            has_failed: false,
            try_error: None,
            error_backoff: Backoff::between(first_retry, max),
            outage: None,
        }
    }

    pub(super) fn is_about_to_follow(&self) -> bool {
        self.next_attempt.action == Action::Follow
    }

    pub(super) fn priority(&self, history: &AttemptHistory) -> Priority {
        if self.next_attempt.action == Action::Withdraw {
            Priority::Release
        } else if !history.seen_busy
            || self.next_attempt.prospect != Prospect::Poll
            || self.has_failed
        {
            Priority::Acquire
        } else {
            Priority::Poll
        }
    }

    pub(super) fn request(&mut self, options: &Options, history: &mut AttemptHistory) -> Operation {
        history.queued_since = None;
        match self.next_attempt.action {
            Action::Attempt | Action::Join => self.attempt(options, history),
            Action::Follow => Operation::Follow,
            Action::Withdraw => Operation::Withdraw,
        }
    }

    fn attempt(&mut self, options: &Options, history: &mut AttemptHistory) -> Operation {
        // A claim that has only waited for admission still expects a free key.
        let expects_grant = !history.seen_busy || self.next_attempt.prospect == Prospect::Free;
        let stage = if options.is_try() {
            Stage::Try
        } else if !history.has_attempted
            && expects_grant
            && self.next_attempt.action != Action::Join
        {
            Stage::First
        } else {
            Stage::Wait
        };

        history.has_attempted = true;
        history.overlap = self.next_attempt.overlap;
        if !std::mem::take(&mut self.is_repeat) {
            history.attempts = history.attempts.saturating_add(1);
        }
        Operation::Attempt(stage)
    }
}

impl Machine {
    /// Whether the acquire has started, and has no result yet.
    pub(crate) fn is_undecided(&self) -> bool {
        matches!(self.phase, Phase::Acquiring(_))
    }

    /// Whether the attempt that is due should find the key free.
    pub(crate) fn expects_grant(&self) -> bool {
        let Phase::Acquiring(acquiring) = &self.phase else { return false };
        acquiring.next_attempt.prospect == Prospect::Free
    }

    /// Whether [`collect`](Self::collect) would return a result.
    pub(crate) fn can_collect(&self) -> bool {
        matches!(self.phase, Phase::Granted { .. }) || self.uncollected.is_some()
    }

    /// Whether [`collect`](Self::collect) would return [`Acquired::Reentered`].
    pub(crate) fn has_reentry(&self) -> bool {
        matches!(self.uncollected, Some(Uncollected::Reentry { .. }))
    }

    /// Passes the result of the acquire to the caller, if there is one.
    pub(crate) fn collect(&mut self, now: BootInstant) -> Option<Result<Acquired>> {
        let after_waiting = self.history.has_waited;
        let waited = self.history.elapsed(now);
        if let Phase::Granted { grant, collect_by } = self.phase {
            if now < collect_by {
                self.hold(now, grant);
                let waited = waited + self.options.call_age.unwrap_or_default();
                self.emit(EventKind::Acquired { after_waiting, waited, fence: grant.fence });
                return Some(Ok(Acquired::Held { fence: grant.fence }));
            }
            self.time_out(now);
        }
        Some(match self.uncollected.take()? {
            Uncollected::Reentry { .. } => Ok(Acquired::Reentered),
            Uncollected::Error(error) => {
                let reason = error.reason();
                self.emit_failure(EventKind::AcquireFailed { after_waiting, waited, reason });
                Err(error)
            }
        })
    }

    /// A call reports its own failure, so one of its steps only has to end its wait.
    fn emit_failure(&mut self, event: EventKind) {
        if self.options.call_age.is_none() {
            self.emit(event);
        } else if self.history.has_waited {
            self.effects.push(Effect::EmitAbandoned(event));
        }
    }

    /// When the caller times out, or its uncollected grant or re-entry is released.
    pub(super) fn acquire_timeout(&self) -> BootInstant {
        match (&self.phase, &self.uncollected) {
            (Phase::Granted { collect_by, .. }, _)
            | (_, Some(Uncollected::Reentry { collect_by })) => *collect_by,
            (Phase::Acquiring(_), _) => self.acquire_deadline,
            _ => NEVER,
        }
    }

    pub(super) fn start(&mut self, now: BootInstant) {
        let Phase::New = self.phase else { return };
        self.acquire_deadline = self.acquire_deadline.min(match self.options.wait {
            Wait::Forever => NEVER,
            Wait::Within(Duration::ZERO) => now + self.options.try_timeout(),
            Wait::Within(timeout) => now + timeout,
        });
        self.history.started = now;
        self.phase = Phase::Acquiring(Acquiring::new(now, &self.options));
    }

    pub(super) fn start_waiting(&mut self) {
        if matches!(self.phase, Phase::Acquiring(_)) && !self.history.has_waited {
            self.history.has_waited = true;
            self.emit(EventKind::Waiting);
        }
    }

    pub(super) fn schedule_attempt(&mut self, next_attempt: NextAttempt) {
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        acquiring.next_attempt = next_attempt;
        // While an attempt is pending, only the store's response counts as evidence.
        if next_attempt.is_blocked && self.in_flight.is_none() {
            self.history.seen_busy = true;
            if next_attempt.at == NEVER {
                self.history.queued_since = None;
            }
            self.start_waiting();
        }
    }

    /// A waiter takes its place in the local queue now, so that later ones cannot overtake it.
    pub(super) fn on_queued(&mut self, now: BootInstant) {
        if matches!(self.phase, Phase::Acquiring(_)) && now >= self.next_request_at() {
            self.history.queued_since.get_or_insert(now);
            self.start_waiting();
        }
    }

    pub(super) fn on_attempt_result(&mut self, now: BootInstant, result: Result<AttemptOutcome>) {
        let Some(Finished { operation: Operation::Attempt(stage), sent, may_have_copy, .. }) =
            self.finish_request(now)
        else {
            return;
        };
        self.in_doubt.record_attempt(now, &result);
        match result {
            Ok(_) => self.attempt_took = Some(now.since(sent)),
            Err(_) => self.history.overlap = None,
        }
        if let Phase::Acquiring(acquiring) = &mut self.phase {
            // A grace period is no sign of a struggling store, so it must not use up the retry budget.
            acquiring.has_failed =
                matches!(&result, Err(Error::Unavailable(failure)) if !failure.is_grace_period());
            if matches!(result, Ok(AttemptOutcome::Busy(_)) | Err(Error::Configuration(_))) {
                acquiring.outage = None;
            }
        }
        if may_have_copy {
            self.in_doubt.record_failure(now);
        }
        // A `try_acquire` on a busy key leaves nothing in the store, unless an earlier attempt is
        // still on its way.
        let left_nothing = stage == Stage::Try
            && matches!(result, Ok(AttemptOutcome::Busy(_)))
            && self.in_doubt.unresolved_since(false).is_none();
        match result {
            // The caller has stopped waiting. The release that is now due undoes the attempt.
            _ if !matches!(self.phase, Phase::Acquiring(_)) => {}
            Ok(AttemptOutcome::Granted(grant)) => self.on_grant(now, sent, grant),
            Ok(AttemptOutcome::Busy(busy)) => {
                self.history.refusal_took = now.since(sent);
                self.on_busy(now, sent, stage, busy);
            }
            Err(error) if stage == Stage::Try => self.on_try_error(now, sent, error),
            Err(Error::Configuration(failure)) if failure.is_other_limit() => {
                self.history.refusal_took = now.since(sent);
                self.on_other_limit(now, failure);
            }
            Err(Error::Unavailable(_)) if self.was_cut_short(now, sent) => self.time_out(now),
            Err(error) => self.on_error(now, sent, error),
        }
        if left_nothing && !matches!(self.phase, Phase::Acquiring(_)) {
            self.phase = Phase::Finished;
        }
    }

    pub(super) fn on_grant(&mut self, now: BootInstant, sent: BootInstant, grant: Grant) {
        let Options { stop_margin, ttl, .. } = self.options;
        // Only a grant shows whether the store shortens the TTL.
        if let Err(error) = grant.length.check_stop_margin(stop_margin, ttl) {
            return self.reject(now, error);
        }
        let deadline = grant.lease.holder_deadline(grant.length, &self.options);
        if now >= deadline {
            let error = Error::unavailable("the grant arrived after its lease had expired");
            return self.on_error(now, sent, error);
        }
        self.history.granted = (sent, now.since(sent));
        self.chain.fence = grant.fence;
        self.offer(grant, deadline);
    }

    /// Keeps `grant` for the caller to collect before the holder's `deadline`.
    pub(super) fn offer(&mut self, grant: Grant, deadline: BootInstant) {
        // If the claim never had to wait, accept the grant even after the acquire timeout.
        let limit = if self.history.has_waited { self.acquire_deadline } else { NEVER };
        self.phase = Phase::Granted { grant, collect_by: deadline.min(limit) };
    }

    /// Forgets a grant that the caller has not collected. The queue withdraws the claim from the store.
    pub(super) fn decline_grant(&mut self, now: BootInstant) {
        let Phase::Granted { .. } = self.phase else { return };
        self.phase = Phase::Acquiring(Acquiring::new(now, &self.options));
        self.in_doubt.record_declined_grant();
        self.chain = ChainState::default();
        self.history.record_busy(None);
        self.start_waiting();
        self.report = Some(Report::Declined);
    }

    pub(super) fn on_withdrawal_result(&mut self, now: BootInstant, result: Result<()>) {
        let Some(Finished { sent, .. }) = self.finish_request(now) else { return };
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        acquiring.has_failed = result.is_err();
        acquiring.is_repeat = true;
        match result {
            Ok(()) => self.report = Some(Report::Withdrawn),
            Err(error) => self.on_error(now, sent, error),
        }
    }

    /// Whether the attempt of a waiter has failed only because the caller's time has ended. The
    /// backend's timer can fire before that of the acquire, and both must report the key as busy.
    fn was_cut_short(&self, now: BootInstant, sent: BootInstant) -> bool {
        now >= self.acquire_deadline
            && self.history.seen_busy
            && !self.history.is_overdue(now, sent, &self.options)
    }

    fn on_busy(&mut self, now: BootInstant, sent: BootInstant, stage: Stage, busy: Busy) {
        let link = self.link(sent, &busy);
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        let subscribes = stage == Stage::First;
        let was_early =
            self.history.overlap.is_some_and(|overlap| overlap.explains(busy.holder.as_ref()));
        acquiring.error_backoff.reset();
        acquiring.is_repeat = subscribes || was_early;

        let holder = busy.holder.clone();
        let report = Report::Refused { busy: Box::new(busy), subscribes, link };
        if was_early {
            self.report = Some(report);
            if !self.options.is_try() {
                self.start_waiting();
            }
        } else {
            self.history.record_busy(holder);
            self.retry(now, report);
        }
    }

    /// Polls until the holders of the previous limit have left. The claim cannot queue among them.
    fn on_other_limit(&mut self, now: BootInstant, failure: Failure) {
        self.history.record_busy(None);
        self.history.other_limit = Some(failure);
        self.retry(now, Report::Refused { busy: Box::default(), subscribes: false, link: None });
    }

    /// Repeats the attempt with the same claim token, unless the caller has limited the attempts.
    fn on_try_error(&mut self, now: BootInstant, sent: BootInstant, error: Error) {
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        let attempts = self.history.attempts;
        let retries = error.is_retryable()
            && now < self.acquire_deadline
            && self.options.attempts.is_none_or(|max| attempts < max.get())
            && timing::retries_at_once(attempts, now.since(sent), self.options.op_timeout);
        if !retries {
            return self.reject(now, error);
        }
        acquiring.try_error = Some(error);
    }

    fn on_error(&mut self, now: BootInstant, sent: BootInstant, error: Error) {
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        if !error.is_retryable() || self.options.is_try() {
            return self.reject(now, error);
        }

        let error = Arc::new(error);
        self.history.last_error = Some(Arc::clone(&error));
        let mut retry_at = now + acquiring.error_backoff.next_delay_with(self.rng.f64());
        // Nothing notifies a waiter when a grace period ends, and the key may be free by then.
        if let Some(end) = error.grace_period_end()
            && sent < end
        {
            retry_at = retry_at.min(end);
        }
        self.retry(now, Report::Failed { retry_at, error: Arc::clone(&error) });
        self.track_outage(now, sent, error);
    }

    /// Records that the attempt `sent` at that time has failed or is overdue.
    pub(super) fn track_outage(&mut self, now: BootInstant, sent: BootInstant, error: Arc<Error>) {
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        if self.options.is_try() {
            return;
        }

        let outage = acquiring.outage.get_or_insert_with(|| Outage::new(sent, self.options.ttl));
        if let Some(lasted) = outage.record_failure(now) {
            self.effects.push(Effect::Outage { lasted, error });
        }
    }

    /// Leaves the time of the next attempt to the queue, unless the caller allows no further one.
    fn retry(&mut self, now: BootInstant, report: Report) {
        let exhausted = self.options.attempts.is_some_and(|max| self.history.attempts >= max.get());
        if exhausted || self.options.is_try() {
            return self.reject(now, self.history.not_acquired(now, &self.options));
        }
        self.start_waiting();
        self.report = Some(report);
    }

    pub(super) fn check_acquire_timers(&mut self, now: BootInstant) {
        if now >= self.acquire_timeout() {
            self.time_out(now);
        }
    }

    pub(super) fn time_out(&mut self, now: BootInstant) {
        self.report = Some(Report::GaveUp { was_dropped: false });
        if let Phase::Granted { .. } = self.phase {
            self.history.record_uncollected_grant();
        }
        let attempt_sent = self.attempt_sent();
        let try_error = match &mut self.phase {
            Phase::Acquiring(acquiring) => acquiring.try_error.take(),
            _ => None,
        };
        let error = try_error
            .unwrap_or_else(|| self.history.timeout_error(now, attempt_sent, &self.options));
        self.end_acquire(now, Some(Uncollected::Error(error)));
    }

    /// The send time of the attempt in flight, if any.
    pub(super) fn attempt_sent(&self) -> Option<BootInstant> {
        match self.in_flight {
            Some(InFlight { operation: Operation::Attempt(_), sent, .. }) => Some(sent),
            _ => None,
        }
    }

    /// Attributes a timeout to `error`, if it would otherwise report a busy key.
    pub(super) fn attribute_timeout(&mut self, error: Arc<Error>) {
        if let Some(Uncollected::Error(Error::NotAcquired(refusal))) = &mut self.uncollected {
            refusal.last_error.get_or_insert(error);
        }
    }

    pub(super) fn reject(&mut self, now: BootInstant, error: Error) {
        if let Phase::New | Phase::Acquiring(_) = self.phase {
            self.end_acquire(now, Some(Uncollected::Error(error)));
        }
    }

    /// Ends the wait because the owner already holds the key through another claim. The caller must
    /// collect the result before `until`, the current deadline of that claim.
    pub(super) fn reenter(&mut self, now: BootInstant, until: BootInstant) {
        if let Phase::Acquiring(_) = self.phase {
            let collect_by = until.min(self.acquire_deadline);
            self.end_acquire(now, Some(Uncollected::Reentry { collect_by }));
        }
    }

    /// Ends the acquire of a candidate for leadership, even if it has been granted.
    pub(super) fn end_campaign(&mut self, now: BootInstant) {
        if self.options.is_campaign
            && matches!(self.phase, Phase::Acquiring(_) | Phase::Granted { .. })
        {
            self.end_acquire(now, Some(Uncollected::Error(Error::closed())));
        }
    }

    pub(super) fn cancel(&mut self, now: BootInstant) {
        if self.can_collect() || self.is_undecided() {
            self.report = Some(Report::GaveUp { was_dropped: true });
            let after_waiting = self.history.has_waited;
            let waited = self.history.elapsed(now);
            self.emit_failure(EventKind::AcquireCancelled { after_waiting, waited });
            self.end_acquire(now, None);
        }
    }

    /// Ends the acquire without holding this claim, and removes whatever its attempts have stored.
    pub(super) fn end_acquire(&mut self, now: BootInstant, result: Option<Uncollected>) {
        self.uncollected = result;
        if !self.history.has_attempted {
            self.phase = Phase::Finished;
        } else if let Phase::Acquiring(_) | Phase::Granted { .. } = self.phase {
            self.start_release(now, None);
        }
    }
}
