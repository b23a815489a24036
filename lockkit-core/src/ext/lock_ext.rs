//! The methods that applications call.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use super::lead::lead;
use super::once::once;
use super::with::with;
use super::{AcquireAll, Observer, all};
use crate::api::{Acquire, DistributedLock, Guard, TryAcquire};
use crate::events::Subscriber;
use crate::runtime::sleep_until;
use crate::types::{BootInstant, Key, Request, Result};

/// The locking methods that applications call, available on every [`DistributedLock`].
pub trait LockExt: DistributedLock {
    /// Acquires a lock, waiting up to the request's timeout (5 s by default).
    ///
    /// # Errors
    /// - [`Error::NotAcquired`](crate::Error::NotAcquired): the key stayed busy. If `last_error` is
    ///   set, the last attempt failed instead, and the state of the key is unknown.
    /// - [`Error::Unavailable`](crate::Error::Unavailable): the timeout is zero and the store did
    ///   not respond.
    /// - [`Error::Permission`](crate::Error::Permission),
    ///   [`Error::Configuration`](crate::Error::Configuration) and
    ///   [`Error::Unsupported`](crate::Error::Unsupported) are returned immediately, without a
    ///   retry.
    ///
    /// # Cancel safety
    /// Cancel-safe. If the future is dropped, requests that were already sent are undone in the
    /// background. A future that is no longer polled is cleaned up when its timeout expires.
    fn acquire(&self, request: impl Into<Request>) -> Acquire {
        self.acquire_with(request.into())
    }

    /// Tries to acquire a lock without waiting.
    ///
    /// A request that fails is repeated with the same claim token, because its connection may have
    /// been stale. The call takes at most `op_timeout`, plus `connect_timeout` if that is longer.
    /// With `min_hold`, a slow connection gets at most half of that.
    ///
    /// Returns `None` if the key is held, or if another task of this client is waiting for it. On
    /// backends with re-entrancy across processes, a request with an owner may bypass those
    /// waiters.
    ///
    /// # Errors
    /// Same as [`acquire`](Self::acquire), except that a busy key is not an error.
    ///
    /// # Cancel safety
    /// Same as [`acquire`](Self::acquire).
    fn try_acquire(&self, request: impl Into<Request>) -> TryAcquire {
        self.try_acquire_with(request.into())
    }

    /// Acquires a shared (read) lock.
    ///
    /// # Errors
    /// Same as [`acquire`](Self::acquire).
    ///
    /// # Cancel safety
    /// Same as [`acquire`](Self::acquire).
    fn shared(&self, request: impl Into<Request>) -> Acquire {
        self.acquire_with(request.into().shared())
    }

    /// Acquires one of `limit` permits of a key.
    ///
    /// # Errors
    /// Same as [`acquire`](Self::acquire).
    ///
    /// # Cancel safety
    /// Same as [`acquire`](Self::acquire).
    fn permit(&self, request: impl Into<Request>, limit: NonZeroU32) -> Acquire {
        self.acquire_with(request.into().permit(limit))
    }

    /// Acquires all of several locks or none. The function [`all()`] describes the
    /// details, and also accepts locks from different services.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkit_core::{LockExt, Memory};
    ///
    /// let accounts = Memory::new().all(["account:lock:7", "account:lock:3"]).await?;
    /// let fence = accounts.get("account:lock:3").and_then(|guard| guard.fence());
    /// accounts.release().await
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Same as [`all()`].
    ///
    /// # Cancel safety
    /// Same as [`acquire`](Self::acquire).
    fn all<R: Into<Request>>(&self, requests: impl IntoIterator<Item = R>) -> AcquireAll {
        all(requests.into_iter().map(|request| self.acquire(request)))
    }

    /// Runs `work` while holding a lock. The lock is released when `work` completes, panics or is
    /// cancelled. If the lock is lost, `work` is cancelled at its next await point.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkit_core::{LockExt, Memory};
    ///
    /// let lock = Memory::new();
    /// let sold = lock.with("stock:lock:7", |guard| async move { guard.fence() }).await?;
    /// # assert!(sold.is_some());
    /// # Ok::<(), lockkit_core::Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Any error of [`acquire`](Self::acquire), or [`Error::Lost`](crate::Error::Lost) if the lock
    /// was lost. In that case, `work` was either cancelled or completed before the loss was
    /// detected.
    ///
    /// A release without a response is not an error: the lock was held throughout the work, and the
    /// release is retried in the background.
    ///
    /// # Cancel safety
    /// Dropping the future cancels `work` and releases the lock in the background.
    fn with<T: Send, W>(
        &self,
        request: impl Into<Request>,
        work: impl FnOnce(Arc<Guard>) -> W + Send,
    ) -> impl Future<Output = Result<T>> + Send
    where
        W: Future<Output = T> + Send,
    {
        let acquire = self.acquire(request);
        async move { Ok(with(acquire.await?, work).await?) }
    }

