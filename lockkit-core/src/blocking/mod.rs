//! A synchronous version of the API. Each call blocks the calling thread until it completes.
//!
//! ```
//! # use lockkit_core as lockkit;
//! use std::sync::Arc;
//! use lockkit::{Memory, blocking::Lock};
//!
//! let lock = Lock::new(Arc::new(Memory::new()));
//! let guard = lock.acquire("order:lock:1001")?;
//! println!("fencing token: {:?}", guard.fence());
//! guard.release()?;
//! # Ok::<(), lockkit::Error>(())
//! ```
//!
//! The caller needs no async runtime: one thread drives the blocking requests of all clients in the
//! process. Calling this API inside a runtime blocks that worker thread, but does not panic or
//! deadlock. The exception is a backend built from the application's own driver client. That
//! client's runtime must keep running during the call, so it needs another worker thread.
//!
//! Synchronous work cannot be cancelled. Long-running work should check
//! [`is_held`](crate::Guard::is_held) regularly and stop when it returns `false`.

mod driver;
mod guard;
mod observer;
mod recipes;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use crate::api::DistributedLock;
use crate::ext::{self, LockExt, collect_bounded};
use crate::types::{Cursor, Holder, Key, Page, Request, Result, Which};

pub use guard::{Guard, Guards};
pub use observer::Observer;

/// Acquires all of several locks or none, possibly from different stores. This is the
/// blocking version of [`all`](crate::all). For a single store, use [`Lock::all`].
///
/// ```
/// # use lockkit_core as lockkit;
/// # use std::sync::Arc;
/// # use lockkit::{DistributedLock, Memory};
/// use lockkit::blocking::{Lock, all};
///
/// # let (orders, stock) = (Memory::new(), Memory::new());
/// # stock.core().set_name("stock");
/// # let (orders, stock) = (Lock::new(Arc::new(orders)), Lock::new(Arc::new(stock)));
/// let both = all([(&orders, "order:lock:1001"), (&stock, "item:lock:7")])?;
/// // ...
/// both.release()?;
/// # Ok::<(), lockkit::Error>(())
/// ```
///
/// # Errors
/// Same as [`all`](crate::all).
pub fn all<'a, R: Into<Request>>(
    requests: impl IntoIterator<Item = (&'a Lock, R)>,
) -> Result<Guards> {
    let requests =
        requests.into_iter().map(|(lock, request)| (Arc::clone(&lock.0), request.into()));
    let requests: Vec<(_, Request)> = collect_bounded(requests, ext::all::MAX_KEYS);
    let acquire = async move {
        let (locks, requests): (Vec<_>, Vec<_>) = requests.into_iter().unzip();
        let acquire = ext::all::all_requests(locks.iter().zip(requests));
        acquire.await
    };
    driver::wait(acquire)?.map(Guards::new)
}

/// A blocking client of a store. Clones refer to the same client.
#[derive(Debug, Clone)]
pub struct Lock(Arc<dyn DistributedLock>);

impl Lock {
    /// Wraps an async client. Performs no I/O. Keep a clone of `lock` if you need its
    /// [`core`](DistributedLock::core), for example to subscribe to events.
    pub fn new(lock: Arc<dyn DistributedLock>) -> Self {
        Self(lock)
    }

    /// Acquires a lock, waiting up to the request's timeout (5 s by default).
    ///
    /// # Errors
    /// Same as [`LockExt::acquire`].
    pub fn acquire(&self, request: impl Into<Request>) -> Result<Guard> {
        let request = request.into();
        self.wait(move |lock| async move { lock.acquire(request).await })?.map(Guard::new)
    }

    /// Tries to acquire a lock without waiting. Returns `None` if the key is busy.
    ///
    /// # Errors
    /// Same as [`LockExt::try_acquire`].
    pub fn try_acquire(&self, request: impl Into<Request>) -> Result<Option<Guard>> {
        let request = request.into();
        Ok(self.wait(move |lock| async move { lock.try_acquire(request).await })??.map(Guard::new))
    }

    /// Acquires a shared (read) lock.
    ///
    /// # Errors
    /// Same as [`LockExt::acquire`].
    pub fn shared(&self, request: impl Into<Request>) -> Result<Guard> {
        self.acquire(request.into().shared())
    }

