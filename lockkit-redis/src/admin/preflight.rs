//! The preflight check that `ping` runs.
//!
//! It warns about unsafe server settings and runs the lock operations on temporary keys. A missing
//! ACL permission then fails at connect, instead of at the first renewal or release. The checks are
//! sent together, because a short-lived client waits for every round trip.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use lockkit_core::{Core, Mode, Prefix, Result, Token};

use super::deployment::{self, Usage};
use crate::client::node::ConnectionRole;
use crate::client::request::Request;
use crate::client::{Client, info};
use crate::config::options::{Layout, RedisOptions};
use crate::contender::redlock::RedlockBackend;
use crate::contender::redlock::fan_out::FanOut;
use crate::contender::redlock::instance::Instance;
use crate::contender::single::SinglePrimaryBackend;
use crate::error::{BackendError, BackendErrorExt, Code, most_actionable};
use crate::format::keys::Keys;
use crate::format::redisson::Redisson;
use crate::format::scripts::{self, AcquireArgs};
use crate::format::value::millis;

/// The TTL of the temporary keys, in case the check is interrupted.
const PROBE_TTL: Duration = Duration::from_secs(1);

impl SinglePrimaryBackend {
    pub(crate) async fn ping(&self, timeout: Duration) -> Result<()> {
        let primaries = self.client.topology.primaries().await?;
        if let Some((host, finding)) = self.check_hosts().await {
            self.core.report(&finding.on(host))?;
        }
        let deadline = self.client.deadline(timeout);
        let fetch_all = |limit| try_join_all(primaries.iter().map(move |n| info::fetch(n, limit)));
        let (mut infos, access) = tokio::join!(fetch_all(timeout), self.check_access(timeout));
        // The reply to a command that the server lacks can break the connection that all checks share.
        if infos.as_ref().is_err_and(BackendError::is_in_doubt) && !deadline.has_passed() {
            infos = fetch_all(deadline.remaining()).await;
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

    async fn check_access(&self, timeout: Duration) -> Result<()> {
        if self.core.is_read_only() {
            return self.check_is_primary().await;
        }
        let RedisOptions { fair, layout, .. } = self.options;
        let features = Features { fair, layout, redisson: self.redisson, owners: true };
        let scripts = check_scripts(&self.client, &self.namespace.prefix, features, timeout);
        let (plain, scripts) = tokio::join!(self.check_plain_claim(timeout), scripts);
        Ok(tolerate_full_server(&self.core, combine([plain, scripts]))?)
    }

    async fn check_plain_claim(&self, timeout: Duration) -> Result<(), BackendError> {
        let token = Token::new();
        let keys = Keys::probe(&self.namespace.prefix, token);
        let set = Request::Set {
            base: Arc::clone(keys.base()),
            // This value differs from the value passed to the release script, so that the script
            // also runs `PUBLISH`.
            value: format!("{token}:").into(),
            ttl: PROBE_TTL,
            read_time: true,
            read_holder: true,
        };
        self.client.check(keys.slot(), &set, timeout).await?;
        let release = Request::Script {
            script: &scripts::RELEASE_PLAIN,
            keys: vec![keys.base().to_vec()],
            args: vec![token.to_string().into(), keys.channel()],
        };
        self.client.check(keys.slot(), &release, timeout).await
    }
}

impl RedlockBackend {
    /// Checks every instance. A majority must be reachable, and each reachable instance must be a
    /// distinct server that grants the required permissions.
    pub(crate) async fn ping(&self, timeout: Duration) -> Result<()> {
        let mut results = FanOut::new(&self.instances, |_, instance| {
            let (core, prefix) = (self.core.clone(), self.namespace.prefix.clone());
            async move {
                let info = instance.verify(timeout).await?;
                if !core.is_read_only() {
                    let checked = check_instance_permissions(&instance, &prefix, timeout).await;
                    tolerate_full_server(&core, checked)?;
                }
                Ok(info)
            }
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
}

/// One check can break the connection of the others, so this prefers an error that names its cause.
fn combine(checks: impl IntoIterator<Item = Result<(), BackendError>>) -> Result<(), BackendError> {
    let errors = checks.into_iter().filter_map(Result::err);
    most_actionable(errors.collect()).map_or(Ok(()), Err)
}

/// A full server rejects the temporary keys, but an operator must be able to connect to it, to
/// inspect and release its locks.
fn tolerate_full_server(
    core: &Core,
    checked: Result<(), BackendError>,
) -> Result<(), BackendError> {
    match checked {
        Err(error) if error.code == Some(Code::OutOfMemory) => {
            core.warn(format!("{}; free memory or raise `maxmemory`", error.message()));
            Ok(())
        }
        checked => checked,
    }
}

async fn check_instance_permissions(
    instance: &Instance,
    prefix: &Prefix,
    timeout: Duration,
) -> Result<(), BackendError> {
    let token = Token::new();
    let keys = Keys::probe(prefix, token);
    let (base, channel) = (Arc::clone(keys.base()), keys.channel());
    let release = Request::ReleasePlain { base, value: token.digits().to_vec(), channel };
    instance.call(ConnectionRole::Background, &release, instance.client.deadline(timeout)).await?;
    let features =
        Features { fair: false, layout: Layout::String, redisson: Redisson::Off, owners: false };
    let checked = check_scripts(&instance.client, prefix, features, timeout).await;
    checked.map_err(|error| error.with_address(instance.address()))
}

/// The client's features that determine which commands the scripts run.
#[derive(Debug, Clone, Copy)]
struct Features {
    fair: bool,
    layout: Layout,
    redisson: Redisson,
    /// Whether the server tracks re-entrant owners.
    owners: bool,
}

/// Runs the life cycle of each kind of claim, concurrently and on separate keys.
async fn check_scripts(
    client: &Client,
    prefix: &Prefix,
    features: Features,
    timeout: Duration,
) -> Result<(), BackendError> {
    let mut kinds = vec![(Mode::Exclusive, ""), (Mode::Shared, "")];
    if features.owners {
        kinds.push((Mode::Exclusive, "preflight"));
    }
    let mut checks = Vec::new();
    for (mode, owner) in kinds {
        let keys = Keys::probe(prefix, Token::new());
        checks.push(run_steps(client, life_cycle(&keys, features, mode, owner), keys, timeout));
    }
    // Do not cancel the other checks when one fails, because each must delete its keys.
    combine(join_all(checks).await)
}

async fn run_steps(
    client: &Client,
    steps: Vec<Request>,
    keys: Keys,
    timeout: Duration,
) -> Result<(), BackendError> {
    let checked = client.check(keys.slot(), &Request::Sequence(steps), timeout).await;
    if checked.is_err() {
        // Redis does not roll back a failed script, so it may have left keys without an expiry.
        let delete = Request::Delete { keys: keys.all().into() };
        let deadline = client.deadline(timeout);
        let _ = client.call(keys.slot(), ConnectionRole::Background, &delete, deadline).await;
    }
    checked
}

fn life_cycle(keys: &Keys, features: Features, mode: Mode, owner: &str) -> Vec<Request> {
    let Features { fair, layout, redisson, .. } = features;
    let (holder, waiter) = (Token::new(), Token::new());
    let acquire = |token, mode, waits| {
        let args =
            AcquireArgs { token, mode, ttl: PROBE_TTL, waits, fair, layout, owner, label: "" };
        Request::script(&scripts::ACQUIRE, keys, args.encode(keys))
    };
    let release = |token| {
        Request::script(
            &scripts::RELEASE,
            keys,
            scripts::release_args(keys, token, mode, fair, redisson),
        )
    };
    let renew_args =
        vec![holder.to_string().into(), millis(PROBE_TTL).to_string().into(), Vec::new()];
    vec![
        acquire(holder, mode, false),
        // This claim registers as a waiter or, with an owner, re-enters the lock.
        acquire(waiter, Mode::Exclusive, true),
        Request::script(&scripts::INSPECT, keys, Vec::new()),
        Request::script(&scripts::RENEW, keys, renew_args),
        release(waiter),
        release(holder),
    ]
}
