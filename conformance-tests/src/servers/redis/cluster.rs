//! A Redis Cluster.

use std::time::Duration;

use super::{Redis, RedisBuilder, nodes};
use crate::servers::{Result, ServerError, eventually};

/// The smallest cluster that keeps a majority when one primary fails.
const PRIMARIES: usize = 3;

const SLOTS: u16 = 16_384;

const SETTLE_TIMEOUT: Duration = Duration::from_secs(40);

/// Configures a [`Cluster`]. The default is three primaries, no replicas and a node timeout of 3 s.
#[derive(Debug, Clone)]
#[must_use]
pub struct ClusterBuilder {
    server: RedisBuilder,
    replicas: bool,
    node_timeout: Duration,
}

impl ClusterBuilder {
    /// Sets the configuration of each node. Passwords are supported, but TLS is not.
    pub fn server(mut self, server: RedisBuilder) -> Self {
        self.server = server;
        self
    }

    /// Adds one replica for each primary.
    pub fn replicas(mut self) -> Self {
        self.replicas = true;
        self
    }

    /// Sets `cluster-node-timeout`, after which an unresponsive node counts as failed.
    pub fn node_timeout(mut self, time: Duration) -> Self {
        self.node_timeout = time;
        self
    }

    /// Starts the cluster and waits until all nodes report it healthy. Redis delays that for at
    /// least two seconds.
    ///
    /// # Errors
    /// If [`RedisBuilder::start`] fails, or the nodes do not converge.
    pub fn start(&self) -> Result<Cluster> {
        let node = self
            .server
            .with_replication_auth()
            .set("cluster-enabled", "yes")
            .set("cluster-config-file", "nodes.conf")
            // Disable replica migration.
            .set("cluster-migration-barrier", 100)
            .set("cluster-node-timeout", self.node_timeout.as_millis());
        let count = if self.replicas { 2 * PRIMARIES } else { PRIMARIES };
        let nodes = (0..count).map(|_| node.start_new()).collect::<Result<Vec<_>>>()?;
        let ids = nodes
            .iter()
            .map(|node| Ok(node.command(&["CLUSTER", "MYID"])?.text()))
            .collect::<Result<_>>()?;
        let cluster = Cluster { nodes, ids };
        cluster.bootstrap()?;
        cluster.wait_until_settled()?;
        cluster.nodes.iter().try_for_each(Redis::outlast_grace_period)?;
        Ok(cluster)
    }
}

/// A Redis Cluster whose primaries are initially nodes 0 to 2. If replicas are enabled, node `n +
/// 3` replicates node `n`. The nodes are killed on drop.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Redis>,
    ids: Vec<String>,
}

/// One line of `CLUSTER NODES`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct NodeInfo {
    node: usize,
    /// The node that this one replicates, or `None` for a primary.
    primary: Option<usize>,
    slots: Vec<(u16, u16)>,
}

impl Cluster {
    /// Starts three primaries without replicas.
    ///
    /// # Errors
    /// See [`ClusterBuilder::start`].
    pub fn start() -> Result<Self> {
        Self::builder().start()
    }

    /// Returns a builder for custom settings.
    pub fn builder() -> ClusterBuilder {
        let node_timeout = Duration::from_secs(3);
        ClusterBuilder { server: Redis::builder(), replicas: false, node_timeout }
    }

    /// All nodes.
    pub fn nodes(&self) -> &[Redis] {
        &self.nodes
    }

    /// The addresses of the nodes, as a URL host list: `host:port,host:port`.
    pub fn hosts(&self) -> String {
        nodes::hosts(&self.nodes)
    }

    /// The slot of `key`.
    ///
    /// # Errors
    /// If node 0 does not respond.
    pub fn slot(&self, key: &str) -> Result<u16> {
        let slot = self.nodes[0].command(&["CLUSTER", "KEYSLOT", key])?;
        let slot = slot.number().and_then(|slot| u16::try_from(slot).ok());
        slot.ok_or_else(|| ServerError::new("`CLUSTER KEYSLOT` returned an invalid slot"))
    }

    /// Returns the index of the node that owns `slot`, according to the first running node.
    ///
    /// # Errors
    /// If no node is running, or the slot has no owner.
    pub fn owner(&self, slot: u16) -> Result<usize> {
        let view = self.view_of(self.first_running()?)?;
        let owns_slot = |info: &&NodeInfo| info.slots.iter().any(|&(a, b)| (a..=b).contains(&slot));
        let owner = view.iter().find(owns_slot).map(|info| info.node);
        owner.ok_or_else(|| ServerError::new(format!("slot {slot} has no owner")))
    }

