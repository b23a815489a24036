//! Reads, raises, removes and lists watermarks, on the primary or on a Redlock quorum.
//!
//! A server that renews a job's lock also accepts its record, even at `maxmemory`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use lockkit_core::internal::read_in_order;
use lockkit_core::support::Outcome;
use lockkit_core::{Error, Key, Result};
use redis::Value;
use tokio::time::timeout;

use super::deployment::{Usage, warn_about_job_records};
use super::scan::scan_all;
use crate::client::info;
use crate::client::node::ConnectionRole;
use crate::client::request::Request;
use crate::contender::redlock::RedlockBackend;
use crate::contender::redlock::fan_out::FanOut;
use crate::contender::single::SinglePrimaryBackend;
use crate::error::BackendError;
use crate::format::keys::Keys;
use crate::format::namespace::Namespace;
use crate::format::reply;
use crate::format::scripts::{self, Script};

/// The longest time that an operation waits for a slow minority of the Redlock instances.
const MAX_MINORITY_WAIT: Duration = Duration::from_millis(500);

impl SinglePrimaryBackend {
    pub(crate) async fn watermark(&self, name: &Key, timeout: Duration) -> Result<u64> {
        let read = |script| self.run_on_watermark(script, name, None, timeout);
        parse(name, &read_or_peek(read).await?)
    }

    pub(crate) async fn watermarks(&self, names: &[Key], timeout: Duration) -> Result<Vec<u64>> {
        if self.client.topology.is_cluster() {
            return read_from_several_servers(names, |name| self.watermark(name, timeout)).await;
        }
        let read = |script| async move {
            let steps = names.iter().map(|name| request(script, &self.namespace, name, None).1);
            let sequence = Request::Sequence(steps.collect());
            let deadline = self.core.deadline(timeout);
            // Only a cluster uses the slot.
            let result = self.client.call(0, ConnectionRole::Background, &sequence, deadline).await;
            Ok(result.map_err(|error| error.context("watermarks".to_owned()))?.values)
        };
        let replies = read_or_peek(read).await?;
        names.iter().zip(&replies).map(|(name, reply)| parse(name, reply)).collect()
    }

    pub(crate) async fn raise_watermark(
        &self,
        name: &Key,
        value: u64,
        timeout: Duration,
    ) -> Result<()> {
        parse(
            name,
            &self.run_on_watermark(&scripts::RAISE_WATERMARK, name, Some(value), timeout).await?,
        )?;
        let slot = Keys::watermark(&self.namespace.prefix, name).slot();
        if is_job_record(name)
            && let Ok(node) = self.client.topology.node(slot).await
        {
            // The client may have skipped the preflight check, or the primary may have changed.
            if node.latest_info.is_unknown() {
                let _ = info::fetch(&node, self.core.op_timeout()).await;
            }
            warn_about_job_records(&self.core, &node, self.usage());
        }
        Ok(())
    }

    pub(crate) async fn remove_watermark(&self, name: &Key) -> Result<bool> {
        reply::applied(
            &self
                .run_on_watermark(&scripts::REMOVE_WATERMARK, name, None, self.core.op_timeout())
                .await?,
        )
    }

    /// A replica, which may be stale, accepts other reads but rejects this one.
    pub(super) async fn check_is_primary(&self) -> Result<()> {
        self.watermark(&Key::new("preflight")?, self.core.op_timeout()).await.map(drop)
    }

    pub(crate) async fn list_watermarks(&self, name_prefix: &str) -> Result<Vec<Key>> {
        self.check_is_primary().await?;
        let pattern = self.namespace.watermark_pattern(name_prefix);
        let stored = scan_all(&self.client.topology, &pattern, self.core.op_timeout()).await?;
        Ok(names(&self.namespace, name_prefix, &stored))
    }

    async fn run_on_watermark(
        &self,
        script: &'static Script,
        name: &Key,
        value: Option<u64>,
        timeout: Duration,
    ) -> Result<Value> {
        let (slot, request) = request(script, &self.namespace, name, value);
        let deadline = self.core.deadline(timeout);
        let result = self.client.call(slot, ConnectionRole::Background, &request, deadline).await;
        Ok(result.map_err(|error| error.context(format!("watermark `{name}`")))?.first())
    }
}

/// Any two majorities overlap, so a read or listing reflects every raise that has returned. Instances
/// can also lose their data, so operations include every instance that responds in time.
impl RedlockBackend {
    pub(crate) async fn watermark(&self, name: &Key, timeout: Duration) -> Result<u64> {
        let read = |script| self.gather(self.run_on_watermark(script, name, None, timeout, parse));
        let values = read_or_peek(read).await?;
        let highest = values.iter().copied().max().unwrap_or(0);
        if values.iter().any(|value| *value < highest) && !self.core.is_read_only() {
            // The value is valid even if this repair fails. The next read repeats it.
            let _ = self.raise_on_instances(name, highest, timeout).await;
        }
        Ok(highest)
    }

    pub(crate) async fn watermarks(&self, names: &[Key], timeout: Duration) -> Result<Vec<u64>> {
        read_from_several_servers(names, |name| self.watermark(name, timeout)).await
    }

    pub(crate) async fn raise_watermark(
        &self,
        name: &Key,
        value: u64,
        timeout: Duration,
    ) -> Result<()> {
        self.raise_on_instances(name, value, timeout).await?;
        if is_job_record(name) {
            for instance in &self.instances {
                warn_about_job_records(&self.core, &instance.node, Usage::RedlockInstance);
            }
        }
        Ok(())
    }

