//! The plain data that the state machine exchanges with its driver.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use super::queue::NextAttempt;
use super::{LeaseLength, timing};
use crate::types::{
    BootInstant, Error, EventKind, Holder, Key, LossReason, Mode, Owner, Released, Result, Stage,
    Token, Wait,
};

/// A validated [`Request`](crate::Request), with the client's defaults and the backend's properties.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    pub(crate) key: Key,
    pub(crate) token: Token,
    pub(crate) mode: Mode,
    pub(crate) ttl: Duration,
    pub(crate) wait: Wait,
    pub(crate) op_timeout: Duration,
    /// The client's `connect_timeout`, or zero if the user did not set one.
    pub(crate) connect_timeout: Duration,
    pub(crate) attempts: Option<NonZeroU32>,
    pub(crate) renew: bool,
    pub(crate) min_hold: Duration,
    /// Whether a re-entry can add a `min_hold` of its own.
    pub(crate) is_reentrant: bool,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) stop_margin: Duration,
    /// Whether the caller stops ahead of the deadline by itself, and so needs no default margin.
    pub(crate) stops_early: bool,
    /// The shortest and longest poll interval.
    pub(crate) poll: (Duration, Duration),
    /// Whether a waiter whose notifications work may exceed the longest interval.
    pub(crate) may_go_quiet: bool,
    /// Whether the store orders its waiters.
    pub(crate) store_has_queue: bool,
    /// Whether the claim can leave the store's queue, and join it again later.
    pub(crate) can_withdraw: bool,
    /// Whether the backend forms [chains](super::queue), and the caller's recipe allows them.
    pub(crate) may_chain: bool,
    /// The claim's label, if the store orders its waiters.
    pub(crate) label: Option<Arc<str>>,
    /// Whether a connection holds the lock, and waits for it.
    pub(crate) is_held_by_connection: bool,
    /// The owner, if the store grants it a lock that it holds through another client.
    pub(crate) stored_owner: Option<Owner>,
    /// Whether the claim takes over a detached one, which already holds the key.
    pub(crate) resumes: bool,
    /// Whether the claim is that of a candidate for leadership, whose wait ends with its client.
    pub(crate) is_campaign: bool,
    /// Set if the acquire is one step of a longer call: how long that had taken when the acquire began.
    pub(crate) call_age: Option<Duration>,
    /// How long a store that has lost the claim waits for the holder to find out.
    pub(crate) grace_period: Option<Duration>,
    /// How long after its timeout a request can still take effect.
    pub(crate) late_effects: Duration,
}

impl Options {
    /// Whether the acquire ends with the store's first decision, without waiting.
    pub(crate) fn is_try(&self) -> bool {
        self.has_zero_timeout() || self.attempts == NonZeroU32::new(1)
    }

    /// Whether the request only waits for the key, so that any similar claim can serve it.
    pub(super) fn is_interchangeable(&self) -> bool {
        let is_special = self.is_reentrant || self.is_campaign || self.resumes;
        !is_special && !self.is_try() && self.attempts.is_none()
    }

    /// Whether the claim can be part of a chain, as a follower or as a predecessor.
    pub(super) fn can_follow(&self) -> bool {
        let is_plain = self.mode == Mode::Exclusive && self.min_hold.is_zero();
        // Without a queue, the store never grants the key to a follower that may not start.
        let can_recover = self.store_has_queue || self.can_withdraw;
        self.may_chain && can_recover && is_plain && self.is_interchangeable()
    }

    pub(super) fn has_zero_timeout(&self) -> bool {
        self.wait == Wait::Within(Duration::ZERO)
    }

    /// How long an acquire with a zero timeout may take.
    ///
    /// `min_hold` limits the time for a slow connection. An attempt that came later could find that
    /// another instance's claim has already ended, and repeat its job.
    pub(super) fn try_timeout(&self) -> Duration {
        let timeout = timing::try_timeout(self.op_timeout, self.connect_timeout);
        if self.min_hold.is_zero() {
            return timeout;
        }
        timeout.min(self.min_hold / 2).max(self.op_timeout)
    }

    /// Whether the claim counts towards its client's time slice of the key. Readers do
    /// not, because a waiting writer blocks new readers.
    pub(crate) fn uses_time_slice(&self) -> bool {
        !self.store_has_queue && self.mode != Mode::Shared
    }
}

/// The states of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    /// The acquire future has not been polled.
    New,
    /// The first attempt is in flight, or briefly delayed by the client's pause or pending release.
    Attempting,
    /// The key is busy, or the store is slow or failing.
    Waiting,
    /// The store granted the lock, but the caller has not *collected* the guard by polling its future.
    /// The claim is not renewed, so a future that is never polled again cannot keep the lock.
    Granted,
    /// The caller has a guard.
    Held,
    /// The claim is being removed from the store, with retries.
    Releasing,
    /// The guard was released, but the client renews the claim until `min_hold` has elapsed.
    Lingering,
    /// The release is repeated, because a request that timed out could still re-create the claim.
    Sweeping,
    /// No further request will be sent.
    Finished,
}

