//! The administrative operations on a Redlock quorum.
//!
//! Any two majorities overlap, so a read or listing of watermarks reflects every raise that has
//! returned. Instances can also lose their data, so operations include every instance that responds
//! in time. The instances are independent, so they have no membership to report.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{DataLoss, Outcome};
use lockkit_core::{
    AdminOps, Baseline, Cursor, Deadline, Holder, Key, Page, Result, Server, Which,
};
use redis::Value;

use super::deployment::{self, Usage, warn_about_job_records};
use super::list::{Position, scan};
use super::scan::scan_all;
use super::servers::query_server;
use super::watermark::{self, is_job_record, read_from_several_servers, read_or_peek};
use super::{NO_EXPIRY, data_loss, no_expiry_error, preflight};
use crate::client::request::Request;
use crate::contender::redlock::fan_out::{FanOut, most_frequent};
use crate::contender::redlock::instance::Instance;
use crate::contender::redlock::{RedlockBackend, votes};
use crate::error::BackendError;
use crate::format::redisson::Redisson;
use crate::format::reply;
use crate::format::scripts::{self, Script};

/// The longest time that an operation waits for a slow minority of the Redlock instances.
const MAX_MINORITY_WAIT: Duration = Duration::from_millis(500);

impl AdminOps for RedlockBackend {
    /// Checks every instance. A majority must be reachable, and each reachable instance must be a
    /// distinct server that grants the required permissions.
    async fn ping(&self, deadline: Deadline) -> Result<()> {
        let mut results = FanOut::new(&self.instances, |instance| {
            preflight::check_instance(instance, self.namespace.prefix.clone(), deadline)
        });
        let mut failed = Vec::new();
        while let Some((index, result)) = results.next().await {
            match result {
                Ok(info) => {
                    for finding in deployment::check_server(&info, Usage::RedlockInstance) {
                        self.core.report(&finding.on(self.instances[index].address()))?;
                    }
                }
                // Configuration and permission errors are fatal even if a quorum is available.
                Err(error) if !error.is_retryable() => return Err(error.into()),
                Err(error) => failed.push((index, error)),
            }
        }

        if self.instances.len() - failed.len() < self.majority() {
            return Err(self.quorum_error(&failed, self.majority()));
        }
        for (_, error) in failed {
            self.core.warn(format!("a Redlock instance is unavailable and cannot vote: {error}"));
        }
        Ok(())
    }

    /// Returns the holder that has a quorum, or would have one with the instances that failed to
    /// respond.
    async fn inspect(&self, key: &Key, deadline: Deadline) -> Result<Option<Holder>> {
        let request = Request::script(&scripts::INSPECT, &self.keys(key), Vec::new());
        let (holders, failed) = self.send_to_all(&request, deadline, reply::inspect).await?;
        let leading = most_frequent(holders.iter().flatten().map(votes::identity));
        let Some((leading, _)) = leading.filter(|(_, count)| count + failed >= self.majority())
        else {
            return Ok(None);
        };

        // In-flight requests make the instances differ. Report the most holders and, among those,
        // the earliest expiry.
        let views =
            holders.into_iter().flatten().filter(|holder| votes::identity(holder) == leading);
        let mut holder =
            views.max_by_key(|view| (view.holders, std::cmp::Reverse(view.expires_in)));
        if let Some(holder) = &mut holder {
            holder.fence = None;
        }
        Ok(holder)
    }

    /// Scans just enough instances to intersect every majority, which finds every held key.
    async fn list(
        &self,
        name_prefix: &str,
        from: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        let required = self.instances.len() - self.majority() + 1;
        let mut position = Position::parse(from)?;
        let mut failed = Vec::new();

        while let Some(instance) = self.instances.get(position.server) {
            let Instance { client, node, .. } = &**instance;
            match scan(client, node, &self.namespace, name_prefix, position, deadline).await {
                Ok((keys, scan_cursor)) => {
                    let next = position.after(scan_cursor);
                    return Ok(Page::new(keys, (next.completed < required).then(|| next.cursor())));
                }
                Err(error) => failed.push((position.server, error)),
            }
            position = position.skip_server();
        }
        Err(self.quorum_error(&failed, required))
    }

    async fn servers(&self, deadline: Deadline) -> Result<Vec<Server>> {
        let mut servers = Vec::new();
        let mut failed = Vec::new();
        for (index, instance) in self.instances.iter().enumerate() {
            match query_server(&instance.node, Usage::RedlockInstance, deadline).await {
                Ok(server) => servers.push(server),
                Err(error) => failed.push((index, error)),
            }
        }

        let Some(first) = servers.first_mut() else {
            return Err(self.quorum_error(&failed, self.majority()));
        };
        for (index, _) in failed {
            first.add_unchecked_host(self.instances[index].node.address());
        }
        Ok(servers)
    }

    async fn force_release(&self, key: &Key, which: Which, deadline: Deadline) -> Result<bool> {
        let keys = self.keys(key);
        let args =
            scripts::force_release_args(&keys, which, Redisson::Off, self.namespace.is_raw());
        let request = Request::script(&scripts::FORCE_RELEASE, &keys, args);
        let (replies, failed) =
            self.send_to_all(&request, deadline, |value| reply::number(Some(value))).await?;

        let removed = replies.iter().filter(|removed| **removed > 0).count();
        if removed < self.majority() && replies.contains(&NO_EXPIRY) {
            return Err(no_expiry_error(key));
        }
        // As in `inspect`, entries on a minority do not count as a holder: a release may still be
        // removing them.
        Ok(removed + failed >= self.majority())
    }

