//! The baseline operation against which benchmarks measure lockkit's overhead.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use super::{Core, DistributedLock};
use crate::backend::{Attempt, Claim};
use crate::runtime::{InFlight, PendingWork, background};
use crate::types::{Error, Key, Mode, Result, Stage};

/// A baseline operation for benchmarks: one acquire and release using the store's raw commands,
/// without waiting, renewal, notifications or events.
///
/// The future does not enforce a timeout.
///
/// # Cancel safety
/// If dropped after the first poll, the operation continues in the background so that the key is
/// released. [`close`](crate::LockExt::close) waits for it.
#[derive(Debug)]
#[must_use = "futures do nothing unless polled"]
pub struct Baseline {
    /// `None` after completion.
    request: Option<InFlight<()>>,
    started: bool,
    cleanups: PendingWork,
    op_timeout: Duration,
}

impl Baseline {
    /// Acquires and releases `key`, which must be uncontended, with the backend's
    /// [own baseline](crate::AdminOps::baseline), or else with one attempt and one release.
    ///
    /// Call and poll it on the runtime that uses `lock`, because responses arrive on that runtime.
    pub fn of(lock: &(impl DistributedLock + ?Sized), key: &str) -> Self {
        let core = lock.core();
        let key = match Key::new(key) {
            Ok(key) => key,
            Err(error) => return Self::new(core, std::future::ready(Err(error))),
        };
        if let Some(baseline) = lock.admin().and_then(|admin| admin.baseline(&key)) {
            return baseline;
        }

        let mut contender = lock.contend(Claim::new(key, Mode::Exclusive, core.settings().ttl));
        let deadline = core.deadline(core.op_timeout());
        Self::new(core, async move {
            match contender.attempt(Stage::Try, deadline.restarted()).await? {
                Attempt::Granted { .. } => contender.release(deadline.restarted()).await.map(drop),
                Attempt::Busy { .. } => Err(Self::busy()),
            }
        })
    }

    /// Wraps `commands` for the client that owns `core`. Like the futures of a [`Contender`](crate::Contender),
    /// `commands` runs in the context of the background runtime, whichever thread polls it.
    pub fn new(core: &Core, commands: impl Future<Output = Result<()>> + Send + 'static) -> Self {
        let runtime = background::get_or_start().map(drop);
        let request = InFlight::new(async move {
            runtime?;
            commands.await
        });
        let cleanups = core.cleanups().clone();
        let op_timeout = core.op_timeout();
        Self { request: Some(request), started: false, cleanups, op_timeout }
    }

    /// Returns the error for a benchmark key that is already held.
    pub fn busy() -> Error {
        Error::unavailable("the baseline measurement failed: another client holds its key")
    }
}

impl Future for Baseline {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.started = true;
        let Some(request) = &mut self.request else { return Poll::Pending };
        let result = std::task::ready!(request.poll(cx));
        self.request = None;
        Poll::Ready(result)
    }
}

impl Drop for Baseline {
    fn drop(&mut self) {
        if self.started
            && let Some(request) = self.request.take()
            && let Some(runtime) = background::running()
        {
            // No backend's baseline needs more than four requests.
            let pending = self.cleanups.begin();
            let timeout = self.op_timeout * 4;
            runtime.spawn(async move {
                // The caller is gone, so an error cannot be reported.
                let _ = request.finish(timeout).await;
                drop(pending);
            });
        }
    }
}