    /// Starts migrating `slot` to node `to`, without moving any keys. The owner now sends `ASK`
    /// redirects for keys that it does not have.
    ///
    /// # Errors
    /// If `to` already owns the slot, or a node rejects a command.
    pub fn begin_move(&self, slot: u16, to: usize) -> Result<SlotMove<'_>> {
        let from = self.owner(slot)?;
        let migration = SlotMove { cluster: self, slot, from, to };
        migration.set(to, &["IMPORTING", &self.ids[from]])?;
        migration.set(from, &["MIGRATING", &self.ids[to]])?;
        Ok(migration)
    }

    /// Migrates `slot` and its keys to node `to`, and waits until all nodes agree.
    ///
    /// # Errors
    /// If `to` already owns the slot, or a node rejects a command.
    pub fn move_slot(&self, slot: u16, to: usize) -> Result<()> {
        let migration = self.begin_move(slot, to)?;
        migration.move_keys()?;
        migration.finish()
    }

    /// Promotes the replica of `primary` by manual failover, and waits until all nodes agree.
    /// Returns the index of the new primary.
    ///
    /// # Errors
    /// If the node has no replica, or the promotion fails.
    pub fn failover(&self, primary: usize) -> Result<usize> {
        let view = self.view_of(primary)?;
        let replica = view.iter().find(|info| info.primary == Some(primary));
        let replica = replica
            .ok_or_else(|| ServerError::new("cannot fail over: the primary has no replica"))?
            .node;
        self.nodes[replica].command(&["CLUSTER", "FAILOVER"])?;
        self.wait_for_primary(replica)?;
        self.wait_until_settled()?;
        Ok(replica)
    }

    /// Waits until all running nodes see `node` as a primary that owns slots.
    ///
    /// # Errors
    /// If the wait times out after 40 s.
    pub fn wait_for_primary(&self, node: usize) -> Result<()> {
        eventually("a new primary", SETTLE_TIMEOUT, || {
            for observer in self.running()? {
                let view = self.view_of(observer)?;
                let is_primary = |info: &NodeInfo| info.node == node && !info.slots.is_empty();
                if !view.iter().any(is_primary) {
                    return Err(ServerError::new(format!("node {observer} sees {view:?}")));
                }
            }
            Ok(())
        })
    }

    /// Waits until all nodes report a healthy cluster with the same topology, and all replicas are
    /// replicating.
    ///
    /// # Errors
    /// If the wait times out after 40 s. The error describes the unmet condition.
    pub fn wait_until_settled(&self) -> Result<()> {
        eventually("cluster convergence", SETTLE_TIMEOUT, || self.check_settled())
    }

    fn check_settled(&self) -> Result<()> {
        let first = self.view_of(0)?;
        for (i, node) in self.nodes.iter().enumerate() {
            let view = self.view_of(i)?;
            let info = node.command(&["CLUSTER", "INFO"])?.text();
            if view.len() != self.nodes.len() || view != first {
                return Err(ServerError::new(format!("node {i} sees {view:?}")));
            }
            if !info.contains("cluster_state:ok") || !info.contains("cluster_slots_ok:16384") {
                return Err(ServerError::new(format!("node {i} is not healthy: {info}")));
            }
        }
        for info in &first {
            if let Some(primary) = info.primary {
                self.nodes[info.node].check_replicates(&self.nodes[primary])?;
            }
        }
        Ok(())
    }

    /// Joins freshly started nodes into a cluster.
    fn bootstrap(&self) -> Result<()> {
        let slots_per_primary = SLOTS.div_ceil(PRIMARIES as u16);
        // Distinct epochs avoid collision resolution. A node only accepts this command before it
        // meets other nodes.
        for (i, node) in self.nodes.iter().enumerate() {
            node.command(&["CLUSTER", "SET-CONFIG-EPOCH", &(i + 1).to_string()])?;
        }
        for (i, node) in self.nodes.iter().enumerate() {
            for other in &self.nodes[i + 1..] {
                node.command(&["CLUSTER", "MEET", "127.0.0.1", &other.port().to_string()])?;
            }
        }
        for (i, node) in (0..).zip(&self.nodes[..PRIMARIES]) {
            let slots = i * slots_per_primary..((i + 1) * slots_per_primary).min(SLOTS);
            let slots: Vec<_> = slots.map(|slot| slot.to_string()).collect();
            let slots = slots.iter().map(String::as_str);
            let command: Vec<_> = ["CLUSTER", "ADDSLOTS"].into_iter().chain(slots).collect();
            node.command(&command).map_err(|_| ServerError::new("failed to assign slots"))?;
        }
        for (i, replica) in self.nodes[PRIMARIES..].iter().enumerate() {
            // This fails until the replica has discovered its primary.
            eventually("a replica", SETTLE_TIMEOUT, || {
                replica.command(&["CLUSTER", "REPLICATE", &self.ids[i]])
            })?;
        }
        Ok(())
    }

    /// Returns the nodes that `observer` does not consider failed, sorted by index.
    fn view_of(&self, observer: usize) -> Result<Vec<NodeInfo>> {
        let text = self.nodes[observer].command(&["CLUSTER", "NODES"])?.text();
        let index = |id: &str| self.ids.iter().position(|known| known == id);
        let mut all = Vec::new();
        for line in text.lines() {
            // id address flags primary ping pong epoch link slots...
            let fields: Vec<_> = line.split(' ').collect();
            let [id, _, flags, primary, _, _, _, _, slots @ ..] = &fields[..] else { continue };
            let (Some(node), false) = (index(id), flags.contains("fail")) else { continue };
            let slots = slots.iter().filter_map(|range| {
                let (from, to) = range.split_once('-').unwrap_or((range, range));
                // Skip the extra entries for migrating slots, which are in brackets.
                Some((from.parse().ok()?, to.parse().ok()?))
            });
            all.push(NodeInfo { node, primary: index(primary), slots: slots.collect() });
        }
        all.sort_unstable();
        Ok(all)
    }

    fn running(&self) -> Result<Vec<usize>> {
        let mut running = Vec::new();
        for (i, node) in self.nodes.iter().enumerate() {
            if node.process().is_running()? {
                running.push(i);
            }
        }
        Ok(running)
    }

    fn first_running(&self) -> Result<usize> {
        self.running()?
            .first()
            .copied()
            .ok_or_else(|| ServerError::new("no cluster node is running"))
    }
}

