//! Transitions from the first poll of an acquire until the caller has its result.
//!
//! The caller *collects* that result by polling its acquire future. A waiter has its *turn* when
//! the client's local wait queue allows it to send acquire attempts.

use std::sync::Arc;
use std::time::Duration;

use super::admission::{Priority, not_sent};
use super::history::AttemptHistory;
use super::poll::{PollSchedule, QUIET_AFTER, STARVING_AFTER, quiet_interval};
use super::request::{Finished, InFlight};
use super::{
    Acquired, AttemptOutcome, Busy, Effect, Grant, Machine, NEVER, Operation, Options, Phase,
    timing,
};
use crate::types::{BootInstant, Error, EventKind, Failure, Mode, Result, Stage, Wait};
use crate::util::Backoff;

/// The initial delay before a failed attempt is retried, unless `poll_min` is shorter.
const FIRST_RETRY: Duration = Duration::from_millis(100);

/// The longest poll interval of a writer that waits for readers. In a store without a queue, each
/// attempt refreshes an intent marker that blocks new readers for two seconds.
const WRITER_POLL: Duration = Duration::from_millis(600);

/// A waiter that is still overtaken after this long sometimes defers its response to a notification.
const DEFER_AFTER: Duration = Duration::from_millis(30);
const MAX_DEFERRAL: Duration = Duration::from_millis(10);

/// Limits how long notifications can postpone an attempt. They may concern other keys.
const MAX_RESTARTED_DELAY: Duration = Duration::from_millis(50);

/// The schedule of attempts.
#[derive(Debug)]
pub(super) struct Acquiring {
    has_turn: bool,
    /// When the next attempt is due if it is this waiter's turn.
    in_turn_at: BootInstant,
    /// When the next attempt is due if it is not this waiter's turn.
    out_of_turn_at: BootInstant,
    /// When the next attempt is due at the latest, if this claim can block the waiters ahead of it.
    fallback_poll_at: BootInstant,
    /// No attempt is sent before this time, except after a direct notification.
    not_before: BootInstant,
    /// The first restart of that delay since the last attempt.
    restarted_at: Option<BootInstant>,
    /// Whether a notification has arrived since the last busy response.
    notified: bool,
    /// When the attempt in flight is next reported as stalled.
    pub(super) stalled_at: BootInstant,
    /// Whether the next attempt repeats the first one in order to subscribe to notifications. It
    /// does not count towards the attempt limit.
    subscribing: bool,
    /// Whether the last attempt that was sent has failed.
    pub(super) has_failed: bool,
    /// Why a `try_acquire` is being repeated. It is reported if the retry does not finish in time.
    try_error: Option<Error>,
    poll: PollSchedule,
    error_backoff: Backoff,
}

/// An error or re-entry that the caller has not collected yet. The claim is removed from the store
/// without waiting for the caller.
#[derive(Debug)]
pub(super) enum Uncollected {
    Error(Error),
    Reentry { collect_by: BootInstant },
}

impl Acquiring {
    fn new(now: BootInstant, options: &Options) -> Self {
        let (min, max) = options.poll;
        Self {
            has_turn: !options.queues_locally(),
            in_turn_at: now,
            out_of_turn_at: now,
            fallback_poll_at: NEVER,
            not_before: now,
            restarted_at: None,
            notified: false,
            stalled_at: NEVER,
            subscribing: false,
            has_failed: false,
            try_error: None,
            poll: PollSchedule::new(min, max),
            error_backoff: Backoff::between(min.min(FIRST_RETRY), max),
        }
    }

    pub(super) fn next_attempt_at(&self) -> BootInstant {
        let out_of_turn_at = self.out_of_turn_at.min(self.fallback_poll_at);
        self.not_before.max(if self.has_turn { self.in_turn_at } else { out_of_turn_at })
    }

    pub(super) fn priority(&self, history: &AttemptHistory) -> Priority {
        let is_notified = self.notified && !self.subscribing;
        if !history.seen_busy || is_notified || self.has_failed {
            Priority::Acquire
        } else {
            Priority::Poll
        }
    }

