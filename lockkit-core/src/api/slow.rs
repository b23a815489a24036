//! The parts of [`Core`] with which backends wait for a slow store.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::{Core, resolve};
use crate::backend::{Deadline, step_by_step};
use crate::machine::timing;
use crate::types::BootInstant;

const MIN_BACKGROUND_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct SlowStore {
    /// When the store last responded to a step of a slow handshake, as [`BootInstant::as_nanos`].
    last_step: AtomicU64,
}

/// # For backends: deadlines and slow stores
impl Core {
    /// Returns a deadline `timeout` from now, for a request that the backend starts by itself.
    pub fn deadline(&self, timeout: Duration) -> Deadline {
        Deadline::new(timeout, self.op_timeout())
    }

    /// The deadline of an operation for the claims with this `ttl`.
    pub fn deadline_for_ttl(&self, ttl: Duration, timeout: Duration) -> Deadline {
        Deadline::new(timeout, self.settings().op_timeout_for(ttl))
    }

    /// The deadline of work that has no deadline of its own, such as a cleanup.
    pub fn background_deadline(&self) -> Deadline {
        self.deadline(self.settings().ttl.max(MIN_BACKGROUND_TIMEOUT).max(self.op_timeout()))
    }

    /// How long a step of a handshake or of background work may go without a response.
    pub fn silence_limit(&self) -> Duration {
        timing::silence_limit(self.settings().ttl.min(resolve::MAX_LEASE), self.op_timeout())
    }

    /// Awaits a `handshake`. It is limited by `connect_timeout` if the user has set that. Otherwise
    /// each of its steps is limited by `step_limit`.
    ///
    /// # Errors
    /// The limit that was exceeded.
    ///
    /// # Cancel safety
    /// As cancel-safe as `handshake`.
    pub async fn handshake<T>(
        &self,
        connect_timeout: Option<Duration>,
        step_limit: Duration,
        handshake: impl Future<Output = T>,
    ) -> Result<T, Duration> {
        if let Some(limit) = connect_timeout {
            return tokio::time::timeout(limit, handshake).await.map_err(|_| limit);
        }
        let started = BootInstant::now();
        let on_step = || self.record_handshake_step(started);
        step_by_step(handshake, step_limit, on_step).await.ok_or(step_limit)
    }

    /// Records that the store has responded to a handshake that began at `started`. The first moments
    /// do not count, because the kernel accepts connections even for a frozen server.
    pub fn record_handshake_step(&self, started: BootInstant) {
        if BootInstant::now().since(started) >= self.op_timeout() / 8 {
            self.record_step();
        }
    }

    /// Records that the store has responded to one step of connecting, so that a later step that
    /// times out is repeated with more time.
    pub fn record_step(&self) {
        self.0.slow.last_step.store(BootInstant::now().as_nanos(), Ordering::Relaxed);
    }

    /// Whether the store has proved to be slow rather than dead since `since`.
    pub(super) fn has_responded_slowly(&self, since: BootInstant) -> bool {
        self.backend().0.slow.last_step.load(Ordering::Relaxed) >= since.as_nanos()
    }
}
