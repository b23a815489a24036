//! Runs one method of an [`Admin`], with admission, retries and a deadline.

use std::sync::Arc;
use std::time::Duration;

use super::Admin;
use crate::api::Core;
use crate::api::resolve::MAX_LEASE;
use crate::backend::{Deadline, Response};
use crate::machine::admission::{Demand, Priority, Rank};
use crate::types::{BootInstant, Cursor, Error, Key, Page, Result};

/// A method of [`Admin`], with its arguments other than the deadline in `A`.
pub(super) type Method<A, T> = for<'a> fn(&'a dyn Admin, &'a A, Deadline) -> Response<'a, T>;

pub(super) struct Call<'a> {
    pub(super) core: &'a Core,
    pub(super) admin: &'a Arc<dyn Admin>,
    pub(super) priority: Priority,
    /// The timeout of the first attempt.
    pub(super) timeout: Duration,
    /// The total time, if the store turns out to be slow while connecting.
    pub(super) timeout_if_slow: Duration,
}

impl Call<'_> {
    /// Calls a method that must not be repeated.
    pub(super) async fn once<A, T>(&self, args: A, method: Method<A, T>) -> Result<T>
    where
        A: Send + Sync + 'static,
        T: Send + 'static,
    {
        // Such a client is in memory, or calls other clients, which admit and retry their own requests.
        if !self.admin.sends_requests() {
            let deadline = self.core.deadline(self.timeout).with_priority(self.priority);
            return method(&**self.admin, &args, deadline).await;
        }
        self.core.run(self.attempt(args, method, self.timeout)).await
    }

    /// Calls a method that is safe to repeat, and gives it more time if the store proves to be slow.
    pub(super) async fn repeat<A, T>(&self, args: A, method: Method<A, T>) -> Result<T>
    where
        A: Clone + Send + Sync + 'static,
        T: Send + 'static,
    {
        let core = self.core;
        let give_up_at = BootInstant::now() + self.timeout_if_slow;
        let mut timeout = self.timeout;
        loop {
            let started = BootInstant::now();
            let result = self.retry(&args, method, timeout).await;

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

    /// Calls a method that is safe to repeat, and repeats it if its connection may have been stale.
    pub(super) async fn retry<A, T>(
        &self,
        args: &A,
        method: Method<A, T>,
        timeout: Duration,
    ) -> Result<T>
    where
        A: Clone + Send + Sync + 'static,
        T: Send + 'static,
    {
        if !self.admin.sends_requests() {
            return self.once(args.clone(), method).await;
        }
        self.core.run_with_retry(|| self.attempt(args.clone(), method, timeout)).await
    }

    /// Reads one value for each of `names`, with at most `limit` of them in each request.
    pub(super) async fn for_each<T: Send + 'static>(
        &self,
        names: &[Key],
        limit: usize,
        method: Method<Arc<[Key]>, Vec<T>>,
    ) -> Result<Vec<T>> {
        let mut values = Vec::with_capacity(names.len());
        for batch in names.chunks(limit) {
            let read = self.repeat(batch.into(), method).await?;
            if read.len() != batch.len() {
                return Err(Error::configuration(format!(
                    "the backend returned {} values for {} names",
                    read.len(),
                    batch.len()
                )));
            }
            values.extend(read);
        }
        Ok(values)
    }

    /// Reads one page of the names that start with `prefix`.
    pub(super) async fn page(
        &self,
        prefix: &str,
        from: Option<Cursor>,
        method: Method<(String, Option<Cursor>), Page>,
    ) -> Result<Page> {
        // No name is this long, and the request could exceed the store's limit.
        if prefix.len() > Key::MAX_BYTES {
            return Ok(Page::default());
        }
        self.repeat((prefix.to_owned(), from), method).await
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
        let admin = Arc::clone(self.admin);
        let core = self.core.clone();
        let priority = self.priority;
        let started = core.scheduler().now();
        let demand = Demand {
            rank: Rank { priority, key: None },
            is_retry: false,
            can_wait: true,
            finish_by: started + timeout,
            ttl: core.settings().ttl.min(MAX_LEASE),
        };

        Box::pin(async move {
            let slot = core.client().admit(demand).await?;
            let waited = core.scheduler().now().since(started);
            let timeout = if slot.has_waited() { timeout.saturating_sub(waited) } else { timeout };
            slot.run(method(&*admin, &args, core.deadline(timeout).with_priority(priority))).await
        })
    }
}
