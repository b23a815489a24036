//! Runs the methods of an [`Admin`] as its documentation describes.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use super::ops::{ADMIN_READ, ADMIN_WRITE};
use super::{Core, DistributedLock};
use crate::backend::{Admin, Deadline};
use crate::machine::admission::{Demand, Priority, Rank};
use crate::types::{BootInstant, DataLoss, Error, Fencing, Key, Result, Server, Which};

/// The limit that [`Admin::watermarks`] promises. By default, an etcd transaction has at most 128
/// operations.
const WATERMARKS_PER_REQUEST: usize = 100;

type Response<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

/// A method of [`Admin`], with its arguments other than the timeout in `A`.
type Method<A, T> = for<'a> fn(&'a dyn Admin, &'a A, Duration) -> Response<'a, T>;

/// Implements [`DistributedLock::watermarks`] with [`Admin::watermarks`].
///
/// # Errors
/// Any error of [`DistributedLock::watermark`].
///
/// # Cancel safety
/// Cancel-safe.
pub async fn read_watermarks(lock: &dyn DistributedLock, names: &[Key]) -> Result<Vec<u64>> {
    let adapter = AdminCall::of(lock, "watermarks", true)?;
    let method: Method<Arc<[Key]>, Vec<u64>> =
        |admin, names, timeout| admin.watermarks(names, timeout);
    let mut values = Vec::new();
    for batch in names.chunks(WATERMARKS_PER_REQUEST) {
        let read = adapter.call(batch.into(), method).await?;
        if read.len() != batch.len() {
            return Err(Error::configuration(format!(
                "the backend returned {} values for {} watermarks",
                read.len(),
                batch.len()
            )));
        }
        values.extend(read);
    }
    Ok(values)
}

/// Returns the latest event in which the store can have lost the watermark `name`, if it reports one.
///
/// # Errors
/// Any error of [`DistributedLock::watermark`].
///
/// # Cancel safety
/// Cancel-safe.
pub async fn possible_data_loss<L>(lock: &L, name: &Key) -> Result<Option<DataLoss>>
where
    L: DistributedLock + ?Sized,
{
    // A backend can implement the watermarks without an `Admin`.
    let Ok(adapter) = AdminCall::of(lock, "watermarks", true) else { return Ok(None) };
    let method: Method<Key, Option<DataLoss>> =
        |admin, name, timeout| admin.possible_data_loss(name, timeout);
    adapter.call(name.clone(), method).await
}

struct Timeouts {
    /// The timeout of the first attempt.
    first: Duration,
    /// The total time, if the store turns out to be slow while connecting.
    if_slow: Duration,
}

pub(super) struct AdminCall<'a> {
    core: &'a Core,
    admin: Arc<dyn Admin>,
    priority: Priority,
}

impl<'a> AdminCall<'a> {
    /// Fails, naming `capability`, unless `lock` has an [`Admin`] and `is_supported` is set.
    pub(super) fn of(
        lock: &'a (impl DistributedLock + ?Sized),
        capability: &str,
        is_supported: bool,
    ) -> Result<Self> {
        let core = lock.core();
        if !is_supported {
            return Err(core.capabilities().unsupported(capability));
        }
        let adapter = lock.admin().map(|admin| Self { core, admin, priority: ADMIN_READ });
        adapter.ok_or_else(|| Error::unsupported(core.capabilities().name, capability))
    }

    pub(super) fn writing(self) -> Self {
        Self { priority: ADMIN_WRITE, ..self }
    }

    /// A call has `op_timeout`, unless its caller has a longer [deadline](Deadline::scope).
    fn timeouts(&self) -> Timeouts {
        let op_timeout = self.core.op_timeout();
        match Deadline::current() {
            Some(of_caller) => {
                Timeouts { first: of_caller.remaining().max(op_timeout), if_slow: Duration::ZERO }
            }
            None => Timeouts { first: op_timeout, if_slow: self.core.settings().ttl },
        }
    }

    /// Calls a method that is safe to repeat.
    pub(super) async fn call<A, T>(&self, args: A, method: Method<A, T>) -> Result<T>
    where
        A: Clone + Send + Sync + 'static,
        T: Send + 'static,
    {
        let core = self.core;
        if self.admin.is_called_directly() {
            return method(&*self.admin, &args, core.op_timeout()).await;
        }

        let timeouts = self.timeouts();
        let give_up_at = BootInstant::now() + timeouts.if_slow;
        let mut timeout = timeouts.first;
        loop {
            let started = BootInstant::now();
            let result = core.run_with_retry(|| self.attempt(args.clone(), method, timeout)).await;

            timeout = give_up_at.since(BootInstant::now());
            // A prompt error is a response, which more time would not change.
            let has_waited = BootInstant::now().since(started) >= core.op_timeout() / 2;
            let is_slow = has_waited && core.has_responded_slowly(started);
            let may_succeed = is_slow && matches!(result, Err(Error::Unavailable(_)));
            if !may_succeed || timeout <= core.op_timeout() {
                return result;
            }
        }
    }

    pub(super) async fn servers(&self) -> Result<Vec<Server>> {
        if self.admin.is_called_directly() {
            return self.admin.servers(self.core.op_timeout()).await;
        }

        let attempt = || {
            let admin = Arc::clone(&self.admin);
            let timeout = self.core.op_timeout();
            async move { admin.servers(timeout).await }
        };
        self.core.run_with_retry(attempt).await
    }

    /// Makes one attempt, because a second one could release the next holder.
    pub(super) async fn force_release(&self, key: &Key, which: Which) -> Result<bool> {
        let capabilities = self.core.capabilities();
        if matches!(which, Which::Fence(_)) && capabilities.fencing == Fencing::None {
            let missing = "fencing tokens; select the holder by its claim token";
            return Err(Error::unsupported(capabilities.name, missing));
        }
        let Some(which) = self.core.settings().fence_offset.remove_from(which) else {
            return Ok(false);
        };
        if self.admin.is_called_directly() {
            return self.admin.force_release(key, which, self.core.op_timeout()).await;
        }

        let method: Method<(Key, Which), bool> =
            |admin, (key, which), timeout| admin.force_release(key, *which, timeout);
        self.core.run(self.attempt((key.clone(), which), method, self.core.op_timeout())).await
    }

    fn attempt<A, T>(
        &self,
        args: A,
        method: Method<A, T>,
        timeout: Duration,
    ) -> Response<'static, T>
    where
        A: Send + Sync + 'static,
        T: 'static,
    {
        let admin = Arc::clone(&self.admin);
        let client = Arc::clone(self.core.client());
        let started = client.scheduler.now();
        let demand = Demand {
            rank: Rank { priority: self.priority, key: None },
            is_retry: false,
            can_wait: true,
            finish_by: started + timeout,
            ttl: self.core.settings().ttl.min(super::resolve::MAX_LEASE),
        };
        Box::pin(async move {
            let slot = client.admit(demand).await?;
            let waited = client.scheduler.now().since(started);
            let timeout = if slot.has_waited() { timeout.saturating_sub(waited) } else { timeout };
            let response = slot.run(method(&*admin, &args, timeout));
            match admin.timeout_error(timeout) {
                Some(error) => tokio::time::timeout(timeout, response).await.map_err(|_| error)?,
                None => response.await,
            }
        })
    }
}
