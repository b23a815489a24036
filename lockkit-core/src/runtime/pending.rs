//! Tracks the background work that `close` waits for.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

use super::{Scheduler, background};
use crate::types::BootInstant;
use crate::util::waker::notify_all;

/// Counts unfinished work, such as claims being cleaned up or undelivered events.
#[derive(Debug, Clone, Default)]
pub(crate) struct PendingWork(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    count: AtomicUsize,
    idle: Notify,
}

impl PendingWork {
    /// Increments the count until the returned guard is dropped.
    pub(crate) fn begin(&self) -> PendingGuard {
        self.0.count.fetch_add(1, Ordering::AcqRel);
        PendingGuard(Arc::clone(&self.0))
    }

    pub(crate) fn count(&self) -> usize {
        self.0.count.load(Ordering::Acquire)
    }

    /// Waits until the count is zero. Returns `false` if `deadline` comes first.
    pub(crate) async fn idle(&self, scheduler: &Scheduler, deadline: BootInstant) -> bool {
        loop {
            let mut idle = std::pin::pin!(self.0.idle.notified());
            idle.as_mut().enable();
            if self.count() == 0 {
                return true;
            }
            if background::running().is_none() {
                // In a forked child the count never drops, because only the parent runs the work.
                return false;
            }
            tokio::select! {
                () = idle => {}
                () = scheduler.sleep_until(deadline) => return self.count() == 0,
            }
        }
    }
}

/// One unit of unfinished work.
#[derive(Debug)]
pub(crate) struct PendingGuard(Arc<Inner>);

impl Drop for PendingGuard {
    fn drop(&mut self) {
        if self.0.count.fetch_sub(1, Ordering::AcqRel) == 1 {
            notify_all(&self.0.idle);
        }
    }
}
