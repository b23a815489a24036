//! The administrative operations on a standalone server, Sentinel or Cluster.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use lockkit_core::support::{DataLoss, inspect_each};
use lockkit_core::{
    AdminOps, Baseline, BootInstant, Cursor, Deadline, Error, Holder, Key, Member, Page, Result,
    Server, Which,
};
use redis::Value;
use tokio::time::sleep;

use super::list::{Position, scan};
use super::scan::scan_all;
use super::servers::query_server;
use super::watermark::{self, is_job_record, read_from_several_servers, read_or_peek};
use super::{NO_EXPIRY, data_loss, deployment, no_expiry_error};
use crate::client::info;
use crate::client::node::ConnectionRole;
use crate::client::request::{Request, Response};
use crate::contender::single::SinglePrimaryBackend;
use crate::contender::single::pending_token_writes::FENCE_WRITE_DELAY;
use crate::error::BackendError;
use crate::format::keys::Keys;
use crate::format::reply;
use crate::format::scripts::{self, Script};

/// How long to wait for a new claim's fencing token to be stored. Its holder may have to open a
/// connection first.
const FENCE_WAIT: Duration = Duration::from_secs(1);

/// How many successive holders `inspect` waits for. Very short claims never store a fencing token.
const MAX_HOLDERS: usize = 8;

/// How many keys are inspected at a time. Their requests share one connection.
const CONCURRENT_INSPECTIONS: usize = 500;

/// The reply of `force_release.lua` if the holder's fencing token has not been stored yet.
const FENCE_UNKNOWN: i64 = -3;

impl AdminOps for SinglePrimaryBackend {
    async fn ping(&self, deadline: Deadline) -> Result<()> {
        let primaries = self.client.topology.primaries().await?;
        if let Some((host, finding)) = self.client.check_hosts().await {
            self.core.report(&finding.on(host))?;
        }

        let deadline = deadline.restarted();
        let fetch = |node| self.client.inspect_server(node, deadline);
        let fetch_all = || try_join_all(primaries.iter().map(fetch));
        let (mut infos, access) = tokio::join!(fetch_all(), self.check_access(deadline));
        // The reply to a command that the server lacks can break the connection that all checks share.
        if infos.as_ref().is_err_and(BackendError::is_in_doubt) && !deadline.has_passed() {
            infos = fetch_all().await;
        }

        // An unsuitable server explains why its commands fail, so its error comes first.
        for (node, info) in primaries.iter().zip(infos?) {
            info::check_supported(&node.address().to_string(), &info)?;
            for finding in deployment::check_server(&info, self.usage()) {
                self.core.report(&finding.on(node.address()))?;
            }
        }
        access
    }

    async fn inspect(&self, key: &Key, deadline: Deadline) -> Result<Option<Holder>> {
        let give_up_at = BootInstant::now() + FENCE_WAIT.min(deadline.timeout());
        let mut seen = HashSet::new();

        loop {
            let mut holder = self.read_holder(key, deadline).await?;
            if self.options.fair
                && let Some(holder) = &mut holder
            {
                holder.waiting.get_or_insert(0);
            }

            // A claim created with `SET` receives its fencing token shortly after the grant.
            let Some(Holder { fence: None, token: Some(token), held_for: Some(age), .. }) = holder
            else {
                return Ok(holder);
            };
            // The age is derived from the expiry, so it stays zero if `min_hold` exceeds the TTL.
            let age_is_unknown = !seen.insert(token) && age.is_zero();
            let fence_pending = self.options.fences && age < FENCE_WAIT && !age_is_unknown;
            if !fence_pending || seen.len() > MAX_HOLDERS || BootInstant::now() >= give_up_at {
                return Ok(holder);
            }
            sleep(FENCE_WRITE_DELAY).await;
        }
    }

    async fn holders(&self, keys: &[Key], deadline: Deadline) -> Result<Vec<Option<Holder>>> {
        inspect_each(self, keys, CONCURRENT_INSPECTIONS, deadline).await
    }

    async fn held(&self, keys: &[Key], deadline: Deadline) -> Result<Vec<bool>> {
        let reads: Vec<_> = keys.iter().map(|key| self.read_holder(key, deadline)).collect();
        Ok(try_join_all(reads).await?.iter().map(Option::is_some).collect())
    }

