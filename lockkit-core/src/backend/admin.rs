//! The operations of a backend that do not belong to a claim.

use std::time::Duration;

use async_trait::async_trait;

use crate::types::{Cursor, Error, Failure, Holder, Key, Member, Page, Result, Server, Which};
use crate::util::{read_in_order, rounded};

/// The operations of a backend that do not belong to a claim: inspection, forced release,
/// watermarks and diagnostics. A backend returns it from [`DistributedLock::admin`].
///
/// Each method implements the method of [`DistributedLock`] with the same name, which documents its
/// result and errors. Only `ping` is required. The engine adds what all backends have in common:
///
/// - **Runtime.** Methods run on the background runtime and must not block it. They continue if the
///   caller is cancelled.
/// - **Timeout.** `timeout` is the client's `op_timeout`. The engine cancels a method that takes
///   longer, except [`servers`](Self::servers). [`timeout_error`](Self::timeout_error) changes this.
/// - **Retries.** A method that fails with [`Error::Unavailable`] may be called again, so it must be
///   safe to repeat. [`force_release`](Self::force_release) is never repeated.
/// - **Fencing tokens.** Arguments and results are the store's own tokens. The engine applies the
///   [`FenceOffset`](crate::FenceOffset).
/// - **Capabilities.** The engine rejects the calls that [`Capabilities`](crate::Capabilities) rules
///   out, so set `inspection` and `forced_release` if you implement them.
///
/// [`DistributedLock`]: crate::DistributedLock
/// [`DistributedLock::admin`]: crate::DistributedLock::admin
#[async_trait]
pub trait Admin: Send + Sync + 'static {
    /// Checks that the store is reachable and accepts requests from this client.
    async fn ping(&self, timeout: Duration) -> Result<()>;

    /// Returns the holder of `key`, or `None` if the key is free.
    async fn inspect(&self, _key: &Key, _timeout: Duration) -> Result<Option<Holder>> {
        unsupported("holder inspection")
    }

    /// Returns one page of the held keys that start with `prefix`.
    async fn list(
        &self,
        _prefix: &str,
        _from: Option<&Cursor>,
        _timeout: Duration,
    ) -> Result<Page> {
        unsupported("support for listing keys")
    }

    /// Returns diagnostics from each server. The default implementation returns none.
    ///
    /// The engine does not cancel this method, so that it can omit unresponsive servers and report
    /// the others. It must limit each of its requests to `timeout`.
    async fn servers(&self, _timeout: Duration) -> Result<Vec<Server>> {
        Ok(Vec::new())
    }

    /// Returns the cluster membership. The default implementation returns an empty list.
    async fn members(&self, _timeout: Duration) -> Result<Vec<Member>> {
        Ok(Vec::new())
    }

    /// Releases the holders of `key` that `which` selects, and returns whether there were any.
    async fn force_release(&self, _key: &Key, _which: Which, _timeout: Duration) -> Result<bool> {
        unsupported("forced release")
    }

    /// Returns the watermark `name`, or zero if it has never been raised.
    async fn watermark(&self, _name: &Key, _timeout: Duration) -> Result<u64> {
        unsupported("watermarks")
    }

    /// Returns one value for each of `names`, of which there are at most 100. The default
    /// implementation reads them one by one.
    ///
    /// Implement it if the store can read them in one request, in order or from one snapshot. The
    /// backend then also overrides [`DistributedLock::watermarks`] with a call of
    /// [`read_watermarks`].
    ///
    /// [`DistributedLock::watermarks`]: crate::DistributedLock::watermarks
    /// [`read_watermarks`]: crate::support::read_watermarks
    async fn watermarks(&self, names: &[Key], timeout: Duration) -> Result<Vec<u64>> {
        read_in_order(names, |name| self.watermark(name, timeout)).await
    }

    /// Atomically sets the watermark `name` to `value`, unless it is already higher. `value` is at
    /// most `i64::MAX`.
    async fn raise_watermark(&self, _name: &Key, _value: u64, _timeout: Duration) -> Result<()> {
        unsupported("watermarks")
    }

    /// Deletes the watermark `name`, and returns whether it existed.
    async fn remove_watermark(&self, _name: &Key, _timeout: Duration) -> Result<bool> {
        unsupported("watermarks")
    }

    /// Returns one page of the watermark names that start with `prefix`. The engine requests pages
    /// until one has no cursor, and gives each its own `timeout`.
    async fn list_watermarks(
        &self,
        _prefix: &str,
        _from: Option<&Cursor>,
        _timeout: Duration,
    ) -> Result<Page> {
        unsupported("watermarks")
    }

    /// Returns the error of a method that is cancelled after `timeout`. Override it to name the
    /// server.
    ///
    /// If it returns `None`, the engine cancels no method, and the backend must limit each of its
    /// requests to `timeout`. This suits methods that continue after a request has timed out, such
    /// as those that need only a majority of the servers.
    fn timeout_error(&self, timeout: Duration) -> Option<Error> {
        Some(Error::unavailable(format!(
            "the request to the store timed out after {timeout:?}",
            timeout = rounded(timeout)
        )))
    }
}

fn unsupported<T>(capability: &str) -> Result<T> {
    Err(Error::Unsupported(Failure::new(format!("the backend has no {capability}"))))
}
