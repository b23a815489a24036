//! The time that an operation has, and when it tries another way.

use std::time::Duration;

use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};

use super::Claim;
use crate::machine::admission::{Priority, Rank};
use crate::machine::timing;
use crate::util::fast_hash;

/// Longer than any operation, and within the range of every platform's `Instant`.
const MAX_TIMEOUT: Duration = Duration::from_hours(400 * 24);

/// The end and the priority of one operation, which may take several requests.
///
/// A request may use all the time that is left. `op_timeout` only decides when it also tries
/// another way, such as a new connection or another host.
#[derive(Debug, Clone, Copy)]
pub struct Deadline {
    end: Instant,
    timeout: Duration,
    op_timeout: Duration,
    rank: Rank,
}

impl Deadline {
    /// The time that is left.
    pub fn remaining(self) -> Duration {
        self.end.saturating_duration_since(Instant::now())
    }

    /// Whether no time is left.
    pub fn has_passed(self) -> bool {
        Instant::now() >= self.end
    }

    /// Awaits `future` until the deadline.
    ///
    /// # Errors
    /// If the deadline passes first.
    ///
    /// # Cancel safety
    /// As cancel-safe as `future`.
    pub fn limit<F: Future>(self, future: F) -> impl Future<Output = Result<F::Output, Elapsed>> {
        timeout_at(self.end, future)
    }

    /// How urgent the operation is. A backend that queues requests, as in a connection pool, should
    /// serve the most urgent first.
    pub fn priority(self) -> Priority {
        self.rank.priority
    }

    /// The time that the operation had at its start.
    pub fn timeout(self) -> Duration {
        self.timeout
    }

    /// How long one request normally takes at most.
    pub fn op_timeout(self) -> Duration {
        self.op_timeout
    }

    /// How long a request waits before it also tries another way.
    pub fn hedge_delay(self) -> Duration {
        timing::hedge_delay(self.op_timeout, self.timeout)
    }

    /// The deadline of a step that must not take longer than `limit`.
    #[must_use]
    pub fn at_most(self, limit: Duration) -> Self {
        Self { rank: self.rank, ..Self::new(limit.min(self.remaining()), self.op_timeout) }
    }

    /// The deadline of a step that may take as long as the operation could, counted from now.
    #[must_use]
    pub fn restarted(self) -> Self {
        Self { end: Instant::now() + self.timeout, ..self }
    }

    /// Ends `timeout` from now, and has the priority of an acquire.
    pub fn new(timeout: Duration, op_timeout: Duration) -> Self {
        let timeout = timeout.min(MAX_TIMEOUT);
        let rank = Rank { priority: Priority::Acquire, key: None };
        Self { end: Instant::now() + timeout, timeout, op_timeout: op_timeout.min(timeout), rank }
    }

    /// Ends `timeout` from now. A [`Contender`](super::Contender) adds the `op_timeout` of its claim.
    pub fn after(timeout: Duration) -> Self {
        Self::new(timeout, timeout)
    }

    /// Ends `timeout` from now, for a request that a backend starts by itself for `claim`.
    pub fn for_claim(claim: &Claim, timeout: Duration) -> Self {
        Self::after(timeout).assigned_to(claim, Priority::Acquire)
    }

    /// Sets the priority, for background work or a step that differs from its operation.
    #[must_use]
    pub fn with_priority(mut self, priority: Priority) -> Self {
        self.rank.priority = priority;
        self
    }

    /// The place of the operation's requests in a queue.
    pub fn rank(self) -> Rank {
        self.rank
    }

    /// When the operation ends.
    pub fn end(self) -> Instant {
        self.end
    }

    /// The delay of a fallback that is likely to be needed, as on a connection that has been idle,
    /// and the limit of a step that is optional.
    pub fn short_delay(self) -> Duration {
        self.op_timeout / 4
    }

    /// The deadline of a step that is repeated rather than awaited if it takes long.
    #[must_use]
    pub fn one_request(self) -> Self {
        self.at_most(self.op_timeout)
    }

    /// Ends slightly earlier, which leaves time to undo a step or to report a precise error.
    #[must_use]
    pub fn with_reserve(self) -> Self {
        self.at_most(self.remaining().saturating_sub(self.op_timeout / 8))
    }

    /// Keeps the end, and takes the `op_timeout` and the key of `claim`.
    pub(crate) fn assigned_to(self, claim: &Claim, priority: Priority) -> Self {
        let rank = Rank { priority, key: Some(fast_hash(claim.key.as_str())) };
        Self { op_timeout: claim.op_timeout.min(self.timeout), rank, ..self }
    }

    /// The deadline of a batch that is sent now, and belongs to no key.
    pub(crate) fn for_batch(self) -> Self {
        Self::new(self.remaining().max(timing::TICK), self.op_timeout)
            .with_priority(self.priority())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[tokio::test(start_paused = true)]
    async fn another_way_is_tried_after_op_timeout_or_half_of_the_time() {
        let renewal = Deadline::new(MS(20_000), MS(2000));
        assert_eq!((renewal.hedge_delay(), renewal.short_delay()), (MS(2000), MS(500)));
        let try_acquire = Deadline::new(MS(2000), MS(2000));
        assert_eq!((try_acquire.hedge_delay(), try_acquire.short_delay()), (MS(1000), MS(500)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_never_outlasts_its_operation() {
        let deadline = Deadline::new(MS(3000), MS(2000));
        assert_eq!(deadline.one_request().remaining(), MS(2000));
        tokio::time::advance(MS(2500)).await;
        assert_eq!(deadline.one_request().remaining(), MS(500));
        assert_eq!(deadline.with_reserve().remaining(), MS(250));
        assert!(!Deadline::new(Duration::MAX, Duration::MAX).has_passed());
    }
}