    async fn watermark(&self, name: &Key, deadline: Deadline) -> Result<u64> {
        let read = |script| {
            self.gather(self.run_on_watermark(script, name, &[], deadline, watermark::parse))
        };
        let values = read_or_peek(read).await?;
        let highest = values.iter().copied().max().unwrap_or(0);
        if values.iter().any(|value| *value < highest) && !self.core.is_read_only() {
            // The value is valid even if this repair fails. The next read repeats it.
            let _ = self.raise_on_instances(name, highest, deadline).await;
        }
        Ok(highest)
    }

    async fn watermarks(&self, names: &[Key], deadline: Deadline) -> Result<Vec<u64>> {
        read_from_several_servers(self, names, deadline).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        self.raise_on_instances(name, value, deadline).await?;
        if is_job_record(name) {
            for instance in &self.instances {
                warn_about_job_records(&self.core, &instance.node, Usage::RedlockInstance);
            }
        }
        Ok(())
    }

    /// Needs every instance, because a later read could find the value on any of them.
    async fn remove_watermark(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        let existed = |_: &Key, reply: &Value| reply::applied(reply).map(u64::from);
        let mut results =
            self.run_on_watermark(&scripts::REMOVE_WATERMARK, name, &[], deadline, existed);
        Ok(self.require(self.instances.len(), &mut results).await?.contains(&1))
    }

    async fn list_watermarks(
        &self,
        name_prefix: &str,
        _: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        let results = FanOut::new(&self.instances, |instance| {
            let pattern = self.namespace.watermark_pattern(name_prefix);
            async move {
                instance.verify(deadline).await?;
                scan_all(&instance.client.topology, &pattern, deadline).await
            }
        });

        let stored = self.gather(results).await?.concat();
        Ok(watermark::page_of_names(&self.namespace, name_prefix, &stored))
    }

    /// A watermark was written to a majority, so a read misses it only if that many instances have lost
    /// it or do not respond. Each read repairs the missing copies, so the oldest of these losses counts.
    async fn possible_data_loss(&self, _: &Key, deadline: Deadline) -> Result<Option<DataLoss>> {
        let results = FanOut::new(&self.instances, |instance| async move {
            let info = instance.verify(deadline).await?;
            Ok(data_loss::latest(&instance.node, &info))
        });
        let responses = self.gather(results).await?;
        let unresponsive = self.instances.len() - responses.len();

        let mut losses: Vec<_> = responses.into_iter().flatten().collect();
        losses.sort_unstable_by_key(|loss| loss.age);
        let needed = self.majority().saturating_sub(unresponsive);
        Ok(losses.into_iter().nth(needed.saturating_sub(1)))
    }

    fn baseline(self: Arc<Self>, key: &Key) -> Option<Baseline> {
        Some(self.raw_cycle(key))
    }
}

impl RedlockBackend {
    /// Returns the parsed replies and the number of failed instances. Fails unless a majority
    /// responds.
    async fn send_to_all<T>(
        &self,
        request: &Request,
        deadline: Deadline,
        parse: fn(&Value) -> Result<T>,
    ) -> Result<(Vec<T>, usize)> {
        let mut results = FanOut::call(&self.instances, request, deadline);
        let mut replies = Vec::new();
        let mut failed = Vec::new();
        while let Some((index, result)) = results.next().await {
            match result {
                Ok(response) => replies.push(parse(&response.first())?),
                Err(error) => failed.push((index, error)),
            }
        }

        if replies.len() < self.majority() {
            return Err(self.quorum_error(&failed, self.majority()));
        }
        Ok((replies, failed.len()))
    }

    async fn raise_on_instances(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        let results = self.run_on_watermark(
            &scripts::RAISE_WATERMARK,
            name,
            &[value],
            deadline,
            watermark::parse,
        );
        // Waiting for the minority also keeps a late raise from undoing a removal.
        self.gather(results).await.map(drop)
    }

    /// Runs `script` on all instances. An invalid reply counts as a failure of its instance.
    fn run_on_watermark(
        &self,
        script: &'static Script,
        name: &Key,
        args: &[u64],
        deadline: Deadline,
        parse: fn(&Key, &Value) -> Result<u64>,
    ) -> FanOut<u64> {
        let request = Arc::new(watermark::request(script, &self.namespace, name, args).1);
        let deadline = deadline.restarted();
        let name = name.clone();

        FanOut::retrying(&self.instances, deadline, move |instance| {
            let request = Arc::clone(&request);
            let name = name.clone();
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
        let _ = tokio::time::timeout(limit, minority).await;
        Ok(values)
    }

    /// Returns the first `required` successful results.
    async fn require<T: Send + 'static>(
        &self,
        required: usize,
        results: &mut FanOut<T>,
    ) -> Result<Vec<T>> {
        let mut values = Vec::new();
        let mut failed = Vec::new();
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
