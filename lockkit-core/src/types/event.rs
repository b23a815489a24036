//! The events from which logs, spans and metrics are derived.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::{BootInstant, Error, Key, LossReason, Mode, Token};

/// An event in the life cycle of a claim or client.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Event {
    /// The backend's name.
    pub backend: &'static str,
    /// The client's [name](crate::Core::set_name), if it has been given one, as a named lock has.
    pub name: Option<Arc<str>>,
    /// The claim; `None` when the event concerns the whole client.
    pub claim: Option<Subject>,
    /// The type of the event and its data.
    pub kind: EventKind,
    /// When it happened, which may be long before it is delivered.
    pub at: BootInstant,
}

impl Event {
    pub(crate) fn new(
        backend: &'static str,
        name: Option<Arc<str>>,
        claim: Option<Subject>,
        kind: EventKind,
    ) -> Self {
        Self { backend, name, claim, kind, at: BootInstant::now() }
    }
}

/// The claim that an event is about.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Subject {
    /// The claim's key. Do not use it as a metric label, because its cardinality is unbounded.
    pub key: Key,
    /// The claim's token.
    pub token: Token,
    /// The claim's mode.
    pub mode: Mode,
    /// Whether the event only ends the wait of a claim that `any` or `all` has given up. It is no failure
    /// of the call, which has an event of its own if it fails.
    pub is_abandoned: bool,
}

/// The type of an [`Event`] and its data.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum EventKind {
    /// The key was busy and the claim started waiting.
    ///
    /// Exactly one event ends the wait, so the pair can drive a gauge of waiters: `Acquired`,
    /// `AcquireFailed` or `AcquireCancelled` with `after_waiting`, or `Reentered` with a `waiter`.
    ///
    /// That holds for each caller and for each claim token. On a FIFO store, the waiters of one client can
    /// exchange their claims, so the two events of a caller can have different tokens.
    Waiting,
    /// The lock was granted and its guard returned to the caller.
    ///
    /// Exactly one event ends the hold, so the pair can drive a gauge of held locks: `Released`,
    /// `ReleaseMismatch`, `ReleaseGivenUp` or `Lost`.
    Acquired {
        /// Whether a `Waiting` event preceded this one.
        after_waiting: bool,
        /// The time since the acquire was first polled.
        waited: Duration,
        /// The fencing token, if the backend issues them.
        fence: Option<u64>,
    },
    /// An owner re-entered a lock that it already holds, without a request to the store.
    Reentered {
        /// The claim token of the preceding `Waiting` event, if any. [`Event::claim`] refers to the
        /// claim that was re-entered.
        waiter: Option<Token>,
    },
    /// The acquire returned an error. The keys that `any` and `all` only try have no such event, unless it
    /// [ends a wait](Subject::is_abandoned).
    AcquireFailed {
        /// Whether a `Waiting` event preceded this one.
        after_waiting: bool,
        /// The time since the acquire was first polled.
        waited: Duration,
        /// The error's [`reason`](Error::reason).
        reason: &'static str,
    },
    /// The acquire was dropped before it had a result.
    AcquireCancelled {
        /// Whether a `Waiting` event preceded this one.
        after_waiting: bool,
        /// The time since the acquire was first polled.
        waited: Duration,
    },
    /// A renewal was acknowledged.
    Renewed,
    /// A renewal failed, or has had no response for `op_timeout`. The client keeps trying until the
    /// deadline.
    RenewalFailed {
        /// The cause of the failure.
        error: Arc<Error>,
    },
    /// The claim was released, and the store acknowledged it.
    Released {
        /// The time from the grant to the release.
        held: Duration,
    },
    /// A release failed, or has had no response for `op_timeout`. The client keeps trying until the
    /// lease expires.
    ReleaseFailed {
        /// The cause of the failure.
        error: Arc<Error>,
    },
    /// A release found that the store no longer had the claim.
    ReleaseMismatch {
        /// The time from the grant to the release.
        held: Duration,
    },
    /// A release was abandoned without an acknowledgement, because the lease expired or the store
    /// rejected the request. The store frees the lock within one TTL.
    ReleaseGivenUp {
        /// The time from the grant until the release was abandoned.
        held: Duration,
    },
    /// A held lock was lost.
    Lost {
        /// The cause of the loss.
        reason: LossReason,
        /// The time from the grant to the loss.
        held: Duration,
    },
    /// A request failed, or has had no response for `op_timeout`. The affected claims report the
    /// individual errors.
    Unavailable,
    /// The store is responding again.
    Available {
        /// The time between the first and the last failed request.
        after: Duration,
    },
    /// Requests are waiting in the client, because the store or the client's connections cannot keep up.
    /// It is emitted a few times per second while any wait, and once more when none does.
    #[non_exhaustive]
    Backlog {
        /// The number of requests that are waiting.
        queued: usize,
        /// The number of requests that have left the queue without being sent, since the client was
        /// created.
        not_sent: u64,
    },
    /// The configuration works but is unsafe, such as an eviction policy or a connection to a
    /// replica.
    Warning {
        /// The cause and the remedy.
        message: Arc<str>,
    },
    /// A call of [`once_per`](crate::LockExt::once_per) or `on_schedule` has ended.
    #[non_exhaustive]
    JobCalled {
        /// The job's key.
        key: Key,
        /// `succeeded` or `failed` if the call ran the job, and `not_started` after an earlier error.
        /// Otherwise `already_done`, `running_elsewhere`, `first_seen` or `too_late`.
        outcome: &'static str,
        /// The job's [last success](crate::LockExt::last_success) on any instance, if it is known.
        last_success: Option<SystemTime>,
        /// The oldest occurrence or period that has not succeeded, if it is known.
        next_due: Option<SystemTime>,
    },
    /// Occurrences of a schedule will never run, because they were missed, too late or first seen.
    /// Only the first call that finds them reports them, and also logs them through `tracing`.
    #[non_exhaustive]
    OccurrencesSkipped {
        /// The job's key.
        key: Key,
        /// The first of the occurrences.
        first: SystemTime,
        /// Their number. Counting stops at about 1,000.
        count: u32,
    },
    /// This [`Subscriber`](crate::Subscriber) fell behind and missed events. Streams use
    /// [`Events::missed`](crate::Events::missed) instead.
    EventsDropped {
        /// The number of events dropped since the previous report.
        count: u64,
    },
}

impl Subject {
    pub(crate) fn new(key: Key, token: Token, mode: Mode) -> Self {
        Self { key, token, mode, is_abandoned: false }
    }
}
