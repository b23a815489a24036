//! The preflight check that `ping` runs.
//!
//! It warns about unsafe server settings and runs the lock operations on temporary keys. A missing
//! ACL permission then fails at connect, instead of at the first renewal or release. The checks are
//! sent together, because a short-lived client waits for every round trip.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{Core, Deadline, Mode, Prefix, Result, Token};

use crate::client::Client;
use crate::client::info::Info;
use crate::client::node::ConnectionRole;
use crate::client::request::Request;
use crate::client::task::join_few;
use crate::config::options::{Layout, RedisOptions};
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
    pub(super) async fn check_access(&self, deadline: Deadline) -> Result<()> {
        if self.core.is_read_only() {
            return self.check_is_primary(deadline).await;
        }
        let RedisOptions { fair, layout, .. } = self.options;
        let features = Features { fair, layout, redisson: self.redisson, owners: true };
        let scripts = check_scripts(&self.client, &self.namespace.prefix, features, deadline);
        let (plain, scripts) = tokio::join!(self.check_plain_claim(deadline), scripts);
        Ok(tolerate_full_server(&self.core, combine([plain, scripts]))?)
    }

    async fn check_plain_claim(&self, deadline: Deadline) -> Result<(), BackendError> {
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
        self.client.check(keys.slot(), &set, deadline.restarted()).await?;
        let release = Request::Script {
            script: &scripts::RELEASE_PLAIN,
            keys: vec![keys.base().to_vec()],
            args: vec![token.to_string().into(), keys.channel()],
        };
        self.client.check(keys.slot(), &release, deadline.restarted()).await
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

/// Checks that a Redlock instance is a distinct server that grants the required permissions.
pub(super) async fn check_instance(
    instance: Arc<Instance>,
    prefix: Prefix,
    deadline: Deadline,
) -> Result<Arc<Info>, BackendError> {
    let core = &instance.client.core;
    let info = instance.verify(deadline).await?;
    if !core.is_read_only() {
        tolerate_full_server(core, check_instance_permissions(&instance, &prefix, deadline).await)?;
    }
    Ok(info)
}

async fn check_instance_permissions(
    instance: &Instance,
    prefix: &Prefix,
    deadline: Deadline,
) -> Result<(), BackendError> {
    let token = Token::new();
    let keys = Keys::probe(prefix, token);
    let base = Arc::clone(keys.base());
    let channel = keys.channel();
    let release = Request::ReleasePlain { base, value: token.digits().to_vec(), channel };
    instance.call(ConnectionRole::Background, &release, deadline.restarted()).await?;
    let features =
        Features { fair: false, layout: Layout::String, redisson: Redisson::Off, owners: false };
    let checked = check_scripts(&instance.client, prefix, features, deadline).await;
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
    deadline: Deadline,
) -> Result<(), BackendError> {
    let mut kinds = vec![(Mode::Exclusive, ""), (Mode::Shared, "")];
    if features.owners {
        kinds.push((Mode::Exclusive, "preflight"));
    }
    let mut checks = Vec::new();
    for (mode, owner) in kinds {
        let keys = Keys::probe(prefix, Token::new());
        checks.push(run_steps(client, life_cycle(&keys, features, mode, owner), keys, deadline));
    }
    // Do not cancel the other checks when one fails, because each must delete its keys.
    combine(join_few(checks).await)
}

async fn run_steps(
    client: &Client,
    steps: Vec<Request>,
    keys: Keys,
    deadline: Deadline,
) -> Result<(), BackendError> {
    let checked = client.check(keys.slot(), &Request::Sequence(steps), deadline.restarted()).await;
    if checked.is_err() {
        // Redis does not roll back a failed script, so it may have left keys without an expiry.
        let delete = Request::Delete { keys: keys.all().into() };
        let deadline = deadline.restarted();
        let _ = client.call(keys.slot(), ConnectionRole::Background, &delete, deadline).await;
    }
    checked
}

fn life_cycle(keys: &Keys, features: Features, mode: Mode, owner: &str) -> Vec<Request> {
    let Features { fair, layout, redisson, .. } = features;
    let holder = Token::new();
    let waiter = Token::new();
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
