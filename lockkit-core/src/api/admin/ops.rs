//! The operations of a backend that do not belong to a claim.

use std::sync::Arc;

use async_trait::async_trait;

use super::inspect_each;
use crate::api::{Baseline, Core};
use crate::backend::Deadline;
use crate::types::{
    Cursor, DataLoss, Error, Failure, Holder, Key, Member, Page, Result, Server, Which,
};
use crate::util::read_in_order;

/// How many keys [`AdminOps::holders`] inspects at a time by default. A backend may have few connections.
const CONCURRENT_INSPECTIONS: usize = 16;

/// Declares a method of [`AdminOps`], whose future must be `Send`. `async fn` cannot express that.
macro_rules! send_method {
    ($(#[$doc:meta])* fn $name:ident $parameters:tt -> $output:ty;) => {
        $(#[$doc])*
        fn $name $parameters -> impl Future<Output = $output> + Send;
    };
    ($(#[$doc:meta])* fn $name:ident $parameters:tt -> $output:ty $default:block) => {
        $(#[$doc])*
        #[allow(unused_variables, clippy::manual_async_fn)]
        fn $name $parameters -> impl Future<Output = $output> + Send {
            async move $default
        }
    };
}

/// Declares [`AdminOps`] and its trait object [`Admin`] from one list of operations, which follows.
macro_rules! operations {
    ($(
        $(#[$doc:meta])*
        async fn $name:ident(&$this:ident $(, $argument:ident: $type:ty)*) -> Result<$output:ty> $default:tt
    )*) => {
        /// The operations of a backend that do not belong to a claim: inspection, forced release,
        /// watermarks and diagnostics.
        ///
        /// Implement the methods as `async fn`, and return [`into_admin`](Self::into_admin) from
        /// [`DistributedLock::admin`](crate::DistributedLock::admin). Only `ping` is required.
        ///
        /// Callers use an [`Administrator`](crate::Administrator), which adds what all backends have
        /// in common:
        ///
        /// - **Runtime.** Methods run on the background runtime and must not block it. They continue
        ///   if the caller is cancelled.
        /// - **Retries.** A method that fails with [`Error::Unavailable`] may be called again, so it
        ///   must be safe to repeat. [`force_release`](Self::force_release) is never repeated.
        /// - **Fencing tokens.** Arguments and results are the store's own tokens. The engine applies
        ///   the [`FenceOffset`](crate::FenceOffset).
        /// - **Capabilities.** The engine rejects the calls that
        ///   [`Capabilities`](crate::Capabilities) rules out, so set `inspection` and `forced_release`
        ///   if you implement them.
        ///
        /// # Errors
        /// Return [`Error::Unavailable`] if a request has no response when `deadline` passes. A method
        /// that needs many requests, such as a scan, may [restart](Deadline::restarted) the deadline
        /// for each.
        ///
        /// # Cancel safety
        /// The engine does not cancel a method that overruns `deadline`, so that the method can
        /// discard a connection or continue without an unresponsive server.
        pub trait AdminOps: Send + Sync + Sized + 'static {
            $(send_method! {
                $(#[$doc])*
                fn $name(&$this $(, $argument: $type)*) -> Result<$output> $default
            })*

            /// Returns an acquire and a release of `key` with the store's raw commands, for
            /// benchmarks. With `None`, the default, they call the contender directly.
            fn baseline(self: Arc<Self>, key: &Key) -> Option<Baseline> {
                let _ = key;
                None
            }

            /// Converts to the trait object that the engine calls. `core` is that of the client.
            fn into_admin(self: Arc<Self>, core: &Core) -> Arc<dyn Admin> {
                Arc::new(Erased { ops: self, sends_requests: core.sends_requests() })
            }
        }

        /// The form of [`AdminOps`] that can be a trait object. That trait documents the errors and
        /// the cancel safety of each method.
        ///
        /// This trait is sealed: [`AdminOps::into_admin`] creates its only implementation. To wrap an
        /// `Admin`, implement `AdminOps` and call these methods with the deadline that you were given.
        /// Other callers use an [`Administrator`](crate::Administrator).
        #[async_trait]
        pub trait Admin: sealed::Sealed + Send + Sync + 'static {
            $(
                #[doc = concat!("See [`AdminOps::", stringify!($name), "`].")]
                async fn $name(&self $(, $argument: $type)*) -> Result<$output>;
            )*

            /// See [`AdminOps::baseline`].
            fn baseline(&self, key: &Key) -> Option<Baseline>;
        }

        #[async_trait]
        impl<T: AdminOps> Admin for Erased<T> {
            $(async fn $name(&self $(, $argument: $type)*) -> Result<$output> {
                self.ops.$name($($argument),*).await
            })*

            fn baseline(&self, key: &Key) -> Option<Baseline> {
                Arc::clone(&self.ops).baseline(key)
            }
        }
    };
}

operations! {
    /// Checks that the store is reachable and accepts requests from this client.
    async fn ping(&self, deadline: Deadline) -> Result<()>;

    /// Returns the holder of `key`, or `None` if the key is free.
    async fn inspect(&self, key: &Key, deadline: Deadline) -> Result<Option<Holder>> {
        unsupported("holder inspection")
    }

    /// Returns the holder of each of `keys`, of which there are at most 500. A key that other data blocks
    /// has none.
    ///
    /// The default implementation [inspects](crate::support::inspect_each) a few at a time.
    async fn holders(&self, keys: &[Key], deadline: Deadline) -> Result<Vec<Option<Holder>>> {
        inspect_each(self, keys, CONCURRENT_INSPECTIONS, deadline).await
    }

    /// Returns, for each of `keys`, whether a holder is certain to refuse an exclusive claim. There are at
    /// most 500.
    ///
    /// Implement it if that takes about one round trip. Without it, [`any`](crate::LockExt::any) tries one
    /// key after another.
    async fn held(&self, keys: &[Key], deadline: Deadline) -> Result<Vec<bool>> {
        unsupported("support for reading several keys")
    }

    /// Returns one page of the held keys that start with `prefix`, as
    /// [`DistributedLock::list`](crate::DistributedLock::list) describes.
    async fn list(&self, prefix: &str, from: Option<&Cursor>, deadline: Deadline) -> Result<Page> {
        unsupported("support for listing keys")
    }

    /// Returns diagnostics from each server. If there are several, an unresponsive one is only named
    /// in the findings of the first. The default, an empty list, suits a backend without a server.
    ///
    /// Like [`ping`](Self::ping), a check may send writes that leave no data.
    async fn servers(&self, deadline: Deadline) -> Result<Vec<Server>> {
        Ok(Vec::new())
    }

    /// Returns the cluster membership as reported by the reachable servers, including members that
    /// are down or not in this client's configuration. The default, an empty list, suits servers that
    /// are unaware of each other.
    async fn members(&self, deadline: Deadline) -> Result<Vec<Member>> {
        Ok(Vec::new())
    }

    /// Releases the holders of `key` that `which` selects, and returns whether there were any.
    async fn force_release(&self, key: &Key, which: Which, deadline: Deadline) -> Result<bool> {
        unsupported("forced release")
    }

    /// Returns the watermark `name`, or zero if it has never been raised.
    ///
    /// A *watermark* is a number in the store that only increases and does not expire. Watermarks
    /// belong to the client's prefix or table, and are independent of locks with the same name. The
    /// result reflects every [`raise_watermark`](Self::raise_watermark) that has returned, as far as
    /// the store is durable. lockkit reserves the names that start with `migration`, `job:`, `job@`
    /// or `job+`.
    async fn watermark(&self, name: &Key, deadline: Deadline) -> Result<u64> {
        unsupported("watermarks")
    }

    /// Returns one value for each of `names`, of which there are at most 100. Each value is at least
    /// as recent as those before it.
    ///
    /// The default implementation reads them one by one. Replace it if the store can read them in one
    /// request, in order or from one snapshot.
    async fn watermarks(&self, names: &[Key], deadline: Deadline) -> Result<Vec<u64>> {
        read_in_order(names, |name| self.watermark(name, deadline.restarted())).await
    }

    /// Atomically sets the watermark `name` to `value`, unless it is already higher. `value` is at
    /// most `i64::MAX`. Raising a watermark to zero checks that the client may write it.
    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        unsupported("watermarks")
    }

    /// Raises a few different watermarks with one request, in order or atomically. After an error, any of
    /// them may have been raised.
    ///
    /// Without this method, or after an error, jobs raise their watermarks one by one.
    async fn raise_watermarks(&self, raises: &[(Key, u64)], deadline: Deadline) -> Result<()> {
        unsupported("support for raising several watermarks")
    }

    /// Atomically raises the watermark `name` to `value`, if it is `expected`, which is lower but not zero.
    /// Returns whether it has. If the request was repeated, the result may be `false` although it has.
    ///
    /// This method is optional. It saves a job with a period one round trip.
    async fn raise_watermark_from(&self, name: &Key, expected: u64, value: u64, deadline: Deadline) -> Result<bool> {
        unsupported("support for conditional writes of watermarks")
    }

    /// Deletes the watermark `name`, and returns whether it existed.
    async fn remove_watermark(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        unsupported("watermarks")
    }

    /// Returns one page of the watermark names that start with `prefix`. The engine requests pages
    /// until one has no cursor, and gives each its own `deadline`.
    async fn list_watermarks(&self, prefix: &str, from: Option<&Cursor>, deadline: Deadline) -> Result<Page> {
        unsupported("watermarks")
    }

    /// Returns the latest event in which the store can have lost the watermark `name`. Returns `None`,
    /// the default, if the store is durable or this client may not read the evidence.
    async fn possible_data_loss(&self, name: &Key, deadline: Deadline) -> Result<Option<DataLoss>> {
        Ok(None)
    }
}

/// `T` does not implement [`Admin`] itself, because each call of its methods would be ambiguous.
struct Erased<T> {
    ops: Arc<T>,
    sends_requests: bool,
}

mod sealed {
    pub trait Sealed {
        /// That of the backend's core, which a wrapper of the client need not share.
        fn sends_requests(&self) -> bool;
    }
}

impl<T> sealed::Sealed for Erased<T> {
    fn sends_requests(&self) -> bool {
        self.sends_requests
    }
}

fn unsupported<T>(capability: &str) -> Result<T> {
    Err(Error::Unsupported(Failure::new(format!("the backend has no {capability}"))))
}