    async fn list(
        &self,
        name_prefix: &str,
        from: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        let position = Position::parse(from)?;
        let mut nodes = self.client.topology.primaries().await?;
        // The cursor stores an index, so the order must be the same for every page.
        nodes.sort_by_cached_key(|node| node.address().to_string());
        let Some(node) = nodes.get(position.server) else { return Ok(Page::default()) };

        let scanned =
            scan(&self.client, node, &self.namespace, name_prefix, position, deadline).await;
        let (keys, scan_cursor) =
            scanned.inspect_err(|_| self.client.topology.mark_suspect(node))?;
        let next = position.after(scan_cursor);
        Ok(Page::new(keys, (next.server < nodes.len()).then(|| next.cursor())))
    }

    async fn servers(&self, deadline: Deadline) -> Result<Vec<Server>> {
        let mut servers = Vec::new();
        let mut failed = Vec::new();
        let primaries = self.client.topology.primaries().await?;
        for node in &primaries {
            match query_server(node, self.usage(), deadline).await {
                Ok(server) => servers.push(server),
                Err(error) => failed.push((node.address(), error)),
            }
        }

        let with_clock = |server: &Server| Some((server.name.clone(), server.clock?));
        let mut clocks: Vec<_> = servers.iter().filter_map(with_clock).collect();
        let (Some(first), Some(primary)) = (servers.first_mut(), primaries.first()) else {
            return failed.pop().map_or(Ok(Vec::new()), |(_, error)| Err(error.into()));
        };
        failed.iter().for_each(|(host, _)| first.add_unchecked_host(host));
        clocks.extend(self.replica_clocks(primary, deadline).await);
        if let Some(finding) = self.core.compare_clocks(&clocks) {
            first.findings.push(finding);
        }

        if let Some((host, finding)) = self.client.check_hosts().await {
            let name = host.to_string();
            if !servers.iter().any(|server| server.name == name) {
                servers.push(Server::new(&name));
            }
            if let Some(server) = servers.iter_mut().find(|server| server.name == name) {
                server.add(finding);
            }
        }
        Ok(servers)
    }

    async fn members(&self, _: Deadline) -> Result<Vec<Member>> {
        Ok(self.client.topology.members().await?)
    }

    async fn force_release(&self, key: &Key, which: Which, deadline: Deadline) -> Result<bool> {
        let keys = self.keys(key);
        let args =
            scripts::force_release_args(&keys, which, self.redisson, self.namespace.is_raw());
        let request = Request::script(&scripts::FORCE_RELEASE, &keys, args);
        let give_up_at = BootInstant::now() + FENCE_WAIT.min(deadline.timeout());

        loop {
            let response = self.send(keys.slot(), &request, deadline).await?;
            let sent_twice = response.sent_twice;
            match reply::number(Some(&response.first()))? {
                FENCE_UNKNOWN if BootInstant::now() >= give_up_at => break,
                FENCE_UNKNOWN => sleep(FENCE_WRITE_DELAY).await,
                NO_EXPIRY => return Err(no_expiry_error(key)),
                ..=0 if sent_twice => {
                    return Err(Error::unavailable(format!(
                        "the connection failed during the forced release of `{}`: no matching \
                         claim exists now, but it is unknown whether one was removed",
                        key.redacted()
                    )));
                }
                removed => return Ok(removed > 0),
            }
        }

        Err(Error::unavailable(format!(
            "the fencing token of the holder of `{}` is not stored yet; inspect the key and \
             select the holder by its claim token",
            key.redacted()
        )))
    }

    async fn watermark(&self, name: &Key, deadline: Deadline) -> Result<u64> {
        let read = |script| self.run_on_watermark(script, name, &[], deadline);
        watermark::parse(name, &read_or_peek(read).await?)
    }

