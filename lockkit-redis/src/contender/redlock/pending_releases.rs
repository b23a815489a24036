//! Retries the releases that an instance has not acknowledged.
//!
//! An instance that misses a release keeps the claim until its TTL ends, and an acquire attempt
//! that timed out may create the claim after the release. One task per instance therefore repeats
//! each release until the claim cannot reappear or one TTL has passed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use lockkit_core::support::{Mutex, jitter};
use lockkit_core::{BootInstant, Deadline};
use tokio::sync::{Notify, watch};

use super::cleanup::Cleanup;
use super::instance::Instance;
use super::state::QuorumState;
use crate::client::task;

/// The retry queue of one instance.
#[derive(Debug, Default)]
pub(super) struct PendingReleases {
    queue: Mutex<Queue>,
    /// Whether the last request to the instance failed.
    failing: AtomicBool,
    /// Wakes the retry task. It is a separate `Arc`, so that the sleeping task does not keep the
    /// instance alive.
    changed: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Queue {
    releases: Vec<PendingRelease>,
    /// Whether the retry task is running.
    running: bool,
}

/// The release of one claim on one instance.
#[derive(Debug)]
pub(super) struct PendingRelease {
    state: Arc<QuorumState>,
    cleanup: Cleanup,
    /// When retries stop, because the claim has expired.
    expires: BootInstant,
    /// When the next retry is due.
    next: BootInstant,
    delay: Duration,
    /// Makes a closing client wait until the release is first acknowledged.
    pub(super) task: Option<watch::Receiver<()>>,
}

/// Beyond this limit, the oldest claims are left to expire.
const MAX_PENDING: usize = 4096;

const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The maximum delay, before jitter, between repeats of an acknowledged release. The repeats remove
/// any claim that a delayed acquire attempt creates.
const MAX_RECHECK_DELAY: Duration = Duration::from_secs(60);

impl PendingRelease {
    /// Retries last for the full `ttl`, because the claim may just have been renewed.
    pub(super) fn new(state: &Arc<QuorumState>, cleanup: Cleanup, ttl: Duration) -> Self {
        let now = BootInstant::now();
        let next = cleanup.not_before.max(now);
        Self {
            state: Arc::clone(state),
            cleanup,
            expires: next + ttl,
            next,
            delay: MIN_RETRY_DELAY,
            task: None,
        }
    }

    /// Sends the release. Returns the releases that must still be sent later.
    pub(super) async fn send(mut self, instance: &Arc<Instance>, deadline: Deadline) -> Vec<Self> {
        let index = instance.index;
        self.state.on_release_sent(index);
        let result = instance.release(&self.state, self.cleanup, deadline).await;
        match result {
            Ok(freed) => {
                let task = self.task.take();
                let follow_up = self.state.on_released(index, freed);
                let ttl = self.expires.since(BootInstant::now());
                let mut remaining: Vec<_> = follow_up
                    .map(|cleanup| Self { task, ..Self::new(&self.state, cleanup, ttl) })
                    .into_iter()
                    .collect();
                if self.cleanup.record_release(freed) {
                    self.postpone(MAX_RECHECK_DELAY);
                    remaining.push(self);
                }
                remaining
            }
            Err(error) => {
                self.state.on_release_failed(index, error);
                self.postpone(MAX_RETRY_DELAY);
                vec![self]
            }
        }
    }

    fn postpone(&mut self, max_delay: Duration) {
        self.next = BootInstant::now() + jitter(self.delay);
        self.delay = (self.delay * 2).min(max_delay);
    }
}

impl PendingReleases {
    pub(super) fn is_failing(&self) -> bool {
        self.failing.load(Ordering::Acquire)
    }

    /// Records the result of a request, and wakes the retry task if the instance has recovered.
    pub(super) fn record_result(&self, succeeded: bool) {
        if self.failing.swap(!succeeded, Ordering::AcqRel) && succeeded {
            self.changed.notify_one();
        }
    }

    /// Wakes the retry task, so that it notices a closed or dropped client.
    pub(super) fn notify(&self) {
        self.changed.notify_one();
    }

    /// Queues `releases` for the retry task. Must be called in the context of the background
    /// runtime.
    pub(super) fn enqueue(instance: &Arc<Instance>, releases: Vec<PendingRelease>) {
        if releases.is_empty() {
            return;
        }
        let mut queue = instance.pending_releases.queue.lock();
        for release in releases {
            if queue.releases.len() >= MAX_PENDING {
                // The oldest claim is likely to expire first.
                let oldest = queue.releases.remove(0);
                oldest.state.on_expired(instance.index);
            }
            queue.releases.push(release);
        }
        let start_task = !std::mem::replace(&mut queue.running, true);
        drop(queue);
        if start_task {
            task::spawn(run(Arc::downgrade(instance)));
        } else {
            instance.pending_releases.changed.notify_one();
        }
    }

    /// Removes the releases that are due, and returns them with the delay until the next one.
    /// Returns `None` if the queue is empty.
    fn take_due(&self, index: usize) -> Option<(Vec<PendingRelease>, Duration)> {
        let mut queue = self.queue.lock();
        let now = BootInstant::now();
        let expired: Vec<_> =
            queue.releases.extract_if(.., |release| now >= release.expires).collect();
        let due: Vec<_> = queue.releases.extract_if(.., |release| now >= release.next).collect();
        let next = queue.releases.iter().map(|release| release.next.since(now)).min();
        queue.running = next.is_some() || !due.is_empty();
        drop(queue);
        for release in expired {
            release.state.on_expired(index);
        }
        match next {
            None if due.is_empty() => None,
            next => Some((due, next.unwrap_or_default())),
        }
    }
}

async fn run(weak: Weak<Instance>) {
    let mut failure_delay = MIN_RETRY_DELAY;
    loop {
        let Some(instance) = weak.upgrade() else { return };
        if instance.client.is_closed() {
            // A closed client must not keep opening connections.
            let mut queue = instance.pending_releases.queue.lock();
            queue.releases.clear();
            queue.running = false;
            return;
        }
        let Some((due, next)) = instance.pending_releases.take_due(instance.index) else { return };
        let mut remaining = Vec::new();
        let mut delay = next;
        let mut due = due.into_iter();
        if due.len() > 0 {
            delay = Duration::ZERO;
        }
        for release in due.by_ref() {
            remaining
                .extend(release.send(&instance, instance.client.core.background_deadline()).await);
            if instance.pending_releases.is_failing() {
                // The remaining releases would fail too.
                delay = jitter(failure_delay);
                failure_delay = (failure_delay * 2).min(MAX_RETRY_DELAY);
                break;
            }
            failure_delay = MIN_RETRY_DELAY;
        }
        remaining.extend(due);
        instance.pending_releases.queue.lock().releases.extend(remaining);
        let changed = Arc::clone(&instance.pending_releases.changed);
        drop(instance);
        if !delay.is_zero() {
            // A newly queued release may be due immediately.
            let _ = tokio::time::timeout(delay, changed.notified()).await;
        }
    }
}
