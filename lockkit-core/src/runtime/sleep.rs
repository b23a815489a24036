//! A sleep that includes time spent in system suspend.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use super::timers::Timers;
use super::{TimerHandler, TimerSlot, background};
use crate::types::BootInstant;
use crate::util::Mutex;
use crate::util::waker::wake;

/// Sleeps until `at`, using the watchdog's timers. Never returns early.
///
/// # Cancel safety
/// Cancel-safe.
pub(crate) async fn sleep_until(at: BootInstant) {
    let Ok(thread) = background::get_or_start() else {
        // Without the background threads, this process holds no locks whose deadlines could pass.
        return std::future::pending().await;
    };
    let sleep = Sleep(Arc::new(Sleeper {
        slot: TimerSlot::new(),
        fired: AtomicBool::new(false),
        waker: Mutex::new(None),
    }));
    let mut scheduled = false;
    std::future::poll_fn(|cx| sleep.poll(cx, at, thread.timers(), &mut scheduled)).await;
}

struct Sleeper {
    slot: TimerSlot,
    fired: AtomicBool,
    waker: Mutex<Option<std::task::Waker>>,
}

impl TimerHandler for Sleeper {
    fn slot(&self) -> &TimerSlot {
        &self.slot
    }

    fn on_timer(self: Arc<Self>) {
        self.fired.store(true, Ordering::Release);
        let waker = self.waker.lock().take();
        wake(waker);
    }
}

struct Sleep(Arc<Sleeper>);

impl Sleep {
    fn poll(
        &self,
        cx: &mut Context<'_>,
        at: BootInstant,
        timers: &Timers,
        scheduled: &mut bool,
    ) -> Poll<()> {
        *self.0.waker.lock() = Some(cx.waker().clone());
        if self.0.fired.load(Ordering::Acquire) || BootInstant::now() >= at {
            return Poll::Ready(());
        }
        if !std::mem::replace(scheduled, true) {
            timers.schedule(&self.0, at);
        }
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(thread) = background::running() {
            thread.timers().cancel(&self.0.slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn sleeps_complete_in_order_and_never_early() {
        // All three sleeps must be scheduled before one is due, even if this thread is paused.
        let start = BootInstant::now() + Duration::from_millis(500);
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        for ms in [60_u64, 20, 40] {
            let sender = sender.clone();
            tokio::spawn(async move {
                let at = start + Duration::from_millis(ms);
                sleep_until(at).await;
                assert!(BootInstant::now() >= at);
                sender.send(ms).unwrap();
            });
        }
        let order = [receiver.recv().await, receiver.recv().await, receiver.recv().await];
        assert_eq!(order, [Some(20), Some(40), Some(60)]);
    }

    #[tokio::test]
    async fn a_dropped_sleep_leaves_nothing_queued() {
        let far = BootInstant::now() + Duration::from_hours(1);
        let _ = tokio::time::timeout(Duration::from_millis(5), sleep_until(far)).await;
        let timers = background::get_or_start().unwrap().timers();
        assert!(!timers.has(far));
    }
}
