//! Records lock events as `tracing` spans and events.

use std::collections::HashMap;

use lockkit_core::support::{Mutex, redact};
use lockkit_core::{Event, EventKind, Subject, Subscriber, Token};
use tracing::field::Empty;
use tracing::{Span, debug, error, info_span, warn};

/// A [`Subscriber`] that records a client's claims as `tracing` spans.
///
/// A `lock wait` span covers an acquire that has to wait, and a `lock hold` span lasts from the
/// grant to the release or loss. Both are children of the caller's span, so an OpenTelemetry
/// exporter shows them in the trace of the request that acquired the lock.
///
/// The span fields are `backend`, `key`, `mode`, `fence` and, once the span ends, `outcome`. A named lock
/// adds its name as `lock`. Lost locks, failed renewals and store outages are also logged as events.
///
/// Even without `Traces`, a client logs configuration warnings, lost locks and acquires that keep
/// failing. `Traces` takes over the lost locks: it logs each one in its span, without a rate limit.
///
/// Spans are recorded on a background thread, so a slow logger shifts their times. See [`Subscriber`].
///
/// ```
/// use lockkit::{LockExt, Traces, connect};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lockkit::Result<()> {
/// let lock = connect("memory:").await?;
/// lock.subscribe(Traces::new());
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Default)]
pub struct Traces {
    /// The open span of each waiting or held claim.
    spans: Mutex<HashMap<Token, Span>>,
}

impl Traces {
    /// Creates the subscriber.
    pub fn new() -> Self {
        Self::default()
    }

    fn begin(&self, claim: &Subject, span: Span) {
        let replaced = self.spans.lock().insert(claim.token, span);
        // Drop after unlocking: closing a span calls the `tracing` subscriber, which may be slow.
        drop(replaced);
    }

    /// Removes the span of `token` and records its outcome. The caller can attach a final event
    /// before dropping the span.
    fn end(&self, token: Token, outcome: &str) -> Span {
        let span = self.spans.lock().remove(&token).unwrap_or_else(Span::none);
        span.record("outcome", outcome);
        span
    }

    fn span(&self, claim: &Subject) -> Span {
        self.spans.lock().get(&claim.token).cloned().unwrap_or_else(Span::none)
    }

    fn on_claim_event(&self, event: &Event, claim: &Subject) {
        let backend = event.backend;
        let lock = event.name.as_deref();
        let key = &*redact(claim.key.as_str());
        let token = claim.token;
        match &event.kind {
            EventKind::Waiting => {
                let span = info_span!("lock wait", backend, lock, key, mode = %claim.mode, outcome = Empty);
                self.begin(claim, span);
            }
            EventKind::Acquired { fence, .. } => {
                self.end(token, "acquired");
                let span = info_span!(
                    "lock hold",
                    backend,
                    lock,
                    key,
                    mode = %claim.mode,
                    fence = *fence,
                    outcome = Empty
                );
                self.begin(claim, span);
            }
            EventKind::Reentered { waiter: Some(waiter) } => drop(self.end(*waiter, "reentered")),
            EventKind::AcquireFailed { reason, .. } => {
                let span = self.end(token, reason);
                if !claim.is_abandoned {
                    debug!(parent: &span, backend, lock, key, reason, "the lock was not acquired");
                }
            }
            EventKind::AcquireCancelled { .. } => drop(self.end(token, "cancelled")),
            EventKind::RenewalFailed { error } => {
                let span = self.span(claim);
                warn!(parent: &span, backend, lock, key, %error, "lock renewal failed; retrying");
            }
            EventKind::Released { .. } => drop(self.end(token, "released")),
            EventKind::ReleaseFailed { error } => {
                let span = self.span(claim);
                warn!(parent: &span, backend, lock, key, %error, "lock release failed; retrying");
            }
            EventKind::ReleaseMismatch { .. } => {
                let span = self.end(token, "mismatch");
                warn!(parent: &span, backend, lock, key, "the lock was no longer held at release");
            }
            EventKind::ReleaseGivenUp { .. } => {
                let span = self.end(token, "expired");
                warn!(parent: &span, backend, lock, key, "stopped retrying the release; the lock will expire");
            }
            EventKind::Lost { reason, .. } => {
                let span = self.end(token, reason.reason());
                warn!(parent: &span, backend, lock, key, %reason, "the lock was lost");
            }
            _ => {}
        }
    }
}

impl Subscriber for Traces {
    fn logs_losses(&self) -> bool {
        true
    }

    fn on_event(&self, event: &Event) {
        let backend = event.backend;
        let lock = event.name.as_deref();
        match (&event.claim, &event.kind) {
            (Some(claim), _) => self.on_claim_event(event, claim),
            (None, EventKind::Unavailable) => {
                error!(backend, lock, "the lock store is unavailable");
            }
            (None, EventKind::Available { after }) => {
                warn!(backend, lock, ?after, "the lock store is available again");
            }
            (None, EventKind::JobCalled { key, outcome, .. }) => {
                debug!(
                    backend,
                    lock,
                    key = &*redact(key.as_str()),
                    outcome,
                    "a call of a job has ended"
                );
            }
            (None, EventKind::EventsDropped { count }) => {
                warn!(
                    backend,
                    lock, count, "lock events were dropped because the logger is too slow"
                );
            }
            _ => {}
        }
    }
}
