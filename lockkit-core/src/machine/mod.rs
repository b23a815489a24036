//! The life cycle of one claim as a pure state machine: no clock, mutex, task or I/O.
//!
//! The driver passes the time and an [`Input`] to [`Machine::handle`]. It then asks the machine whether
//! a request is due ([`Machine::demand`]), when to call again ([`Machine::next_timeout`]) and what else
//! to do ([`Machine::effects`]). It takes the request ([`Machine::take_request`]) once the client's
//! [`admission`] policy allows that. At most one request is in flight, and the driver always reports its
//! result, even after a cancellation. The [`queue`] of the key decides when an attempt is due.
//!
//! ```text
//! New -> Attempting -> Granted -> Held -> Releasing -> Finished
//!  |         |          ^                  ^ |   |        ^
//!  |         v          |                  | v   v        |
//!  +----> Waiting ------+           Lingering   Sweeping -+
//! ```
//!
//! A timeout, cancellation, error or loss also leads to `Releasing`, unless the store cannot have the
//! claim. A grant that has overtaken an older waiter of the client leads back to `Waiting`. [`Status`]
//! describes each state.
//!
//! The machine, and not the backend, repeats a failed `try_acquire`, because the first attempt may still
//! take effect and must then be cleaned up. Both attempts share one `op_timeout`, so the retry does not
//! delay an error.

mod acquire;
pub(crate) mod admission;
mod exchange;
mod follow;
mod history;
mod hold;
mod in_doubt;
mod interface;
mod lead_time;
mod outage;
pub(crate) mod queue;
mod release;
mod request;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
pub(crate) mod timing;

use std::time::Duration;

use self::acquire::{Acquiring, Uncollected};
use self::follow::ChainState;
use self::history::AttemptHistory;
use self::hold::Held;
use self::in_doubt::InDoubtRequests;
pub(crate) use self::interface::{
    Acquired, AttemptOutcome, Busy, Effect, Grant, Input, LeaseTimes, Operation, Options, Status,
};
pub(crate) use self::lead_time::LeaseLength;
pub(crate) use self::outage::Outage;
use self::queue::{Report, Role};
use self::release::{Failure, Releasing, Sweeping};
use self::request::InFlight;
use crate::types::{BootInstant, EventKind, LossReason, Lost};

const NEVER: BootInstant = BootInstant::FAR_FUTURE;

/// The state of one claim, from the call to `acquire` until nothing of it remains in the store.
#[derive(Debug)]
pub(crate) struct Machine {
    options: Options,
    phase: Phase,
    in_flight: Option<InFlight>,
    /// When the caller stops waiting for the lock.
    acquire_deadline: BootInstant,
    history: AttemptHistory,
    chain: ChainState,
    uncollected: Option<Uncollected>,
    in_doubt: InDoubtRequests,
    /// Why `release` returns an error.
    failure: Option<Failure>,
    effects: Vec<Effect>,
    /// The latest occurrence and the duration of the latest attempt, until the queue takes them.
    report: Option<Report>,
    attempt_took: Option<Duration>,
    rng: fastrand::Rng,
}

/// A [`Status`] with its data.
#[derive(Debug)]
enum Phase {
    New,
    Acquiring(Acquiring),
    Granted { grant: Grant, collect_by: BootInstant },
    Held(Held),
    Releasing(Releasing),
    Lingering(Held),
    Sweeping(Sweeping),
    Finished,
}

impl Machine {
    /// `seed` determines all jitter.
    #[inline]
    pub(crate) fn new(options: Options, seed: u64) -> Self {
        Self {
            options,
            phase: Phase::New,
            in_flight: None,
            acquire_deadline: NEVER,
            history: AttemptHistory::new(NEVER),
            chain: ChainState::default(),
            uncollected: None,
            in_doubt: InDoubtRequests::default(),
            failure: None,
            effects: Vec::new(),
            report: None,
            attempt_took: None,
            rng: fastrand::Rng::with_seed(seed),
        }
    }

    /// Applies `input`. An input that does not concern the current state is ignored.
    pub(crate) fn handle(&mut self, now: BootInstant, input: Input) {
        // Checked first, so that a late response cannot revive an expired claim.
        self.expire_if_due(now);
        match input {
            Input::LimitWait(deadline) => self.acquire_deadline = deadline,
            Input::Start => self.start(now),
            Input::HandedOff => self.start_waiting(),
            Input::NextAttempt(next_attempt) => self.schedule_attempt(next_attempt),
            Input::OutOfOrder => self.decline_grant(now),
            Input::Queued => self.on_queued(now),
            Input::NotSent => self.on_not_sent(now),
            Input::OwnerHolds { until } => self.reenter(now, until),
            Input::Reject(error) => self.reject(now, error),
            Input::Cancel => self.cancel(now),
            Input::Release { used } => self.release(now, used),
            Input::Interrupted => self.start_stop_margin(now),
            Input::KeepUntil(end) => self.keep_until(end),
            Input::LimitReached => self.end_max_hold(now),
            Input::Overtaken { fence, by } => self.lose(now, LossReason::Overtaken { fence, by }),
            Input::Extend => self.extend(now),
            Input::Detach => self.detach(now),
            Input::AbandonDetach => self.abandon_detach(now),
            #[cfg(feature = "testing")]
            Input::Expire => self.expire(now),
            Input::SessionEnded(reason) => self.on_session_ended(now, reason),
            Input::ClientClosed => {
                self.end_campaign(now);
                self.stop_sweeping();
            }
            Input::Timeout => {
                self.report_if_overdue(now);
                self.check_acquire_timers(now);
                self.stop_lingering_if_due(now);
            }
            Input::Attempted(result) => self.on_attempt_result(now, result),
            Input::Followed(grant) => self.on_follow_result(now, grant),
            Input::Withdrawn(result) => self.on_withdrawal_result(now, result),
            Input::Renewed(result) => self.on_renewal_result(now, result),
            Input::Released(result) => self.on_release_result(now, result),
        }
    }

