//! The caller's side of [`AdminOps`].

use std::fmt;
use std::sync::Arc;

use super::Admin;
#[cfg(doc)]
use super::AdminOps;
use super::call::Call;
use crate::api::{Core, DistributedLock};
use crate::backend::{Deadline, check_watermark};
use crate::machine::admission::Priority;
use crate::types::{
    Cursor, DataLoss, Error, Fencing, Holder, Key, Member, Page, Result, Server, Which,
};

/// The limit that [`AdminOps::watermarks`] promises. By default, an etcd transaction has at most 128
/// operations.
const WATERMARKS_PER_REQUEST: usize = 100;

/// The limit that [`AdminOps::holders`] and [`AdminOps::held`] guarantee.
const KEYS_PER_REQUEST: usize = 500;

const READ: Priority = Priority::Acquire;

/// A job whose record is not written in time runs again, so writes do not wait behind acquires.
const WRITE: Priority = Priority::Release;

/// Calls the administrative operations of a client, which [`AdminOps`] describes. Returned by
/// [`LockExt::administer`](crate::LockExt::administer).
///
/// A call has the client's `op_timeout`. If the store turns out to be slow while the client connects,
/// the call is repeated for up to one TTL.
///
/// ```
/// # use lockkit_core as lockkit;
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// use lockkit::{LockExt, Memory};
///
/// let lock = Memory::new();
/// lock.administer().raise_watermark("invoices", 7).await?;
/// assert_eq!(lock.administer().watermark("invoices").await?, 7);
/// # Ok::<(), lockkit::Error>(())
/// # }).unwrap();
/// ```
///
/// # Errors
/// Every method returns [`Error::Unavailable`], [`Error::Permission`] or [`Error::Configuration`] under
/// the same conditions as an acquire, and [`Error::Unsupported`] if the backend lacks the operation.
///
/// # Cancel safety
/// Reads are cancel-safe. A write that is cancelled after its first poll may still take effect.
#[derive(Clone)]
#[must_use]
pub struct Administrator<'a> {
    core: &'a Core,
    admin: Option<Arc<dyn Admin>>,
    deadline: Option<Deadline>,
}

impl fmt::Debug for Administrator<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Administrator").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}

impl<'a> Administrator<'a> {
    pub(crate) fn new(lock: &'a (impl DistributedLock + ?Sized)) -> Self {
        Self { core: lock.core(), admin: lock.admin(), deadline: None }
    }

    /// Lets the call run until `deadline` instead, whether or not the store is slow. A request still has at
    /// least `op_timeout`.
    pub fn until(self, deadline: Deadline) -> Self {
        Self { deadline: Some(deadline), ..self }
    }

    /// See [`DistributedLock::ping`].
    pub async fn ping(self) -> Result<()> {
        let call = self.prepare("implementation of `ping`", READ)?;
        call.repeat((), |admin, (), deadline| admin.ping(deadline)).await
    }

    /// See [`DistributedLock::inspect`].
    pub async fn inspect(self, key: &str) -> Result<Option<Holder>> {
        let is_declared = self.core.capabilities().inspection;
        let call = self.prepare_if(is_declared, "holder inspection", READ)?;

        let holder =
            call.repeat(Key::new(key)?, |admin, key, deadline| admin.inspect(key, deadline));
        Ok(holder.await?.map(|holder| self.core.settings().fence_offset.apply_to(holder)))
    }

    /// See [`AdminOps::holders`]. There may be any number of `keys`.
    pub async fn holders(self, keys: &[Key]) -> Result<Vec<Option<Holder>>> {
        let is_declared = self.core.capabilities().inspection;
        let call = self.prepare_if(is_declared, "holder inspection", READ)?;
        let holders = call
            .for_each(keys, KEYS_PER_REQUEST, |admin, keys, deadline| admin.holders(keys, deadline))
            .await?;

        let offset = self.core.settings().fence_offset;
        Ok(holders.into_iter().map(|holder| Some(offset.apply_to(holder?))).collect())
    }

    /// See [`AdminOps::held`]. There may be any number of `keys`.
    pub async fn held(self, keys: &[Key]) -> Result<Vec<bool>> {
        let is_declared = self.core.capabilities().inspection;
        let call = self.prepare_if(is_declared, "holder inspection", READ)?;
        call.for_each(keys, KEYS_PER_REQUEST, |admin, keys, deadline| admin.held(keys, deadline))
            .await
    }

    /// See [`DistributedLock::list`].
    pub async fn list(self, prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        let is_declared = self.core.capabilities().inspection;
        let call = self.prepare_if(is_declared, "support for listing keys", READ)?;
        call.page(prefix, from.cloned(), |admin, (prefix, from), deadline| {
            admin.list(prefix, from.as_ref(), deadline)
        })
        .await
    }

    /// See [`AdminOps::servers`].
    pub async fn servers(self) -> Result<Vec<Server>> {
        let call = self.prepare("server diagnostics", READ)?;
        call.retry(&(), |admin, (), deadline| admin.servers(deadline), call.timeout).await
    }

    /// See [`AdminOps::members`]. Also fails if the user may not read the membership.
    pub async fn members(self) -> Result<Vec<Member>> {
        let Ok(call) = self.prepare("members", READ) else { return Ok(Vec::new()) };
        call.repeat((), |admin, (), deadline| admin.members(deadline)).await
    }

