//! Shared test fixtures and helpers.

#![allow(unreachable_pub)]

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::faulty::{Faulty, Op};
use lockkit_core::testing::{TestLock, background_tasks, now};
use lockkit_core::{
    BootInstant, DistributedLock, EventKind, Events, LockExt, Memory, Request, Settings,
};
use tokio::time::{Instant, sleep, timeout};

pub const MS: fn(u64) -> Duration = Duration::from_millis;

/// How long a test waits for an event. It is well below the default TTL.
pub const LIMIT: Duration = Duration::from_secs(10);

/// Two clients of one in-memory store: one with fault injection and one without.
pub struct Fixture<L = TestLock> {
    pub faulty: Arc<Faulty>,
    pub other: L,
    start: BootInstant,
}

/// A fixture on the clock of the current runtime, which must be paused.
pub fn fixture() -> Fixture {
    let lock = TestLock::new();
    Fixture::new(lock.another_client(), lock)
}

/// A fixture that uses real time, the background runtime and the watchdog.
pub fn real_fixture(memory: Memory) -> Fixture<Memory> {
    Fixture::new(memory.another_client(), memory)
}

/// Settings whose waiters do not poll within the duration of a test.
pub fn without_polling() -> Settings {
    let mut settings = Settings::default();
    settings.poll = (Duration::from_secs(60), Duration::from_secs(60));
    settings
}

impl<L: DistributedLock> Fixture<L> {
    fn new(client: L, other: L) -> Self {
        Self { faulty: Faulty::new(Arc::new(client)), start: now(other.core()), other }
    }

    /// Asserts that another client can acquire `key` within [`LIMIT`].
    pub async fn assert_free(&self, key: &str) {
        let request = Request::new(key).timeout(LIMIT);
        let guard = self.other.acquire(request).await.expect("the key should be free");
        guard.release().await.expect("the release should succeed");
    }

    async fn assert_client_is_idle(&self) {
        eventually(Strict(LIMIT), "the cleanup finishes", || self.faulty.core().cleaning_up() == 0)
            .await;
        assert_eq!(self.faulty.core().waiting(), 0, "a waiter remains in the local queue");
    }
}

impl Fixture<Memory> {
    /// Waits for background cleanup, then asserts that the local queue and the store are empty.
    pub async fn assert_clean(&self) {
        self.assert_client_is_idle().await;
        assert_eq!(self.other.entries(), 0, "an entry remains in the store");
    }
}

impl Fixture<TestLock> {
    /// Waits for background cleanup, then asserts that the local queue is empty and no key is held.
    pub async fn assert_clean(&self) {
        self.assert_client_is_idle().await;
        assert_no_holders(&self.other).await;
    }

    /// Returns the simulated time since the fixture was created.
    pub fn elapsed(&self) -> Duration {
        now(self.other.core()).since(self.start)
    }

    /// Returns when each `op` request was sent, counted from the creation of the fixture.
    pub fn sent_at(&self, op: Op) -> Vec<Duration> {
        let requests = self.faulty.log().into_iter().filter(|request| request.op == op);
        requests.map(|request| request.begun.since(self.start)).collect()
    }

    /// Asserts that the claim on `key` expires in the store exactly `time` from now.
    pub async fn assert_expires_in(&self, key: &str, time: Duration) {
        sleep(time - MS(1)).await;
        assert!(self.other.try_acquire(key).await.unwrap().is_none(), "free before {time:?}");
        sleep(MS(1)).await;
        assert!(self.other.try_acquire(key).await.unwrap().is_some(), "busy after {time:?}");
    }
}

pub async fn assert_no_holders(lock: &TestLock) {
    let keys = lock.list("", None).await.unwrap().keys;
    assert!(keys.is_empty(), "claims remain in the store: {keys:?}");
}

/// Returns the output of `future` and the elapsed time on the clock of the current runtime.
pub async fn timed<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let start = Instant::now();
    let result = future.await;
    (result, start.elapsed())
}

/// Waits for the next `Waiting` event.
pub async fn until_waiting(events: &mut Events) {
    let waiting =
        async { while !matches!(events.recv().await.unwrap().kind, EventKind::Waiting) {} };
    timeout(LIMIT, waiting).await.expect("the acquire should wait");
}

/// Waits until the background runtime has no tasks. Only for tests that use real time and run in
/// their own process.
pub async fn assert_no_tasks() {
    eventually(Strict(LIMIT), "the background runtime has no task", || background_tasks() == 0)
        .await;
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