    async fn watermarks(&self, names: &[Key], deadline: Deadline) -> Result<Vec<u64>> {
        if self.client.topology.is_cluster() {
            return read_from_several_servers(self, names, deadline).await;
        }

        let read = |script| async move {
            let steps =
                names.iter().map(|name| watermark::request(script, &self.namespace, name, &[]).1);
            let sequence = Request::Sequence(steps.collect());
            // Only a cluster uses the slot.
            let result = self.send(0, &sequence, deadline).await;
            Ok(result.map_err(|error| error.context("watermarks".to_owned()))?.values)
        };
        let replies = read_or_peek(read).await?;
        names.iter().zip(&replies).map(|(name, reply)| watermark::parse(name, reply)).collect()
    }

    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        self.raise(name, &[value], deadline).await.map(drop)
    }

    async fn raise_watermarks(&self, raises: &[(Key, u64)], deadline: Deadline) -> Result<()> {
        if self.client.topology.is_cluster() {
            let missing = "order among the requests to several nodes";
            return Err(Error::unsupported(self.core.capabilities().name, missing));
        }

        // Only a cluster uses the slot.
        self.client.check_may_record(0, deadline).await?;
        let steps = raises.iter().map(|(name, value)| {
            watermark::request(&scripts::RAISE_WATERMARK, &self.namespace, name, &[*value]).1
        });
        let result = self.send(0, &Request::Sequence(steps.collect()), deadline).await;
        let replies = result.map_err(|error| error.context("watermarks".to_owned()))?.values;
        for ((name, _), reply) in raises.iter().zip(&replies) {
            watermark::parse(name, reply)?;
        }
        if raises.iter().any(|(name, _)| is_job_record(name)) {
            self.warn_about_job_records(0, deadline).await;
        }
        Ok(())
    }

    async fn raise_watermark_from(
        &self,
        name: &Key,
        expected: u64,
        value: u64,
        deadline: Deadline,
    ) -> Result<bool> {
        Ok(self.raise(name, &[value, expected], deadline).await? == value)
    }

    async fn remove_watermark(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        let reply = self.run_on_watermark(&scripts::REMOVE_WATERMARK, name, &[], deadline).await?;
        reply::applied(&reply)
    }

    async fn list_watermarks(
        &self,
        name_prefix: &str,
        _: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        self.check_is_primary(deadline).await?;
        let pattern = self.namespace.watermark_pattern(name_prefix);
        let stored = scan_all(&self.client.topology, &pattern, deadline).await?;
        Ok(watermark::page_of_names(&self.namespace, name_prefix, &stored))
    }

    async fn possible_data_loss(&self, name: &Key, deadline: Deadline) -> Result<Option<DataLoss>> {
        let slot = Keys::watermark(&self.namespace.prefix, name).slot();
        let node = self.client.topology.node(slot).await?;
        let info = info::fetch(&node, deadline.restarted()).await?;
        Ok(data_loss::latest(&node, &info))
    }

    fn baseline(self: Arc<Self>, key: &Key) -> Option<Baseline> {
        Some(self.raw_cycle(key))
    }
}

impl SinglePrimaryBackend {
    /// A replica, which may be stale, accepts other reads but rejects this one.
    pub(super) async fn check_is_primary(&self, deadline: Deadline) -> Result<()> {
        self.watermark(&Key::new("preflight")?, deadline).await.map(drop)
    }

    /// Reads the holder without waiting for its fencing token.
    async fn read_holder(&self, key: &Key, deadline: Deadline) -> Result<Option<Holder>> {
        let keys = self.keys(key);
        let request = Request::script(&scripts::INSPECT, &keys, Vec::new());
        reply::inspect(&self.send(keys.slot(), &request, deadline).await?.first())
    }

    /// Runs `raise_watermark.lua` with `args`, and returns the resulting value.
    async fn raise(&self, name: &Key, args: &[u64], deadline: Deadline) -> Result<u64> {
        let slot = Keys::watermark(&self.namespace.prefix, name).slot();
        self.client.check_may_record(slot, deadline).await?;
        let reply = self.run_on_watermark(&scripts::RAISE_WATERMARK, name, args, deadline).await?;
        let value = watermark::parse(name, &reply)?;
        if is_job_record(name) {
            self.warn_about_job_records(slot, deadline).await;
        }
        Ok(value)
    }

    async fn warn_about_job_records(&self, slot: u16, deadline: Deadline) {
        let Ok(node) = self.client.topology.node(slot).await else { return };
        // The client may have skipped the preflight check, or the primary may have changed.
        if node.latest_info.is_unknown() {
            let _ = info::fetch(&node, deadline.restarted().one_request()).await;
        }
        deployment::warn_about_job_records(&self.core, &node, self.usage());
    }

    async fn run_on_watermark(
        &self,
        script: &'static Script,
        name: &Key,
        args: &[u64],
        deadline: Deadline,
    ) -> Result<Value> {
        let (slot, request) = watermark::request(script, &self.namespace, name, args);
        let result = self.send(slot, &request, deadline).await;
        Ok(result
            .map_err(|error| error.context(format!("watermark `{}`", name.redacted())))?
            .first())
    }

    /// Sends one step of an operation, with a whole timeout of its own.
    async fn send(
        &self,
        slot: u16,
        request: &Request,
        deadline: Deadline,
    ) -> Result<Response, BackendError> {
        self.client.call(slot, ConnectionRole::Background, request, deadline.restarted()).await
    }
}