    pub(super) fn attempt(
        &mut self,
        now: BootInstant,
        options: &Options,
        history: &mut AttemptHistory,
    ) -> Operation {
        self.fallback_poll_at = NEVER;
        self.restarted_at = None;
        history.queued_since = None;
        if !std::mem::take(&mut self.subscribing) {
            history.attempts = history.attempts.saturating_add(1);
        }
        if options.is_try() {
            return Operation::Attempt(Stage::Try);
        }
        if history.has_waited {
            self.start_stall_timer(now, options);
        }
        // A claim that has only waited for admission still expects a free key.
        let is_first = history.attempts == 1 && !history.seen_busy;
        Operation::Attempt(if is_first { Stage::First } else { Stage::Wait })
    }

    fn start_stall_timer(&mut self, now: BootInstant, options: &Options) {
        if options.queues_locally() {
            self.stalled_at = now + (options.op_timeout / 4).max(timing::TICK);
        }
    }
}

impl Machine {
    /// Whether [`collect`](Self::collect) would return a result.
    pub(crate) fn can_collect(&self) -> bool {
        self.uncollected.is_some() || matches!(self.phase, Phase::Granted { .. })
    }

    /// Whether [`collect`](Self::collect) would return [`Acquired::Reentered`].
    pub(crate) fn has_reentry(&self) -> bool {
        matches!(self.uncollected, Some(Uncollected::Reentry { .. }))
    }

    /// Passes the result of the acquire to the caller, if there is one.
    pub(crate) fn collect(&mut self, now: BootInstant) -> Option<Result<Acquired>> {
        let (after_waiting, waited) = (self.history.has_waited, self.history.elapsed(now));
        if let Phase::Granted { grant, collect_by } = self.phase {
            if now < collect_by {
                self.hold(now, grant);
                self.emit(EventKind::Acquired { after_waiting, waited, fence: grant.fence });
                return Some(Ok(Acquired::Held { fence: grant.fence }));
            }
            self.time_out(now);
        }
        Some(match self.uncollected.take()? {
            Uncollected::Reentry { .. } => Ok(Acquired::Reentered),
            Uncollected::Error(error) => {
                self.emit(EventKind::AcquireFailed {
                    after_waiting,
                    waited,
                    reason: error.reason(),
                });
                Err(error)
            }
        })
    }

    /// When an uncollected grant or re-entry is released.
    pub(super) fn collect_by(&self) -> BootInstant {
        match (&self.phase, &self.uncollected) {
            (Phase::Granted { collect_by, .. }, _)
            | (_, Some(Uncollected::Reentry { collect_by })) => *collect_by,
            _ => NEVER,
        }
    }

    pub(super) fn start(&mut self, now: BootInstant, behind_waiters: bool) {
        let Phase::New = self.phase else { return };
        self.acquire_deadline = self.acquire_deadline.min(match self.options.wait {
            Wait::Forever => NEVER,
            Wait::Within(Duration::ZERO) => now + self.options.try_timeout(),
            Wait::Within(timeout) => now + timeout,
        });
        self.history = AttemptHistory::new(now);
        self.phase = Phase::Acquiring(Acquiring::new(now, &self.options));
        if behind_waiters && self.options.is_try() {
            self.reject(now, self.history.not_acquired(now, &self.options));
        } else if behind_waiters {
            self.history.seen_busy = true;
            self.start_waiting(now);
            self.schedule_attempt(now);
        }
    }

    pub(super) fn start_waiting(&mut self, now: BootInstant) {
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        if self.in_flight.is_some() {
            acquiring.start_stall_timer(now, &self.options);
        }
        if !std::mem::replace(&mut self.history.has_waited, true) {
            self.emit(EventKind::Waiting);
        }
    }

    pub(super) fn set_turn(&mut self, has_turn: bool) {
        if let Phase::Acquiring(acquiring) = &mut self.phase {
            acquiring.has_turn = has_turn;
        }
    }

