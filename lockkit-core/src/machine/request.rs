//! Decides how urgent each request is and how long it may take, and reports one that is overdue.
//!
//! A renewal may use the rest of its lease, and an attempt the rest of the caller's timeout, so that a
//! slow store costs no lock. Replacing a dead connection within that time is the backend's task.

use std::sync::Arc;
use std::time::Duration;

use super::admission::{Demand, Priority, Rank, not_sent};
use super::{Effect, Machine, NEVER, Operation, Phase, timing};
use crate::types::{BootInstant, Error, EventKind};
use crate::util::fast_hash;

/// The request whose result the machine is waiting for.
#[derive(Debug, Clone, Copy)]
pub(super) struct InFlight {
    pub(super) operation: Operation,
    pub(super) sent: BootInstant,
    timeout: Duration,
    /// When it is next reported as overdue.
    pub(super) overdue_at: BootInstant,
    /// Whether the client has sent a copy of any request since this one.
    precedes_copy: bool,
}

/// A request whose result has arrived.
pub(super) struct Finished {
    pub(super) operation: Operation,
    pub(super) sent: BootInstant,
    /// Whether it took long enough for the backend to have repeated it on another connection.
    pub(super) may_be_repeated: bool,
    /// Whether, moreover, a copy of it may still reach the store.
    pub(super) may_have_copy: bool,
}

impl Machine {
    /// Describes the request that is due, if any.
    pub(crate) fn demand(&self, now: BootInstant) -> Option<Demand> {
        if now < self.next_request_at() {
            return None;
        }
        let (priority, is_retry, finish_by) = match &self.phase {
            Phase::Acquiring(acquiring) => {
                (acquiring.priority(&self.history), acquiring.has_failed, self.acquire_deadline)
            }
            Phase::Held(_) | Phase::Lingering(_) => (Priority::Renewal, false, NEVER),
            Phase::Releasing(releasing) => {
                (Priority::Release, releasing.has_failed(), releasing.give_up_at)
            }
            Phase::Sweeping(_) => (Priority::Poll, false, NEVER),
            Phase::New | Phase::Granted { .. } | Phase::Finished => return None,
        };
        let rank = Rank { priority, key: Some(fast_hash(self.options.key.as_str())) };
        // A try that has failed reports that error rather than wait for its retry.
        let can_wait = priority != Priority::Acquire || !self.options.is_try();
        Some(Demand { rank, is_retry, can_wait, finish_by, ttl: self.options.ttl })
    }

    /// Treats the request that is due as failed. Nothing was sent, so there is nothing to clean up.
    pub(super) fn on_not_sent(&mut self, now: BootInstant) {
        match self.phase {
            _ if self.demand(now).is_none() => {}
            Phase::Acquiring(_) => self.time_out(now),
            Phase::Releasing(_) => self.on_release_error(now, now, Arc::new(not_sent())),
            _ => {}
        }
    }

    /// Records that `operation` is sent now, and returns its timeout.
    pub(super) fn begin_request(&mut self, now: BootInstant, operation: Operation) -> Duration {
        let timeout = self.request_timeout(now, operation).max(timing::TICK);
        let op_timeout = self.options.op_timeout;
        let overdue_at = if timeout > op_timeout { now + op_timeout } else { NEVER };
        self.in_flight =
            Some(InFlight { operation, sent: now, timeout, overdue_at, precedes_copy: false });
        timeout
    }

    /// Takes account of when the client last sent a copy of a request, for whichever claim.
    pub(crate) fn record_last_copy(&mut self, at: BootInstant) {
        if let Some(request) = &mut self.in_flight {
            request.precedes_copy = request.sent <= at;
        }
    }

    fn request_timeout(&self, now: BootInstant, operation: Operation) -> Duration {
        let ttl = self.options.ttl;
        let op_timeout = self.options.op_timeout;
        match (&self.phase, operation) {
            (Phase::Held(held) | Phase::Lingering(held), _) => held.lease_left(now),
            (Phase::Sweeping(_), _) => op_timeout,
            (_, Operation::Attempt(_)) if self.options.has_zero_timeout() => op_timeout,
            // A grant or a release that takes longer than the TTL has no effect.
            (_, Operation::Attempt(_)) => self.acquire_deadline.since(now).min(ttl).max(op_timeout),
            _ => ttl,
        }
    }

    /// Takes the request in flight, whose result has arrived.
    pub(super) fn finish_request(&mut self, now: BootInstant) -> Option<Finished> {
        let InFlight { operation, sent, timeout, precedes_copy, .. } = self.in_flight.take()?;
        let hedge_delay = timing::hedge_delay(self.options.op_timeout, timeout);
        let may_be_repeated = now.since(sent) >= hedge_delay;
        let may_have_copy = may_be_repeated && precedes_copy;
        Some(Finished { operation, sent, may_be_repeated, may_have_copy })
    }

    /// Reports the request in flight after each `op_timeout`, so that an operator hears of an
    /// unresponsive store before it costs a lock. The request itself continues.
    pub(super) fn report_if_overdue(&mut self, now: BootInstant) {
        let Some(request) = self.in_flight.as_mut().filter(|request| now >= request.overdue_at)
        else {
            return;
        };
        request.overdue_at = now + self.options.op_timeout;
        let operation = request.operation;
        let sent = request.sent;
        let waited = now.since(sent);
        let error =
            Arc::new(Error::unavailable(format!("the store has not responded for {waited:.1?}")));
        match (&mut self.phase, operation) {
            (Phase::Held(held) | Phase::Lingering(held), Operation::Renew) => {
                held.last_error.get_or_insert_with(|| Arc::clone(&error));
                self.emit(EventKind::RenewalFailed { error });
            }
            (Phase::Acquiring(_), _) => self.track_outage(now, sent, error),
            (Phase::Releasing(_), Operation::Release | Operation::Linger(_)) => {
                self.emit(EventKind::ReleaseFailed { error });
            }
            _ => {}
        }
        self.effects.push(Effect::Overdue);
    }
}