    /// When the next request is due. Returns `NEVER` while a request is in flight.
    pub(crate) fn next_request_at(&self) -> BootInstant {
        match &self.phase {
            _ if self.in_flight.is_some() => NEVER,
            Phase::Acquiring(acquiring) => acquiring.next_attempt.at,
            Phase::Held(held) | Phase::Lingering(held) => held.renew_at,
            Phase::Releasing(releasing) => releasing.send_at,
            Phase::Sweeping(sweeping) => sweeping.send_at,
            Phase::New | Phase::Granted { .. } | Phase::Finished => NEVER,
        }
    }

    /// Returns the request that is due, if any, and its timeout. The driver must send it now and report
    /// its result.
    pub(crate) fn take_request(&mut self, now: BootInstant) -> Option<(Operation, Duration)> {
        self.expire_if_due(now);
        self.stop_lingering_if_due(now);
        if now < self.next_request_at() {
            return None;
        }
        let options = &self.options;
        let operation = match &mut self.phase {
            Phase::Acquiring(acquiring) => {
                self.chain.on_request(acquiring.next_attempt.action);
                acquiring.request(options, &mut self.history)
            }
            Phase::Held(_) | Phase::Lingering(_) => Operation::Renew,
            Phase::Releasing(releasing) => releasing.request(now, options),
            Phase::Sweeping(_) => Operation::Release,
            Phase::New | Phase::Granted { .. } | Phase::Finished => return None,
        };
        Some((operation, self.begin_request(now, operation)))
    }

    /// When the machine next needs [`Input::Timeout`].
    pub(crate) fn next_timeout(&self) -> BootInstant {
        let at = match &self.phase {
            Phase::Acquiring(acquiring) => {
                self.acquire_deadline.min(acquiring.next_attempt.stalls_at)
            }
            Phase::Held(held) => held.deadline(),
            Phase::Lingering(held) => held.min_hold_end,
            _ => self.acquire_timeout(),
        };
        self.in_flight.map_or(at, |request| at.min(request.overdue_at))
    }

    /// The pending effects. The driver removes each one that it applies.
    pub(crate) fn effects(&mut self) -> &mut Vec<Effect> {
        &mut self.effects
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    pub(crate) fn status(&self) -> Status {
        match self.phase {
            Phase::New => Status::New,
            Phase::Acquiring(_) if self.history.has_waited => Status::Waiting,
            Phase::Acquiring(_) => Status::Attempting,
            Phase::Granted { .. } => Status::Granted,
            Phase::Held(_) => Status::Held,
            Phase::Releasing(_) => Status::Releasing,
            Phase::Lingering(_) => Status::Lingering,
            Phase::Sweeping(_) => Status::Sweeping,
            Phase::Finished => Status::Finished,
        }
    }

    fn role(&self) -> Role {
        match &self.phase {
            Phase::New | Phase::Acquiring(_) => Role::Acquiring,
            Phase::Granted { .. } | Phase::Held(_) | Phase::Lingering(_) => Role::Holding,
            Phase::Releasing(releasing) => self.role_during(releasing),
            Phase::Sweeping(_) | Phase::Finished => Role::Gone,
        }
    }

    /// The time until which the lock is held without another renewal. `None` if it is not held.
    pub(crate) fn deadline(&self) -> Option<BootInstant> {
        match &self.phase {
            Phase::Held(held) => Some(held.deadline()),
            _ => None,
        }
    }

    /// The length of the lease that was granted. `None` if the lock is not held.
    pub(crate) fn lease_length(&self) -> Option<LeaseLength> {
        match &self.phase {
            Phase::Held(held) => Some(held.length),
            _ => None,
        }
    }

    pub(crate) fn loss(&self) -> Option<Lost> {
        match &self.failure {
            Some(Failure::Lost(reason)) => {
                Some(Lost::new(self.options.key.clone(), reason.clone()))
            }
            _ => None,
        }
    }

    fn emit(&mut self, event: EventKind) {
        // The vector lasts as long as the hold, and `push` alone would make room for four effects.
        self.effects.reserve_exact(1);
        self.effects.push(Effect::Emit(event));
    }
}