    pub(super) fn on_notification(&mut self, now: BootInstant, direct: bool) {
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        acquiring.notified = true;
        self.history.notifications = self.history.notifications.saturating_add(1);
        if direct {
            // The store may have granted the key to this claim, which blocks the waiters ahead of it.
            (acquiring.in_turn_at, acquiring.out_of_turn_at) = (now, now);
            acquiring.not_before = now;
        } else if now < acquiring.in_turn_at {
            self.schedule_attempt(now);
        }
    }

    /// No attempt is delayed beyond half of the caller's timeout.
    pub(super) fn yield_until(&mut self, now: BootInstant, until: BootInstant, restarts: bool) {
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        let restarts =
            restarts && until <= *acquiring.restarted_at.get_or_insert(now) + MAX_RESTARTED_DELAY;
        if self.options.is_try() || (now < acquiring.not_before && !restarts) {
            return;
        }
        let started = now - self.history.elapsed(now);
        let limit = started + self.acquire_deadline.since(started) / 2;
        acquiring.not_before = until.min(limit);
    }

    /// A waiter takes its place in the local queue now, so that later ones cannot overtake it.
    pub(super) fn on_queued(&mut self, now: BootInstant) {
        if matches!(self.phase, Phase::Acquiring(_)) && now >= self.next_request_at() {
            self.history.queued_since.get_or_insert(now);
            self.start_waiting(now);
        }
    }

    /// If this was a retry, the error of the store is more specific than that of the queue.
    pub(super) fn on_attempt_not_sent(&mut self, now: BootInstant) {
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        if self.options.is_try() {
            let error = acquiring.try_error.take().unwrap_or_else(not_sent);
            return self.reject(now, error);
        }
        // A retry would have even less time, so only a notification leads to another attempt.
        acquiring.fallback_poll_at = NEVER;
        // The timeout reports this, unless the key was found busy only shortly before.
        self.history.queued_since.get_or_insert(now);
        self.retry(now, NEVER);
    }

    fn schedule_attempt(&mut self, at: BootInstant) {
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        acquiring.stalled_at = NEVER;
        acquiring.in_turn_at = at;
        acquiring.out_of_turn_at = if self.history.last_error.is_some() {
            // The failed attempt may have taken the lock, which would block the waiters ahead.
            at
        } else if self.options.reentrant_in_store {
            // The owner may hold the lock through another client, so waiting for a turn could deadlock.
            let delay = acquiring.poll.backoff.next_delay_with(self.rng.f64());
            at + delay.min(self.acquire_deadline.since(at) / 2).max(Duration::from_millis(5))
        } else {
            NEVER
        };
    }