    /// Acquires one of `limit` permits of a key.
    ///
    /// # Errors
    /// Same as [`LockExt::acquire`].
    pub fn permit(&self, request: impl Into<Request>, limit: NonZeroU32) -> Result<Guard> {
        self.acquire(request.into().permit(limit))
    }

    /// Acquires all of several locks or none. See [`LockExt::all`].
    ///
    /// # Errors
    /// Same as [`all`](crate::all).
    pub fn all<R: Into<Request>>(&self, requests: impl IntoIterator<Item = R>) -> Result<Guards> {
        all(requests.into_iter().map(|request| (self, request)))
    }

    /// Acquires one free key of a pool. See [`LockExt::any`].
    ///
    /// # Errors
    /// Same as [`LockExt::any`].
    pub fn any<R: Into<Request>>(&self, requests: impl IntoIterator<Item = R>) -> Result<Guard> {
        let requests: Vec<Request> =
            collect_bounded(requests.into_iter().map(Into::into), ext::any::MAX_KEYS);
        self.wait(move |lock| async move { lock.any(requests).await })?.map(Guard::new)
    }

    /// Takes over a detached lock. See [`LockExt::resume`].
    ///
    /// # Errors
    /// Same as [`LockExt::resume`].
    pub fn resume(&self, ticket: &str) -> Result<Guard> {
        let ticket = ticket.to_owned();
        self.wait(move |lock| async move { lock.resume(&ticket).await })?.map(Guard::new)
    }

    /// Takes over a detached lock with a new TTL. See [`LockExt::resume_with_ttl`].
    ///
    /// # Errors
    /// Same as [`LockExt::resume_with_ttl`].
    pub fn resume_with_ttl(&self, ticket: &str, ttl: Duration) -> Result<Guard> {
        let ticket = ticket.to_owned();
        self.wait(move |lock| async move { lock.resume_with_ttl(&ticket, ttl).await })?
            .map(Guard::new)
    }

    /// Watches the holder of `key`. See [`LockExt::observe`].
    pub fn observe(&self, key: impl AsRef<str>) -> Observer {
        Observer::new(self.clone(), key.as_ref())
    }

    /// Checks that the store is reachable and accepts requests from this client.
    ///
    /// # Errors
    /// Same as [`DistributedLock::ping`].
    pub fn ping(&self) -> Result<()> {
        self.wait(move |lock| async move { lock.ping().await })?
    }

    /// Returns the holder of `key`, or `None` if the key is free.
    ///
    /// # Errors
    /// Same as [`DistributedLock::inspect`].
    pub fn inspect(&self, key: impl AsRef<str>) -> Result<Option<Holder>> {
        let key = Key::new(key)?;
        self.wait(move |lock| async move { lock.inspect(&key).await })?
    }

    /// Returns one page of the held keys. See [`DistributedLock::list`].
    ///
    /// # Errors
    /// Same as [`DistributedLock::list`].
    pub fn list(&self, prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        let prefix = prefix.to_owned();
        let from = from.cloned();
        self.wait(move |lock| async move { lock.list(&prefix, from.as_ref()).await })?
    }

    /// Forcibly releases `key`. See [`DistributedLock::force_release`].
    ///
    /// # Errors
    /// Same as [`DistributedLock::force_release`].
    pub fn force_release(&self, key: impl AsRef<str>, which: Which) -> Result<bool> {
        let key = Key::new(key)?;
        self.wait(move |lock| async move { lock.force_release(&key, which).await })?
    }

    /// Rejects new claims and waits up to `deadline` for background cleanup. See
    /// [`LockExt::close`].
    pub fn close(&self, deadline: Duration) -> bool {
        self.wait(move |lock| async move { lock.close(deadline).await }).unwrap_or(false)
    }

    /// Blocks on the future that `call` returns. `call` itself also runs on the driver thread,
    /// because a claim may capture the runtime in which it is created.
    fn wait<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        call: impl FnOnce(Arc<dyn DistributedLock>) -> F + Send + 'static,
    ) -> Result<T> {
        let lock = Arc::clone(&self.0);
        driver::wait(async move { call(lock).await })
    }
}
