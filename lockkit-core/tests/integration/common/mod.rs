//! Shared test fixtures and helpers.

#![allow(unreachable_pub)]

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use lockkit_core::testing::{Faulty, lock_thread_tasks};
use lockkit_core::{Clock, DistributedLock, LockExt, Memory, Request, Settings};

pub const MS: fn(u64) -> Duration = Duration::from_millis;

/// Two clients of one in-memory store: one with fault injection and one without.
pub struct Fixture {
    pub faulty: Arc<Faulty>,
    pub other: Memory,
}

pub fn fixture() -> Fixture {
    fixture_on(Memory::new())
}

pub fn fair_fixture() -> Fixture {
    fixture_on(Memory::fair())
}

/// A client whose waiters do not poll within the duration of a test.
pub fn memory_without_polling() -> Memory {
    let mut settings = Settings::default();
    settings.poll = (Duration::from_secs(60), Duration::from_secs(60));
    Memory::with(settings, Clock::default())
}

fn fixture_on(memory: Memory) -> Fixture {
    let other = memory.another_client();
    Fixture { faulty: Faulty::new(Arc::new(memory)), other }
}

impl Fixture {
    /// Waits for background cleanup, then asserts that the local queue and the store are empty.
    pub async fn assert_clean(&self) {
        eventually("the cleanup finishes", || self.faulty.core().cleaning_up() == 0).await;
        assert_eq!(self.faulty.core().waiting(), 0, "a waiter remains in the local queue");
        assert_eq!(self.other.entries(), 0, "an entry remains in the store");
    }

    /// Asserts that another client can acquire `key` within 10 s, well below the default TTL.
    pub async fn assert_free(&self, key: &str) {
        let request = Request::new(key).timeout(Duration::from_secs(10));
        let guard = self.other.acquire(request).await.expect("the key should be free");
        guard.release().await.expect("the release should succeed");
    }
}

/// Returns the output of `future` and the elapsed time.
pub async fn timed<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let start = std::time::Instant::now();
    let result = future.await;
    (result, start.elapsed())
}

/// Waits until `done` returns `true`. Panics after five seconds.
pub async fn eventually(what: &str, mut done: impl FnMut() -> bool) {
    for _ in 0..2500 {
        if done() {
            return;
        }
        tokio::time::sleep(MS(2)).await;
    }
    panic!("condition not met within 5 s: {what}");
}

/// Waits until the background runtime has no tasks. Only for tests that run in their own process.
pub async fn assert_no_tasks() {
    eventually("the background runtime has no task", || lock_thread_tasks() == 0).await;
}

/// Polls `future` at most `n` times, once per wakeup. Returns it as `Err` if it is still pending.
pub async fn poll_up_to<F: Future + Unpin>(mut future: F, n: usize) -> Result<F::Output, F> {
    let mut left = n;
    let output = std::future::poll_fn(|cx: &mut Context<'_>| {
        if left == 0 {
            return Poll::Ready(None);
        }
        left -= 1;
        match Pin::new(&mut future).poll(cx) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if left == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })
    .await;
    output.ok_or(future)
}
