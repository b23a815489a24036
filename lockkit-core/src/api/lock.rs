//! The trait that every backend implements.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;

use super::{Acquire, Admin, Administrator, Core};
use crate::backend::{Claim, Contender};
use crate::types::{Cursor, Holder, Page, Request, Result, Which};
#[cfg(doc)]
use crate::{AdminOps, ClaimOps, Error, LockExt};

/// A client of a store. Every backend implements this trait, and applications call the methods of
/// [`LockExt`] on it.
///
/// A backend provides the atomic operations of one claim, as [`ClaimOps`]. Its [`Core`] adds waiting,
/// renewal, loss detection, re-entrancy and events. This complete backend keeps its claims in a map:
///
/// ```
/// # use lockkit_core as lockkit;
/// # mod backend { pub use lockkit_core::*; }
/// use std::collections::HashMap;
/// use std::sync::Arc;
///
/// # /*
/// use lockkit::backend::*;
/// # */ use backend::*;
/// use lockkit::support::Mutex;
/// use lockkit::{Capabilities, Consistency, DistributedLock, Key, LeaseKind, LockExt};
/// use lockkit::{Result, Settings, Token};
///
/// /// The claim token of each key's holder, and when it expires.
/// type Store = Arc<Mutex<HashMap<Key, (Token, BootInstant)>>>;
///
/// #[derive(Debug)]
/// struct MapLock {
///     core: Core,
///     store: Store,
/// }
///
/// impl DistributedLock for MapLock {
///     fn core(&self) -> &Core {
///         &self.core
///     }
///
///     fn contend(&self, claim: Claim) -> Box<dyn Contender> {
///         MapClaim { store: Arc::clone(&self.store), claim }.into_contender()
///     }
/// }
///
/// struct MapClaim {
///     store: Store,
///     claim: Claim,
/// }
///
/// // Each method checks the store and changes it in one atomic step: here, under the mutex.
/// impl ClaimOps for MapClaim {
///     fn claim(&self) -> &Claim {
///         &self.claim
///     }
///
///     async fn attempt(&mut self, _: Stage, _: Deadline) -> Result<Attempt> {
///         let Claim { key, token, ttl, .. } = &self.claim;
///         let now = BootInstant::now();
///         let mut store = self.store.lock();
///         if store.get(key).is_some_and(|(holder, end)| holder != token && *end > now) {
///             return Ok(Attempt::Busy { wake: Wake::never(), holder: None, free_in: None });
///         }
///         store.insert(key.clone(), (*token, now + *ttl));
///         Ok(Attempt::Granted { fence: None, lease: Lease::new(now, *ttl) })
///     }
///
///     async fn renew(&mut self, _: Deadline) -> Result<Renewal> {
///         let Claim { key, token, ttl, .. } = &self.claim;
///         let now = BootInstant::now();
///         match self.store.lock().get_mut(key) {
///             Some((holder, end)) if holder == token && *end > now => *end = now + *ttl,
///             _ => return Ok(Renewal::Gone),
///         }
///         Ok(Renewal::Extended(Lease::new(now, *ttl)))
///     }
///
///     async fn release(&mut self, _: Deadline) -> Result<Released> {
///         let Claim { key, token, .. } = &self.claim;
///         let mut store = self.store.lock();
///         if store.get(key).is_none_or(|(holder, _)| holder != token) {
///             return Ok(Released::NotFound);
///         }
///         store.remove(key);
///         Ok(Released::Freed)
///     }
/// }
///
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// let consistency = Consistency::Cp("never two holders in one process");
/// let capabilities = Capabilities::new("map", consistency, LeaseKind::Expires);
/// let core = Core::new(capabilities, Settings::default());
/// let lock = MapLock { core, store: Store::default() };
///
/// let guard = lock.acquire("order:lock:1001").await?;
/// assert!(lock.try_acquire("order:lock:1001").await?.is_none());
/// guard.release().await?;
/// assert!(lock.try_acquire("order:lock:1001").await?.is_some());
/// # Ok::<(), lockkit::Error>(())
/// # }).unwrap();
/// ```
///
/// Inspection, forced release and the records of jobs need [`AdminOps`] too. The last four methods
/// of this trait call those, so neither a backend nor a wrapper implements them.
///
/// # Rules for a backend
/// - Report an unsafe configuration with [`Core::warn`], and asynchronous replication with
///   [`Core::report_failover_risk`], because `tracing` output is discarded on the background runtime.
/// - Fetch the credentials for each new connection with `Authority::login` and [`Core::credentials`], so
///   that they can rotate.
/// - If each claim occupies one of a limited number of connections, pass a
///   [`ClaimPool`](crate::support::ClaimPool) to [`Core::set_claim_pool`], so that the callers of `all`
///   cannot deadlock on them.
/// - In a message, format a key with [`Key::redacted`](crate::Key::redacted), and a label or stored name
///   with [`redact`](crate::support::redact).
///
/// # Wrapping a client
/// To add behaviour to a client, implement this trait for a wrapper. The compiler requires only `core` and
/// `contend`. Without `admin`, however, jobs, `ping`, `inspect` and `list` fail with
/// [`Error::Unsupported`]. Without `disconnect`, `close` leaves the connections open.
///
/// ```
/// # mod lockkit { pub use lockkit_core::{self as backend, *}; }
/// use std::sync::Arc;
///
/// use lockkit::backend::{Admin, Claim, Contender, Core};
/// use lockkit::{Acquire, DistributedLock, Request};
///
/// #[derive(Debug)]
/// struct Logged(Arc<dyn DistributedLock>);
///
/// #[async_trait::async_trait]
/// impl DistributedLock for Logged {
///     fn core(&self) -> &Core {
///         self.0.core()
///     }
///
///     fn contend(&self, claim: Claim) -> Box<dyn Contender> {
///         self.0.contend(claim)
///     }
///
///     fn admin(&self) -> Option<Arc<dyn Admin>> {
///         self.0.admin()
///     }
///
///     async fn disconnect(&self) {
///         self.0.disconnect().await;
///     }
///
///     fn acquire_with(&self, request: Request) -> Acquire {
///         println!("acquiring {request:?}");
///         self.0.acquire_with(request)
///     }
/// }
/// ```
#[async_trait]
pub trait DistributedLock: Debug + Send + Sync + 'static {
    /// Returns the backend-independent part of the client, with its capabilities and events.
    fn core(&self) -> &Core;

    /// Creates the [`Contender`] that acquires, renews and releases `claim`. Performs no I/O. The
    /// contender may be dropped without being used.
    fn contend(&self, claim: Claim) -> Box<dyn Contender>;

    /// Returns the backend's [`AdminOps`]. Performs no I/O. With `None`, the default, each of those
    /// operations fails with [`Error::Unsupported`]. Applications call [`LockExt::administer`] instead.
    fn admin(&self) -> Option<Arc<dyn Admin>> {
        None
    }

    /// Acquires a lock. Every acquire passes through this method, so a wrapper can observe or change
    /// it here. [`LockExt::acquire`] describes its errors and cancel safety.
    fn acquire_with(&self, request: Request) -> Acquire {
        self.core().acquire(request, |claim| self.contend(claim))
    }

    /// Closes connections and sessions. The default implementation does nothing. Applications call
    /// [`LockExt::close`] instead, which also waits for pending releases.
    ///
    /// # Cancel safety
    /// [`LockExt::close`] cancels this at its deadline, so run slow work in [`Core::run`].
    async fn disconnect(&self) {}

    /// Checks that the store is reachable and accepts requests from this client.
    ///
    /// # Errors
    /// [`Error::Unavailable`], [`Error::Permission`] or [`Error::Configuration`], under the same
    /// conditions as an acquire.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn ping(&self) -> Result<()> {
        Administrator::new(self).ping().await
    }

    /// Returns the holder of `key`, or `None` if the key is free.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if the backend does not support inspection, or any error of
    /// [`ping`](Self::ping).
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn inspect(&self, key: &str) -> Result<Option<Holder>> {
        Administrator::new(self).inspect(key).await
    }

    /// Returns one page of the held keys that start with `prefix`. Pass `None` as `from` for the
    /// first page, and [`Page::next`] for the following ones.
    ///
    /// A page costs about as much as a few acquires, regardless of how many keys the store
    /// contains. An empty page is therefore not necessarily the last. The listing is not a
    /// snapshot: keys that are acquired or released concurrently may or may not appear, and some
    /// stores can return a key on two pages.
    ///
    /// # Listing the members of a service
    /// Let each replica hold a lock of its own, with its address as the label. [`lead`](LockExt::lead)
    /// acquires it again after an outage, so a service passes `|_| std::future::pending::<()>()` as the
    /// work. A replica that crashes leaves the list after one TTL. Use the list for routing and monitoring,
    /// and a lock for decisions that only one replica may make.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// use std::collections::BTreeSet;
    ///
    /// use lockkit::{DistributedLock, LockExt, Memory, Request};
    ///
    /// async fn members(lock: &dyn DistributedLock) -> lockkit::Result<BTreeSet<String>> {
    ///     let mut addresses = BTreeSet::new();
    ///     let mut cursor = None;
    ///     loop {
    ///         let page = lock.list("scheduler:member:", cursor.as_ref()).await?;
    ///         for key in &page.keys {
    ///             // The member may have left since the page was read.
    ///             addresses.extend(lock.inspect(key).await?.and_then(|holder| holder.label));
    ///         }
    ///         cursor = page.next;
    ///         if cursor.is_none() {
    ///             return Ok(addresses);
    ///         }
    ///     }
    /// }
    ///
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let lock = Memory::new();
    /// let member = Request::new("scheduler:member:replica-3").label("http://10.0.0.3:8080");
    /// let addresses = lock.lead(member, |_| members(&lock)).await??;
    /// assert!(addresses.contains("http://10.0.0.3:8080"));
    /// # Ok::<(), lockkit::Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Same as [`inspect`](Self::inspect).
    ///
    /// # Cancel safety
    /// Cancel-safe.
    async fn list(&self, prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        Administrator::new(self).list(prefix, from).await
    }

    /// Forcibly releases the holders of `key` that `which` selects, and returns whether there were
    /// any. A holder detects the loss at its next renewal, within a third of its TTL.
    ///
    /// A holder with [`renew(false)`](crate::Request::renew) can keep working for its whole TTL.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if the backend does not support forced release, or if `which` is a
    /// fencing token and the backend issues none. Otherwise any error of [`ping`](Self::ping).
    ///
    /// # Cancel safety
    /// If cancelled after the first poll, the release may still take effect.
    async fn force_release(&self, key: &str, which: Which) -> Result<bool> {
        Administrator::new(self).force_release(key, which).await
    }
}

// This is not implemented for every `Arc<T>`, because the trait's methods would then take precedence
// over a backend's inherent methods of the same name.
#[async_trait]
#[warn(clippy::missing_trait_methods)]
impl DistributedLock for Arc<dyn DistributedLock> {
    fn core(&self) -> &Core {
        (**self).core()
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        (**self).contend(claim)
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        (**self).admin()
    }

    fn acquire_with(&self, request: Request) -> Acquire {
        (**self).acquire_with(request)
    }

    async fn disconnect(&self) {
        (**self).disconnect().await;
    }

    async fn ping(&self) -> Result<()> {
        (**self).ping().await
    }

    async fn inspect(&self, key: &str) -> Result<Option<Holder>> {
        (**self).inspect(key).await
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        (**self).list(prefix, from).await
    }

    async fn force_release(&self, key: &str, which: Which) -> Result<bool> {
        (**self).force_release(key, which).await
    }
}