    /// Runs a periodic job on only one of the instances that schedule it.
    ///
    /// Each instance calls this method once per `period`, at about the same time. It returns `None`
    /// if another instance is running the job or has already run it.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use std::time::Duration;
    /// use lockkit_core::{LockExt, Memory};
    ///
    /// let (lock, day) = (Memory::new(), Duration::from_secs(24 * 3600));
    /// let report = || lock.once("nightly:lock:report", day, |_guard| async { "sent" });
    /// assert_eq!(report().await?, Some("sent"));
    /// assert_eq!(report().await?, None); // skipped for the next 12 hours
    /// # Ok::<(), lockkit_core::Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// Options that the request does not set have these defaults:
    /// - `min_hold` is `(period + timeout) / 2`. The key stays locked that long even if the job
    ///   finishes early, so a clock skew below `(period - timeout) / 2` causes neither a duplicate
    ///   nor a missed run.
    /// - `max_hold` is `period`. A hung job is cancelled and blocks at most the next run.
    /// - `timeout` is zero, so the other instances skip the job. With a timeout, they wait and take
    ///   over if the first instance crashes.
    ///
    /// If a process crashes during the job, the lock expires after its TTL. If the lease is tied to
    /// a session or connection (see [`LeaseKind`](crate::LeaseKind)), `min_hold` cannot outlast the
    /// process.
    ///
    /// # Errors
    /// Any error of [`with`](Self::with), or [`Error::Configuration`](crate::Error::Configuration)
    /// if the request has an owner or does not satisfy `timeout < min_hold < period`. Such options
    /// could run the job twice in one period or skip the next.
    ///
    /// # Cancel safety
    /// Same as [`with`](Self::with). The key stays locked for `min_hold`.
    fn once<T: Send, W>(
        &self,
        request: impl Into<Request> + Send,
        period: Duration,
        job: impl FnOnce(Arc<Guard>) -> W + Send,
    ) -> impl Future<Output = Result<Option<T>>> + Send
    where
        W: Future<Output = T> + Send,
    {
        async move { once(self, request.into(), period, job).await }
    }

    /// Takes part in a leader election and runs `work` each time this instance becomes the leader.
    /// The guard's fencing token is the term number.
    ///
    /// When the lease expires, `work` is cancelled at its next await point, before another leader
    /// can be elected. After any loss, this instance campaigns again, with a backoff that grows
    /// while terms are short. It also does so if `work` detects the loss and returns. To resign,
    /// return from `work` while still the leader, or drop this future.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkit_core::{LockExt, Memory, Request};
    ///
    /// let lock = Memory::new();
    /// let candidate = Request::new("scheduler:lock:leader").label("node-3");
    /// let leading = lock.lead(candidate, |term| async move {
    ///     println!("term {:?}", term.fence());
    ///     // ... until it is time to resign
    /// });
    /// leading.await
    /// # }).unwrap();
    /// ```
    ///
    /// The candidate waits indefinitely unless the request has a timeout. Blocking code and spawned
    /// tasks cannot be cancelled, so they should check [`Guard::is_held`] and pass the fencing
    /// token to the protected resource.
    ///
    /// # Errors
    /// Same as [`acquire`](Self::acquire). Requests to an unresponsive store are retried. A request
    /// with an owner is a configuration error.
    ///
    /// # Cancel safety
    /// Dropping the future cancels `work` and releases the lock in the background.
    fn lead<T: Send, W>(
        &self,
        request: impl Into<Request> + Send,
        work: impl FnMut(Arc<Guard>) -> W + Send,
    ) -> impl Future<Output = Result<T>> + Send
    where
        W: Future<Output = T> + Send,
    {
        async move { lead(self, request.into(), work).await }
    }

    /// Watches the holder of `key`, such as the current leader. Polls the store every `poll_max`
    /// (500 ms by default).
    fn observe(&self, key: Key) -> Observer<'_, Self> {
        Observer::new(self, key)
    }

    /// Delivers this client's future events to `subscriber`, such as `Metrics` or `Traces`.
    fn subscribe(&self, subscriber: impl Subscriber) {
        self.core().subscribe(subscriber);
    }

    /// Rejects new claims and waits up to `deadline` for the background cleanup of dropped futures
    /// and guards. Existing guards remain valid and are still renewed.
    ///
    /// Returns whether the cleanup finished in time. That includes any `min_hold` that this client
    /// must enforce because the store cannot.
    ///
    /// Before returning, waits up to one more second, within `deadline`, for subscribers to handle
    /// queued events.
    ///
    /// # Cancel safety
    /// Cancel-safe. The client remains closed.
    fn close(&self, deadline: Duration) -> impl Future<Output = bool> + Send {
        async move {
            let end = BootInstant::now() + deadline;
            let clean = self.core().close(deadline).await;
            tokio::select! {
                biased;
                () = self.disconnect() => {}
                // Work that `disconnect` has spawned continues in the background.
                () = sleep_until(end) => {}
            }
            let remaining = end.since(BootInstant::now());
            self.core().flush_events(remaining.min(Duration::from_secs(1))).await;
            clean
        }
    }
}

impl<T: DistributedLock + ?Sized> LockExt for T {}
