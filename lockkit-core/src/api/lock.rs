//! The trait that every backend implements.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::admin::AdminCall;
use super::{Acquire, Bare, Core, TryAcquire};
use crate::backend::{Admin, Claim, Contender, check_watermark};
use crate::types::{Cursor, Holder, Key, Member, Mode, Page, Request, Result, Server, Which};
use crate::util::read_in_order;
#[cfg(doc)]
use crate::{AdminOps, ClaimOps, Error, Guard, LockExt};

/// A client of a lock service. Every backend implements this trait.
///
/// Applications hold an `Arc<dyn DistributedLock>`, import [`LockExt`] to acquire locks, and work with
/// the [`Guard`] that it returns:
///
/// ```
/// # use lockkit_core as lockkit;
/// use std::sync::Arc;
/// use lockkit::{DistributedLock, LockExt, Result};
///
/// async fn ship(lock: &Arc<dyn DistributedLock>) -> Result<()> {
///     let guard = lock.acquire("order:lock:1001").await?; // Renewed in the background.
///     guard.with(|_guard| async { /* Cancelled if the lock is lost. */ }).await
/// }
/// ```
///
/// | Operation | Applications call | Backends implement |
/// | --- | --- | --- |
/// | Acquire | [`LockExt::acquire`], [`LockExt::try_acquire`] | [`ClaimOps::attempt`] |
/// | Renew | Nothing, or [`Guard::extend`] to renew now | [`ClaimOps::renew`] |
/// | Detect a loss | [`Guard::run`], [`Guard::lost`], [`Guard::is_held`] | [`ClaimOps::renew`] |
/// | Release | [`Guard::release`], or drop the guard | [`ClaimOps::release`] |
/// | Hand over | [`Guard::detach`], [`LockExt::resume`] | [`ClaimOps::linger`], [`ClaimOps::resume`] |
/// | Administer | [`inspect`](Self::inspect), [`list`](Self::list), [`force_release`](Self::force_release) | [`AdminOps`] |
/// | Shut down | [`LockExt::close`] | [`disconnect`](Self::disconnect) |
#[async_trait]
pub trait DistributedLock: Debug + Send + Sync + 'static {
    /// Returns the backend-independent part of the client, with its capabilities and events.
    fn core(&self) -> &Core;

    /// For backends: creates the [`Contender`] that acquires, renews and releases `claim`. Performs no
    /// I/O. The contender may be dropped without being used.
    fn contend(&self, claim: Claim) -> Box<dyn Contender>;

    /// Acquires a lock. This is the non-generic form of [`LockExt::acquire`], which describes its errors
    /// and cancel safety.
    fn acquire_with(&self, request: Request) -> Acquire {
        self.core().acquire_with_spare(request, |claim| self.contend(claim))
    }

    /// Tries to acquire a lock without waiting. This is the non-generic form of
    /// [`LockExt::try_acquire`].
    fn try_acquire_with(&self, request: Request) -> TryAcquire {
        TryAcquire::new(self.acquire_with(request.timeout(Duration::ZERO)))
    }

    /// Checks that the store is reachable and accepts requests from this client.
    ///
    /// # Errors
    /// [`Error::Unavailable`], [`Error::Permission`] or [`Error::Configuration`], under the same
    /// conditions as an acquire.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn ping(&self) -> Result<()> {
        let adapter = AdminCall::of(self, "implementation of `ping`", true)?;
        adapter.call((), |admin, (), timeout| admin.ping(timeout)).await
    }

    /// Returns the holder of `key`, or `None` if the key is free.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkit::{DistributedLock, Key, Memory};
    ///
    /// let holder = Memory::new().inspect(&Key::new("order:lock:1001")?).await?;
    /// assert!(holder.is_none());
    /// # Ok::<(), lockkit::Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`Error::Unsupported`] if the backend does not support inspection, or any error of
    /// [`ping`](Self::ping).
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn inspect(&self, key: &Key) -> Result<Option<Holder>> {
        let is_supported = self.core().capabilities().inspection;
        let adapter = AdminCall::of(self, "holder inspection", is_supported)?;
        let holder = adapter.call(key.clone(), |admin, key, timeout| admin.inspect(key, timeout));
        Ok(holder.await?.map(|holder| self.core().settings().fence_offset.apply_to(holder)))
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
        let is_supported = self.core().capabilities().inspection;
        let adapter = AdminCall::of(self, "support for listing keys", is_supported)?;
        if matches_no_key(prefix) {
            return Ok(Page::default());
        }
        let page = adapter
            .call((prefix.to_owned(), from.cloned()), |admin, (prefix, from), timeout| {
                admin.list(prefix, from.as_ref(), timeout)
            });
        page.await
    }

    /// Returns diagnostics from each server. If there are several, an unresponsive one is only
    /// named in the warnings of the first. The list is empty for backends without a server.
    ///
    /// Like [`ping`](Self::ping), a check may send writes that leave no data.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if the backend does not collect diagnostics, or any error of
    /// [`ping`](Self::ping).
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn servers(&self) -> Result<Vec<Server>> {
        AdminCall::of(self, "server diagnostics", true)?.servers().await
    }

    /// Returns the cluster membership as reported by the reachable servers, including members that
    /// are down or not in this client's configuration.
    ///
    /// The list is empty if the servers are unaware of each other.
    ///
    /// # Errors
    /// Any error of [`ping`](Self::ping). Also fails if the user may not read the membership.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn members(&self) -> Result<Vec<Member>> {
        let Ok(adapter) = AdminCall::of(self, "members", true) else { return Ok(Vec::new()) };
        adapter.call((), |admin, (), timeout| admin.members(timeout)).await
    }

    /// Returns the baseline operation for benchmarks, which acquires and releases `key` with the
    /// store's raw commands. `key` must be uncontended. The default implementation calls the
    /// [contender](Self::contend) directly.
    ///
    /// Call and poll it on the runtime that uses the lock, because responses arrive on that
    /// runtime.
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
        let is_supported = self.core().capabilities().forced_release;
        let adapter = AdminCall::of(self, "forced release", is_supported)?;
        adapter.writing().force_release(key, which).await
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
        let adapter = AdminCall::of(self, "watermarks", true)?;
        adapter.call(name.clone(), |admin, name, timeout| admin.watermark(name, timeout)).await
    }

    /// Returns the [watermarks](Self::watermark) `names`. Each value is at least as recent as those
    /// before it. The default implementation reads them one by one; most backends need fewer requests.
    ///
    /// # Errors
    /// Same as [`watermark`](Self::watermark).
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn watermarks(&self, names: &[Key]) -> Result<Vec<u64>> {
        // This does not use the `Admin`, which would bypass a wrapper that overrides `watermark`.
        read_in_order(names, |name| self.watermark(name)).await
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
        let adapter = AdminCall::of(self, "watermarks", true)?.writing();
        check_watermark(value)?;
        let raised = adapter.call((name.clone(), value), |admin, (name, value), timeout| {
            admin.raise_watermark(name, *value, timeout)
        });
        raised.await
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
        let adapter = AdminCall::of(self, "watermarks", true)?.writing();
        adapter
            .call(name.clone(), |admin, name, timeout| admin.remove_watermark(name, timeout))
            .await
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
        let adapter = AdminCall::of(self, "watermarks", true)?;
        if matches_no_key(prefix) {
            return Ok(Vec::new());
        }
        let mut names = Vec::new();
        let mut from = None::<Cursor>;
        loop {
            let page = adapter.call((prefix.to_owned(), from), |admin, (prefix, from), timeout| {
                admin.list_watermarks(prefix, from.as_ref(), timeout)
            });
            let Page { keys, next } = page.await?;
            names.extend(keys);
            if next.is_none() {
                return Ok(names);
            }
            from = next;
        }
    }

    /// For backends: returns the [`Admin`]. Performs no I/O. The default implementations of
    /// [`ping`](Self::ping), inspection, diagnostics, forced release and watermarks call it, and
    /// report [`Error::Unsupported`] if there is none.
    ///
    /// Applications call those methods instead. A wrapper of a built-in client forwards this one, and so
    /// gets them all. Another backend may override them, and its wrapper must then forward each.
    fn admin(&self) -> Option<Arc<dyn Admin>> {
        None
    }

    /// Applications call [`LockExt::close`] instead, which also waits for pending releases.
    ///
    /// Closes connections and sessions. The default implementation does nothing.
    ///
    /// # Cancel safety
    /// [`LockExt::close`] calls this after the cleanup and cancels it at its
    /// deadline, so implementations should run slow work in [`Core::run`].
    async fn disconnect(&self) {}
}

/// Such a prefix is not sent, because it may exceed the store's limit on requests.
fn matches_no_key(prefix: &str) -> bool {
    prefix.len() > Key::MAX_BYTES
}