/// An occurrence that the driver reports to the machine.
#[derive(Debug)]
pub(crate) enum Input {
    /// Before `Start`: the acquire must end by this time, even if its timeout is longer.
    LimitWait(BootInstant),
    /// The acquire future was polled for the first time.
    Start,
    /// A slow request moved from the caller's task to the background runtime.
    HandedOff,
    /// The queue of the key has scheduled the next attempt.
    NextAttempt(NextAttempt),
    /// The claim was granted before an earlier waiter of its client, so it must go on waiting.
    OutOfOrder,
    /// The request that is due has to wait for admission.
    Queued,
    /// The request that is due is a retry, and cannot wait any longer for the retry budget.
    NotSent,
    /// The claim's owner holds the key through another claim, whose deadline is `until`.
    OwnerHolds {
        until: BootInstant,
    },
    /// The acquire fails for a local reason, such as a closed client.
    Reject(Error),
    /// The acquire future was dropped.
    Cancel,
    /// The last guard was released or dropped. `min_hold` applies only if the lock was `used`.
    Release {
        used: bool,
    },
    /// Work was cancelled although this claim is still held, so it must outlast the stop margin.
    Interrupted,
    /// The claim must stay in the store until then, for the `min_hold` of a re-entry.
    KeepUntil(BootInstant),
    /// The last guard has reached a hold limit of its own.
    LimitReached,
    /// The protected resource has rejected the claim's `fence`, because it has seen the token `by`.
    Overtaken {
        fence: u64,
        by: u64,
    },
    /// The caller wants a renewal now.
    Extend,
    /// Like `Release`, but the claim stays in the store for one more TTL.
    Detach,
    /// The caller of a pending `Detach` will not get a ticket, so the claim should be released.
    AbandonDetach,
    /// A test has removed the claim from the store, to simulate its expiry.
    #[cfg(feature = "testing")]
    Expire,
    /// The session, shared lease or connection of the claim ended, for the given reason.
    SessionEnded(LossReason),
    ClientClosed,
    /// Time has passed. May be reported at any moment.
    Timeout,
    Attempted(Result<AttemptOutcome>),
    /// `None`: the claim must wait for the store.
    Followed(Option<Grant>),
    Withdrawn(Result<()>),
    /// `None`: the store no longer has the claim.
    Renewed(Result<Option<LeaseTimes>>),
    /// `None`: the store does not support [`Operation::Linger`].
    Released(Result<Option<Released>>),
}

/// A request to the store: a call to the [`Contender`](crate::Contender) method of the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Attempt(Stage),
    /// Needs no request, and therefore no admission.
    Follow,
    Withdraw,
    Renew,
    Release,
    /// Sets the claim to expire after the remainder of `min_hold`.
    Linger(Duration),
}

/// An action for the driver.
#[derive(Debug)]
pub(crate) enum Effect {
    Emit(EventKind),
    /// Like `Emit`, for the end of a wait that was only a step of its call.
    EmitAbandoned(EventKind),
    /// The request in flight has had no response for `op_timeout`.
    Overdue,
    /// The attempts have been failing for long enough to log it.
    Outage {
        lasted: Duration,
        error: Arc<Error>,
    },
    /// The renewal that [`Input::Extend`] requested has succeeded.
    Extended,
}

/// The store's response to an acquire attempt. [`Attempt`](crate::Attempt) describes the fields.
#[derive(Debug)]
pub(crate) enum AttemptOutcome {
    Granted(Grant),
    Busy(Busy),
}

#[derive(Debug, Default)]
pub(crate) struct Busy {
    pub(crate) holder: Option<Holder>,
    pub(crate) free_in: Option<Duration>,
    pub(crate) blocks_others: bool,
    /// Whether the waiter can rely on a notification when the holder releases.
    pub(crate) notifies: bool,
    /// The fencing token of the claim that the store has placed directly before this one.
    pub(crate) predecessor: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Grant {
    pub(crate) fence: Option<u64>,
    pub(crate) lease: LeaseTimes,
    pub(crate) length: LeaseLength,
}

/// The times of a [`Lease`](crate::Lease).
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseTimes {
    /// The send time of the acknowledged request.
    pub(crate) sent: BootInstant,
    pub(crate) ttl: Duration,
    /// The backend's limit on how long after `sent` the lock may be considered held.
    pub(crate) validity: Duration,
}

/// The result of an acquire that has not failed.
#[derive(Debug)]
pub(crate) enum Acquired {
    /// This claim is now held.
    Held { fence: Option<u64> },
    /// The caller shares the claim that was reported with [`Input::OwnerHolds`].
    Reentered,
}