    pub(super) fn on_attempt_result(&mut self, now: BootInstant, result: Result<AttemptOutcome>) {
        let Some(Finished { operation: Operation::Attempt(stage), sent, may_have_copy, .. }) =
            self.finish_request(now)
        else {
            return;
        };
        self.in_doubt.record_attempt(now, &result);
        if let Phase::Acquiring(acquiring) = &mut self.phase {
            acquiring.has_failed = matches!(result, Err(Error::Unavailable(_)));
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
                if busy.blocks_others {
                    self.schedule_fallback_poll(now, stage, busy.free_in);
                }
                self.history.refused_at = Some(sent);
                self.history.refusal_took = now.since(sent);
                self.on_busy(now, stage, busy);
            }
            Err(error) if stage == Stage::Try => self.on_try_error(now, sent, error),
            Err(Error::Configuration(failure)) if failure.is_other_limit => {
                self.history.refusal_took = now.since(sent);
                self.on_other_limit(now, failure);
            }
            Err(Error::Unavailable(_)) if self.was_cut_short(now, sent) => self.time_out(now),
            Err(error) => self.on_error(now, error),
        }
        if left_nothing {
            self.phase = Phase::Finished;
        }
    }

    fn on_grant(&mut self, now: BootInstant, sent: BootInstant, grant: Grant) {
        let Options { stop_margin, ttl, .. } = self.options;
        // Only a grant shows whether the store shortens the TTL.
        if let Err(error) = grant.length.check_stop_margin(stop_margin, ttl) {
            return self.reject(now, error);
        }
        let deadline = grant.lease.deadline(stop_margin);
        if now >= deadline {
            let error = Error::unavailable("the grant arrived after its lease had expired");
            return self.on_error(now, error);
        }
        self.history.granted = (sent, now.since(sent));
        // If the claim never had to wait, accept the grant even after the acquire timeout.
        let limit = if self.history.has_waited { self.acquire_deadline } else { NEVER };
        self.phase = Phase::Granted { grant, collect_by: deadline.min(limit) };
    }

    /// Whether the attempt of a waiter has failed only because the caller's time has ended. The
    /// backend's timer can fire before that of the acquire, and both must report the key as busy.
    fn was_cut_short(&self, now: BootInstant, sent: BootInstant) -> bool {
        now >= self.acquire_deadline
            && self.history.seen_busy
            && !self.history.is_overdue(now, sent, &self.options)
    }

    /// A claim that can block others is notified directly, and polls out of turn in case that
    /// notification is lost. The interval is long, because every waiter of a client may poll.
    fn schedule_fallback_poll(
        &mut self,
        now: BootInstant,
        stage: Stage,
        free_in: Option<Duration>,
    ) {
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        let interval = free_in.unwrap_or(Duration::MAX).min(self.options.poll.1 * 2);
        // The attempt after the first one subscribes to notifications.
        let delay = if stage == Stage::First { Duration::ZERO } else { interval + timing::TICK };
        acquiring.fallback_poll_at = now + delay;
    }

    fn on_busy(&mut self, now: BootInstant, stage: Stage, busy: Busy) {
        let Busy { holder, mut free_in, notifies, .. } = busy;
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        let has_readers = holder.as_ref().is_some_and(|holder| holder.mode == Mode::Shared);
        if has_readers && self.options.mode == Mode::Exclusive && self.options.queues_locally() {
            free_in = Some(free_in.unwrap_or(WRITER_POLL).min(WRITER_POLL));
        }
        // Faster polling would use up a limited number of attempts.
        let overtaken = self.history.record_busy(now, holder)
            && self.options.queues_locally()
            && self.options.attempts.is_none();
        let waited = self.history.elapsed(now);
        let starving = overtaken && waited >= STARVING_AFTER;
        // A waiter that was overtaken without a notification depends on polling.
        if starving || (overtaken && !acquiring.notified) {
            acquiring.poll.speed_up(waited);
        }
        acquiring.error_backoff.reset();
        acquiring.subscribing = stage == Stage::First;
        acquiring.notified = acquiring.subscribing;
        let is_quiet = notifies
            && now.since(self.history.holder_since) >= QUIET_AFTER
            && self.options.poll.1 == timing::DEFAULT_POLL_MAX
            && self.options.attempts.is_none();
        let random = self.rng.f64();
        let mut at_least = Duration::ZERO;
        if is_quiet {
            // The poll must still make up for a lost notification before the caller's timeout.
            let limit = self.acquire_deadline.since(now) / 2;
            at_least = quiet_interval(self.options.ttl, random).min(limit);
        }
        let poll = acquiring.poll.next_delay(at_least, free_in, random);
        let at = if acquiring.subscribing { now } else { now + poll };
        if overtaken && waited >= DEFER_AFTER && self.rng.bool() {
            // A race that starts with a notification is always won by the releasing client, or by
            // the nearest one. An attempt at a random time can arrive between two holders.
            let until = at.min(now + MAX_DEFERRAL.mul_f64(self.rng.f64()));
            self.yield_until(now, until, false);
        }
        self.retry(now, at);
    }

    /// Polls until the holders of the previous limit have left. The claim cannot queue among them.
    fn on_other_limit(&mut self, now: BootInstant, failure: Failure) {
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        self.history.record_busy(now, None);
        self.history.other_limit = Some(failure);
        let delay = acquiring.poll.backoff.next_delay_with(self.rng.f64());
        self.retry(now, now + delay);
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
        self.schedule_attempt(now);
    }

    fn on_error(&mut self, now: BootInstant, error: Error) {
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        if !error.is_retryable() || self.options.is_try() {
            return self.reject(now, error);
        }
        self.history.last_error = Some(Arc::new(error));
        // No notification signals that the store has recovered, so start with a short delay. If
        // attempts are limited, use the poll interval instead, so that a short outage does not use
        // up all of them.
        let backoff = match self.options.attempts {
            Some(_) => &mut acquiring.poll.backoff,
            None => &mut acquiring.error_backoff,
        };
        let delay = backoff.next_delay_with(self.rng.f64());
        self.retry(now, now + delay);
    }

    fn retry(&mut self, now: BootInstant, at: BootInstant) {
        let exhausted = self.options.attempts.is_some_and(|max| self.history.attempts >= max.get());
        if exhausted || self.options.is_try() {
            return self.reject(now, self.history.not_acquired(now, &self.options));
        }
        self.start_waiting(now);
        self.effects.push(Effect::Stalled(self.history.last_error.is_some()));
        self.schedule_attempt(at);
    }

    pub(super) fn check_acquire_timers(&mut self, now: BootInstant) {
        let collect_by = self.collect_by();
        match &mut self.phase {
            Phase::Acquiring(_) if now >= self.acquire_deadline => self.time_out(now),
            Phase::Acquiring(acquiring) if now >= acquiring.stalled_at => {
                // Report the stall periodically, because the local queue clears the `stalled` flag
                // of a waiter that loses its turn.
                acquiring.start_stall_timer(now, &self.options);
                self.effects.push(Effect::Stalled(true));
            }
            _ if now >= collect_by => self.time_out(now),
            _ => {}
        }
    }

    pub(super) fn time_out(&mut self, now: BootInstant) {
        if let Phase::Granted { .. } = self.phase {
            self.history.record_uncollected_grant();
        }
        let attempt_sent = match self.in_flight {
            Some(InFlight { operation: Operation::Attempt(_), sent, .. }) => Some(sent),
            _ => None,
        };
        let try_error = match &mut self.phase {
            Phase::Acquiring(acquiring) => acquiring.try_error.take(),
            _ => None,
        };
        let error = try_error
            .unwrap_or_else(|| self.history.timeout_error(now, attempt_sent, &self.options));
        self.withdraw(now, Some(Uncollected::Error(error)));
    }

    pub(super) fn reject(&mut self, now: BootInstant, error: Error) {
        if let Phase::New | Phase::Acquiring(_) = self.phase {
            self.withdraw(now, Some(Uncollected::Error(error)));
        }
    }

    /// Ends the wait because the owner already holds the key through another claim. The caller must
    /// collect the result before `until`, the current deadline of that claim.
    pub(super) fn reenter(&mut self, now: BootInstant, until: BootInstant) {
        if let Phase::Acquiring(_) = self.phase {
            let collect_by = until.min(self.acquire_deadline);
            self.withdraw(now, Some(Uncollected::Reentry { collect_by }));
        }
    }

    /// Ends the acquire of a candidate for leadership, even if it has been granted.
    pub(super) fn end_campaign(&mut self, now: BootInstant) {
        if self.options.is_campaign
            && matches!(self.phase, Phase::Acquiring(_) | Phase::Granted { .. })
        {
            self.withdraw(now, Some(Uncollected::Error(Error::closed())));
        }
    }

    pub(super) fn cancel(&mut self, now: BootInstant) {
        if self.can_collect() || matches!(self.phase, Phase::Acquiring(_)) {
            let (after_waiting, waited) = (self.history.has_waited, self.history.elapsed(now));
            self.emit(EventKind::AcquireCancelled { after_waiting, waited });
            self.withdraw(now, None);
        }
    }

    /// Ends the acquire without holding this claim, and removes whatever its attempts have stored.
    fn withdraw(&mut self, now: BootInstant, result: Option<Uncollected>) {
        self.uncollected = result;
        if self.history.attempts == 0 {
            self.phase = Phase::Finished;
        } else if let Phase::Acquiring(_) | Phase::Granted { .. } = self.phase {
            self.start_release(now, None);
        }
    }
}
