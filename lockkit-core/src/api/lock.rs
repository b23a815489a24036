//! The trait that every backend implements.

use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;

use super::{Acquire, Bare, Core, TryAcquire};
use crate::backend::{Claim, Contender};
use crate::types::{
    Cursor, Error, Holder, Key, Member, Mode, Page, Request, Result, Server, Which,
};

/// A client of a lock service. Every backend implements this trait.
///
/// Applications usually hold an `Arc<dyn DistributedLock>` and call the methods of
/// [`LockExt`](crate::LockExt).
#[async_trait]
pub trait DistributedLock: Debug + Send + Sync + 'static {
    /// Returns the backend-independent part of the client.
    fn core(&self) -> &Core;

    /// Creates the [`Contender`] that performs the backend operations for `claim`. Performs no I/O.
    fn contend(&self, claim: Claim) -> Box<dyn Contender>;

    /// Checks that the store is reachable and accepts requests from this client.
    ///
    /// # Errors
    /// [`Error::Unavailable`], [`Error::Permission`] or [`Error::Configuration`], under the same
    /// conditions as an acquire.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn ping(&self) -> Result<()>;

    /// Returns the holder of `key`, or `None` if the key is free.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if the backend does not support inspection, or any error of
    /// [`ping`](Self::ping).
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn inspect(&self, key: &Key) -> Result<Option<Holder>> {
        let _ = key;
        Err(Error::unsupported(self.core().capabilities().name, "holder inspection"))
    }

    /// Returns one page of the held keys that start with `prefix`. Pass `None` as `from` for the
    /// first page, and [`Page::next`] for the following ones.
    ///
    /// A page costs about as much as a few acquires, regardless of how many keys the store
    /// contains. An empty page is therefore not necessarily the last. The listing is not a
    /// snapshot: keys that are acquired or released concurrently may or may not appear, and some
    /// stores can return a key on two pages.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if the backend does not support inspection, or any error of
    /// [`ping`](Self::ping).
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn list(&self, prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        let _ = (prefix, from);
        Err(Error::unsupported(self.core().capabilities().name, "support for listing keys"))
    }

    /// Returns diagnostics from each server. If there are several, unresponsive ones are omitted.
    /// The list is empty for backends without a server.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if the backend does not collect diagnostics, or any error of
    /// [`ping`](Self::ping).
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn servers(&self) -> Result<Vec<Server>> {
        Err(Error::unsupported(self.core().capabilities().name, "server diagnostics"))
    }

    /// Returns the cluster membership as reported by the reachable servers, including members that
    /// are down or not in this client's configuration.
    ///
    /// The default implementation, for servers that are unaware of each other, returns an empty
    /// list.
    ///
    /// # Errors
    /// Any error of [`ping`](Self::ping). Also fails if the user may not read the membership.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn members(&self) -> Result<Vec<Member>> {
        Ok(Vec::new())
    }

    /// Returns the baseline operation for benchmarks, which acquires and releases `key` with the
    /// store's raw commands. `key` must be uncontended. The default implementation calls the
    /// [contender](Self::contend) directly.
    ///
    /// Call and poll it on the runtime that uses the lock, because responses arrive on that
    /// runtime.
    #[doc(alias = "baseline")]
    fn bare(&self, key: Key) -> Bare {
        let core = self.core();
        let claim = Claim::new(key, Mode::Exclusive, core.settings().ttl);
        Bare::of_contender(core, self.contend(claim))
    }

    /// Forcibly releases the holders of `key` that `which` selects, and returns whether there were
    /// any. A holder detects the loss at its next renewal, within a third of its TTL.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if the backend does not support forced release, or if `which` is a
    /// fencing token and the backend issues none. Otherwise any error of [`ping`](Self::ping).
    ///
    /// # Cancel safety
    /// If cancelled after the first poll, the release may still take effect.
    async fn force_release(&self, key: &Key, which: Which) -> Result<bool> {
        let _ = (key, which);
        Err(Error::unsupported(self.core().capabilities().name, "forced release"))
    }

    /// Returns the high-water mark `name`, or zero if it has never been raised.
    ///
    /// A *watermark* is a number in the store that only increases and does not expire. Watermarks
    /// belong to the client's prefix or table, and are independent of locks with the same name. The
    /// result reflects every [`raise_watermark`](Self::raise_watermark) that has returned, as far as
    /// the store is durable. lockkit reserves the names that start with `migration`, `job:`, `job@`
    /// or `job+`.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if the backend does not store watermarks, or any error of
    /// [`ping`](Self::ping).
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn watermark(&self, name: &Key) -> Result<u64> {
        let _ = name;
        Err(Error::unsupported(self.core().capabilities().name, "watermarks"))
    }

    /// Atomically sets the [watermark](Self::watermark) `name` to `value`, unless it is already
    /// higher. Raising it to zero checks that the client may write it.
    ///
    /// # Errors
    /// [`Error::Configuration`] if `value` exceeds `i64::MAX`, or any error of
    /// [`watermark`](Self::watermark).
    ///
    /// # Cancel safety
    /// If cancelled after the first poll, the write may still take effect.
    async fn raise_watermark(&self, name: &Key, value: u64) -> Result<()> {
        let _ = (name, value);
        Err(Error::unsupported(self.core().capabilities().name, "watermarks"))
    }

    /// Deletes the [watermark](Self::watermark) `name`, and returns whether it existed. If a response
    /// was lost and the request repeated, that result may be wrong.
    ///
    /// # Errors
    /// Same as [`watermark`](Self::watermark).
    ///
    /// # Cancel safety
    /// If cancelled after the first poll, the deletion may still take effect.
    async fn remove_watermark(&self, name: &Key) -> Result<bool> {
        let _ = name;
        Err(Error::unsupported(self.core().capabilities().name, "watermarks"))
    }

    /// Returns the names of the [watermarks](Self::watermark) that start with `prefix`, in any order.
    /// On Redis this scans all keys, so it is meant for administration.
    ///
    /// # Errors
    /// Same as [`watermark`](Self::watermark).
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn list_watermarks(&self, prefix: &str) -> Result<Vec<Key>> {
        let _ = prefix;
        Err(Error::unsupported(self.core().capabilities().name, "watermarks"))
    }

    /// Closes connections and sessions. The default implementation does nothing.
    ///
    /// # Cancel safety
    /// [`LockExt::close`](crate::LockExt::close) calls this after the cleanup and cancels it at its
    /// deadline, so implementations should run slow work in [`Core::run`].
    async fn disconnect(&self) {}

    /// The non-generic form of [`LockExt::acquire`](crate::LockExt::acquire).
    fn acquire_with(&self, request: Request) -> Acquire {
        self.core().acquire(request, |claim| self.contend(claim))
    }

    /// The non-generic form of [`LockExt::try_acquire`](crate::LockExt::try_acquire).
    fn try_acquire_with(&self, request: Request) -> TryAcquire {
        TryAcquire::new(self.acquire_with(request.timeout(Duration::ZERO)))
    }
}