    /// See [`DistributedLock::force_release`].
    pub async fn force_release(self, key: &str, which: Which) -> Result<bool> {
        let capabilities = self.core.capabilities();
        let call = self.prepare_if(capabilities.forced_release, "forced release", WRITE)?;
        if matches!(which, Which::Fence(_)) && capabilities.fencing == Fencing::None {
            let missing = "fencing tokens; select the holder by its claim token";
            return Err(Error::unsupported(capabilities.name, missing));
        }
        let key = Key::new(key)?;
        let Some(which) = self.core.settings().fence_offset.remove_from(which) else {
            return Ok(false);
        };

        // A second attempt could release the next holder.
        call.once((key, which), |admin, (key, which), deadline| {
            admin.force_release(key, *which, deadline)
        })
        .await
    }

    /// See [`AdminOps::watermark`].
    pub async fn watermark(self, name: &str) -> Result<u64> {
        let call = self.prepare("watermarks", READ)?;
        call.repeat(Key::new(name)?, |admin, name, deadline| admin.watermark(name, deadline)).await
    }

    /// See [`AdminOps::watermarks`]. There may be any number of `names`.
    pub async fn watermarks(self, names: &[impl AsRef<str>]) -> Result<Vec<u64>> {
        let call = self.prepare("watermarks", READ)?;
        let names = names.iter().map(Key::new).collect::<Result<Vec<_>>>()?;
        call.for_each(&names, WATERMARKS_PER_REQUEST, |admin, names, deadline| {
            admin.watermarks(names, deadline)
        })
        .await
    }

    /// See [`AdminOps::raise_watermark`]. A `value` above `i64::MAX` is a configuration error.
    pub async fn raise_watermark(self, name: &str, value: u64) -> Result<()> {
        let call = self.prepare("watermarks", WRITE)?;
        check_watermark(value)?;
        call.repeat((Key::new(name)?, value), |admin, (name, value), deadline| {
            admin.raise_watermark(name, *value, deadline)
        })
        .await
    }

    /// See [`AdminOps::raise_watermarks`]. A value above `i64::MAX` is a configuration error.
    pub async fn raise_watermarks(self, raises: &[(Key, u64)]) -> Result<()> {
        let call = self.prepare("watermarks", WRITE)?;
        for (_, value) in raises {
            check_watermark(*value)?;
        }
        if raises.is_empty() {
            return Ok(());
        }
        let raises: Arc<[_]> = raises.into();
        call.repeat(raises, |admin, raises, deadline| admin.raise_watermarks(raises, deadline))
            .await
    }

    /// See [`AdminOps::raise_watermark_from`]. It is a configuration error unless `expected` is above zero
    /// and below `value`, which is at most `i64::MAX`.
    pub async fn raise_watermark_from(self, name: &str, expected: u64, value: u64) -> Result<bool> {
        let call = self.prepare("watermarks", WRITE)?;
        check_watermark(value)?;
        if !(1..value).contains(&expected) {
            let message = format!("cannot raise a watermark from {expected} to {value}");
            return Err(Error::configuration(message));
        }
        let args = (Key::new(name)?, expected, value);
        call.repeat(args, |admin, (name, expected, value), deadline| {
            admin.raise_watermark_from(name, *expected, *value, deadline)
        })
        .await
    }

    /// See [`AdminOps::remove_watermark`]. If a response was lost and the request repeated, the result
    /// may be wrong.
    pub async fn remove_watermark(self, name: &str) -> Result<bool> {
        let call = self.prepare("watermarks", WRITE)?;
        let name = Key::new(name)?;
        call.repeat(name, |admin, name, deadline| admin.remove_watermark(name, deadline)).await
    }

    /// Returns the names of all watermarks that start with `prefix`, in any order. On Redis, this scans
    /// all keys.
    pub async fn list_watermarks(self, prefix: &str) -> Result<Vec<Key>> {
        let call = self.prepare("watermarks", READ)?;
        let mut names = Vec::new();
        let mut from = None;
        loop {
            let page = call.page(prefix, from, |admin, (prefix, from), deadline| {
                admin.list_watermarks(prefix, from.as_ref(), deadline)
            });
            let Page { keys, next } = page.await?;
            names.extend(keys);
            if next.is_none() {
                return Ok(names);
            }
            from = next;
        }
    }

    /// See [`AdminOps::possible_data_loss`].
    pub async fn possible_data_loss(self, name: &str) -> Result<Option<DataLoss>> {
        let call = self.prepare("watermarks", READ)?;
        let name = Key::new(name)?;
        call.repeat(name, |admin, name, deadline| admin.possible_data_loss(name, deadline)).await
    }

    /// Fails, naming `capability`, unless the backend has declared it.
    fn prepare_if(
        &self,
        is_declared: bool,
        capability: &str,
        priority: Priority,
    ) -> Result<Call<'_>> {
        if !is_declared {
            return Err(self.core.capabilities().unsupported(capability));
        }
        self.prepare(capability, priority)
    }

    /// Fails, naming `capability`, unless the backend has an [`Admin`].
    fn prepare(&self, capability: &str, priority: Priority) -> Result<Call<'_>> {
        let core = self.core;
        let Some(admin) = &self.admin else {
            return Err(Error::unsupported(core.capabilities().name, capability));
        };
        let Some(deadline) = self.deadline else {
            let timeout_if_slow = core.settings().ttl;
            return Ok(Call { core, admin, priority, timeout: core.op_timeout(), timeout_if_slow });
        };
        let timeout = deadline.remaining().max(core.op_timeout());
        Ok(Call { core, admin, priority, timeout, timeout_if_slow: timeout })
    }
}