/// A slot migration in progress. Dropping it leaves the migration unfinished.
#[derive(Debug)]
pub struct SlotMove<'a> {
    cluster: &'a Cluster,
    slot: u16,
    from: usize,
    to: usize,
}

impl SlotMove<'_> {
    /// The index of the source node.
    pub fn from(&self) -> usize {
        self.from
    }

    /// The index of the destination node.
    pub fn to(&self) -> usize {
        self.to
    }

    /// Migrates one key, if it exists.
    ///
    /// # Errors
    /// If `MIGRATE` fails.
    pub fn move_key(&self, key: impl AsRef<[u8]>) -> Result<()> {
        let source = &self.cluster.nodes[self.from];
        let to = self.cluster.nodes[self.to].port().to_string();
        let mut command = vec!["MIGRATE", "127.0.0.1", &to, "", "0", "10000"];
        if let Some((user, password)) = source.peer_credentials() {
            command.extend(["AUTH2", user, password]);
        }
        command.push("KEYS");
        let mut command: Vec<&[u8]> = command.into_iter().map(str::as_bytes).collect();
        command.push(key.as_ref());
        source.command(&command).map(drop)
    }

    /// Migrates the slot's remaining keys and returns their number.
    ///
    /// # Errors
    /// If listing or migrating the keys fails.
    pub fn move_keys(&self) -> Result<usize> {
        let source = &self.cluster.nodes[self.from];
        let slot = self.slot.to_string();
        let keys = source.command(&["CLUSTER", "GETKEYSINSLOT", &slot, "1000000"])?;
        for key in keys.members() {
            self.move_key(key.bytes())?;
        }
        Ok(keys.members().len())
    }

    /// Assigns the slot to the destination, and waits until all nodes agree.
    ///
    /// # Errors
    /// If the source still has keys in the slot, or a node rejects a command.
    pub fn finish(self) -> Result<()> {
        let new = &self.cluster.ids[self.to];
        let view = self.cluster.view_of(self.to)?;
        let primaries = view.iter().filter(|info| info.primary.is_none()).map(|info| info.node);
        let others = primaries.filter(|node| ![self.to, self.from].contains(node));
        for node in [self.to, self.from].into_iter().chain(others) {
            self.set(node, &["NODE", new])?;
        }
        self.cluster.wait_until_settled()
    }

    fn set(&self, node: usize, state: &[&str]) -> Result<()> {
        let slot = self.slot.to_string();
        let prefix = ["CLUSTER", "SETSLOT", &slot];
        self.cluster.nodes[node].command(&[&prefix, state].concat()).map(drop)
    }
}