    async fn raise_on_instances(&self, name: &Key, value: u64, timeout: Duration) -> Result<()> {
        let results =
            self.run_on_watermark(&scripts::RAISE_WATERMARK, name, Some(value), timeout, parse);
        // Waiting for the minority also keeps a late raise from undoing a removal.
        self.gather(results).await.map(drop)
    }

    /// Needs every instance, because a later read could find the value on any of them.
    pub(crate) async fn remove_watermark(&self, name: &Key) -> Result<bool> {
        let existed = |_: &Key, reply: &Value| reply::applied(reply);
        let mut results = self.run_on_watermark(
            &scripts::REMOVE_WATERMARK,
            name,
            None,
            self.core.op_timeout(),
            existed,
        );
        Ok(self.require(self.instances.len(), &mut results).await?.contains(&true))
    }

    pub(crate) async fn list_watermarks(&self, name_prefix: &str) -> Result<Vec<Key>> {
        let timeout = self.core.op_timeout();
        let results = FanOut::new(&self.instances, |_, instance| {
            let pattern = self.namespace.watermark_pattern(name_prefix);
            async move {
                instance.verify(timeout).await?;
                scan_all(&instance.client.topology, &pattern, timeout).await
            }
        });
        let stored = self.gather(results).await?.concat();
        Ok(names(&self.namespace, name_prefix, &stored))
    }

    /// Runs `script` on all instances. An invalid reply counts as a failure of its instance.
    fn run_on_watermark<T: Send + 'static>(
        &self,
        script: &'static Script,
        name: &Key,
        value: Option<u64>,
        timeout: Duration,
        parse: fn(&Key, &Value) -> Result<T>,
    ) -> FanOut<T> {
        let request = Arc::new(request(script, &self.namespace, name, value).1);
        let deadline = self.core.deadline(timeout);
        let name = name.clone();
        FanOut::retrying(&self.instances, deadline, move |_, instance| {
            let (request, name) = (Arc::clone(&request), name.clone());
            async move {
                let reply = instance.request_vote(&request, deadline).await?.first();
                parse(&name, &reply).map_err(|e| BackendError::from_error(&e, Outcome::Unknown))
            }
        })
    }

    /// Returns the successful results of a majority, and those that follow shortly after.
    async fn gather<T: Send + 'static>(&self, mut results: FanOut<T>) -> Result<Vec<T>> {
        let mut values = self.require(self.majority(), &mut results).await?;
        let minority = async {
            while results.pending().any(|index| !self.instances[index].is_down()) {
                let Some((_, result)) = results.next().await else { break };
                values.extend(result.ok());
            }
        };
        let limit = self.core.background_deadline().short_delay().min(MAX_MINORITY_WAIT);
        let _ = timeout(limit, minority).await;
        Ok(values)
    }

    /// Returns the first `required` successful results.
    async fn require<T: Send + 'static>(
        &self,
        required: usize,
        results: &mut FanOut<T>,
    ) -> Result<Vec<T>> {
        let (mut values, mut failed) = (Vec::new(), Vec::new());
        while values.len() < required {
            match results.next().await {
                Some((_, Ok(value))) => values.push(value),
                Some((index, Err(error))) => failed.push((index, error)),
                None => return Err(self.quorum_error(&failed, required)),
            }
        }
        Ok(values)
    }
}

/// Reads `names` such that each value is at least as recent as those before it. Concurrent reads on
/// several servers have no order. But watermarks only increase, so two equal rounds are a snapshot.
async fn read_from_several_servers<'a, F>(
    names: &'a [Key],
    read: impl Fn(&'a Key) -> F,
) -> Result<Vec<u64>>
where
    F: Future<Output = Result<u64>>,
{
    let first = try_join_all(names.iter().map(&read)).await?;
    if first == try_join_all(names.iter().map(&read)).await? {
        return Ok(first);
    }
    read_in_order(names, read).await
}

/// Calls `read` with the script that reads a watermark, or with the one for a user who may not write.
async fn read_or_peek<T, F>(read: impl Fn(&'static Script) -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    match read(&scripts::READ_WATERMARK).await {
        Err(denied @ Error::Permission(_)) => {
            read(&scripts::PEEK_WATERMARK).await.map_err(|_| denied)
        }
        result => result,
    }
}

fn is_job_record(name: &Key) -> bool {
    name.as_str().starts_with("job")
}

/// The slot of the watermark `name`, and the request that runs `script` on it.
fn request(
    script: &'static Script,
    namespace: &Namespace,
    name: &Key,
    value: Option<u64>,
) -> (u16, Request) {
    let keys = Keys::watermark(&namespace.prefix, name);
    let args = value.iter().map(|value| value.to_string().into()).collect();
    (keys.slot(), Request::Script { script, keys: vec![keys.base().to_vec()], args })
}

/// The distinct watermark names among the `stored` keys that start with `name_prefix`.
fn names(namespace: &Namespace, name_prefix: &str, stored: &[Vec<u8>]) -> Vec<Key> {
    let names = stored.iter().filter_map(|key| namespace.watermark_name_of(key));
    let mut names: Vec<_> = names.filter(|name| name.as_str().starts_with(name_prefix)).collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// Accepts only the form that the script writes, because it compares values as text.
fn parse(name: &Key, reply: &Value) -> Result<u64> {
    let text = reply::text(reply)?;
    let is_valid = |value: &u64| i64::try_from(*value).is_ok() && value.to_string() == text;
    text.parse().ok().filter(is_valid).ok_or_else(|| {
        Error::configuration(format!(
            "the stored value of the watermark `{name}` is invalid; another program has modified it"
        ))
    })
}
