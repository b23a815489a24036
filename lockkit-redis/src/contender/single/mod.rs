//! Locks whose claims are stored on a single primary: standalone, Sentinel and Cluster.
//!
//! A plain claim is acquired with `SET NX PX` and `TIME` in one round trip, because a script costs
//! the server much more. With `fences=false`, `TIME` is omitted. On a server that evicts keys, it
//! needs the script too, for its [record](crate::format::records).
//!
//! The fencing token is the server's time in microseconds. A counter would go back after a lost
//! write, and would leave a key behind for every name.

mod batch;
mod chain;
mod clock;
pub(crate) mod contender;
pub(crate) mod pending_token_writes;
mod renewal;

use std::sync::Arc;

use lockkit_core::support::{RenewalBatcher, rounded};
use lockkit_core::{BootInstant, Claim, Core, Key, Mode};

use self::batch::Batchers;
use self::clock::ServerClock;
use self::pending_token_writes::DeferredFenceWrites;
use self::renewal::BatchRenewer;
use crate::client::Client;
use crate::client::connector::Connector;
use crate::client::replica_wait::Wait;
use crate::client::topology::Topology;
use crate::config::options::{Layout, RedisOptions};
use crate::format::keys::Keys;
use crate::format::namespace::Namespace;
use crate::format::redisson::Redisson;
use crate::notify::shards::ShardNotifiers;
use crate::notify::source::Source;
use crate::notify::{Notifier, Subscription};

/// The state that all claims of one client share.
pub(crate) struct SinglePrimaryBackend {
    pub(crate) core: Core,
    pub(crate) client: Arc<Client>,
    pub(crate) namespace: Namespace,
    pub(crate) options: RedisOptions,
    pub(crate) redisson: Redisson,
    notifier: Notifier,
    shard_notifiers: ShardNotifiers,
    clock: ServerClock,
    /// For plain claims, if they are also [renewed in batches](Self::renews_in_batches).
    batchers: Option<Batchers>,
    renewals: RenewalBatcher<BatchRenewer>,
    pending_token_writes: Arc<DeferredFenceWrites>,
}

impl SinglePrimaryBackend {
    pub(crate) fn new(
        core: Core,
        topology: Topology,
        connector: Arc<Connector>,
        namespace: Namespace,
        options: RedisOptions,
    ) -> Self {
        let redisson = match options.layout {
            Layout::String => Redisson::Off,
            Layout::Hash if topology.is_cluster() => Redisson::Sharded,
            Layout::Hash => Redisson::Classic,
        };
        let wait = Wait { replicas: options.wait_replicas, timeout: options.wait_timeout };
        let wait = (wait.replicas > 0).then_some(wait);
        let prefix = namespace.prefix.clone();
        let client =
            Client::new(core.clone(), topology, prefix, wait, namespace.suggests_sharing());
        let source = Source::new(&client, connector);
        let notifier = Notifier::new(core.clone(), vec![Arc::clone(&source)], 1);
        let shard_notifiers = ShardNotifiers::new(core.clone(), source);
        let pending_token_writes = DeferredFenceWrites::new(Arc::clone(&client));
        let forms_batches = core.capabilities().forms_batches;
        Self {
            batchers: forms_batches.then(|| Batchers::new(Arc::clone(&client), options.fences)),
            renewals: core.renewal_batcher(BatchRenewer(Arc::clone(&client))),
            core,
            client,
            namespace,
            options,
            redisson,
            notifier,
            shard_notifiers,
            clock: ServerClock::default(),
            pending_token_writes,
        }
    }

    pub(crate) fn keys(&self, key: &Key) -> Keys {
        self.namespace.keys(key)
    }

    /// Adds Redisson's channels to a waiter's `subscription`. Repeat the call after each attempt, so
    /// that sharded channels follow their slot to another node.
    fn listen_to_redisson(&self, subscription: &mut Subscription, keys: &Keys) {
        let Some(channels) = self.redisson.channels(keys) else { return };
        self.notifier.extend(subscription, &channels);
        if let Topology::Cluster(cluster) = &self.client.topology
            && let Some(node) = cluster.cached(keys.slot())
        {
            self.shard_notifiers.extend(subscription, &node, &channels);
        }
    }

    /// Whether `claim` is stored as a single string key.
    fn is_string(&self, claim: &Claim) -> bool {
        claim.mode == Mode::Exclusive
            && claim.owner.is_none()
            && self.options.layout == Layout::String
    }

    /// Whether `claim` is *plain*: a string that `SET NX` can create without a script.
    fn is_plain(&self, claim: &Claim) -> bool {
        self.is_string(claim) && !self.options.fair
    }

    /// A script in a cluster is limited to one slot. With `wait_replicas`, a failed batch would hide
    /// that one of its claims is gone.
    fn renews_in_batches(&self, claim: &Claim) -> bool {
        self.is_string(claim)
            && !self.client.topology.is_cluster()
            && self.options.wait_replicas == 0
    }

    /// Emits a warning if the server's clock has stepped since the previous grant.
    fn check_clock(&self, micros: u64, sent: BootInstant, received: BootInstant) {
        if !self.client.topology.is_standalone() {
            // The two grants may come from different servers with different clocks.
            return;
        }
        if let Some((step, back)) = self.clock.observe(micros, sent, received) {
            let direction = if back { "back" } else { "ahead" };
            self.core.warn(format!(
                "the clock of the Redis server has stepped {direction} by {step:?}: claims may \
                 have expired early or late, and fencing tokens shifted by the same amount; \
                 configure time synchronization to slew the clock",
                step = rounded(step)
            ));
        }
    }
}
