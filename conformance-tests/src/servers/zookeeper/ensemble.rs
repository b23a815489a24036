//! A three-member ZooKeeper ensemble.

use std::fmt::Write as _;
use std::time::Duration;

use super::client::Client;
use super::{Membership, Zookeeper, ZookeeperBuilder, four_letter};
use crate::servers::network::{Network, PeerEndpoint};
use crate::servers::parallel::{in_parallel, restart_if_exited};
use crate::servers::{
    Disconnect, Framing, Proxy, Result, ServerError, eventually, free_port, on_free_port, ports,
};

/// The smallest ensemble that tolerates one failure.
const MEMBERS: usize = 3;

const SETTLE_TIMEOUT: Duration = Duration::from_secs(40);

/// The timeout of a status request. It is short because the member may be paused.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The election port minus the quorum port.
const ELECTION_PORT_OFFSET: u16 = 10_000;

/// Configures a [`ZookeeperEnsemble`]. By default, members use the defaults of
/// [`ZookeeperBuilder`].
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct ZookeeperEnsembleBuilder {
    member: ZookeeperBuilder,
}

impl ZookeeperEnsembleBuilder {
    /// Sets the configuration of each member.
    pub fn member(mut self, member: ZookeeperBuilder) -> Self {
        self.member = member;
        self
    }

    /// Starts the ensemble and waits until all members follow one leader.
    ///
    /// # Errors
    /// If [`ZookeeperBuilder::start`] fails, or the members do not agree on a leader.
    pub fn start(&self) -> Result<ZookeeperEnsemble> {
        let ensemble = on_free_port(|first| self.start_at(first))?;
        ensemble.wait_until_settled()?;
        ensemble.members[0].add_users()?;
        Ok(ensemble)
    }

    fn start_at(&self, first: u16) -> Result<ZookeeperEnsemble> {
        let mut clients = vec![first];
        while clients.len() < MEMBERS {
            clients.push(free_port()?);
        }
        let peers = (0..MEMBERS).map(|_| free_port()).collect::<Result<Vec<_>>>()?;
        let endpoint = |port| PeerEndpoint {
            advertised: ports::loopback(port),
            address: ports::loopback(port),
        };
        let endpoints =
            peers.iter().map(|port| vec![endpoint(*port), endpoint(port + ELECTION_PORT_OFFSET)]);
        let network = Network::start(&endpoints.collect::<Vec<_>>())?;
        let uplink = |member| Proxy::start_framed(network.socks_address(member), Framing::Raw);
        let uplinks = (0..MEMBERS).map(uplink).collect::<Result<Vec<_>>>()?;
        let mut servers = String::new();
        for (id, (port, client)) in (1..).zip(peers.iter().zip(&clients)) {
            let election = port + ELECTION_PORT_OFFSET;
            let client = self.member.admin_address(*client);
            let _ = writeln!(servers, "server.{id}=127.0.0.1:{port}:{election};{client}");
        }
        let members = in_parallel(clients.into_iter().enumerate(), |(member, port)| {
            let id = member + 1;
            let socks_address = uplinks[member].address();
            self.member
                .start_at(port, Some(&Membership { id, servers: servers.clone(), socks_address }))
        })?;
        Ok(ZookeeperEnsemble { members, network, uplinks })
    }
}

/// A three-member ZooKeeper ensemble. The members are killed on drop.
#[derive(Debug)]
pub struct ZookeeperEnsemble {
    members: Vec<Zookeeper>,
    network: Network,
    /// For each member, the proxy that carries its outgoing connections into the network.
    uplinks: Vec<Proxy>,
}

/// A member's state, as reported by `srvr`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    /// Increases with each elected leader.
    epoch: u64,
    is_leader: bool,
}

impl ZookeeperEnsemble {
    /// Starts an instance with the defaults of [`builder`](Self::builder).
    ///
    /// # Errors
    /// See [`ZookeeperEnsembleBuilder::start`].
    pub fn start() -> Result<Self> {
        Self::builder().start()
    }

    /// Returns a builder for custom settings.
    pub fn builder() -> ZookeeperEnsembleBuilder {
        ZookeeperEnsembleBuilder::default()
    }

    /// All members.
    pub fn members(&self) -> &[Zookeeper] {
        &self.members
    }

    /// The addresses of the members, as a URL host list: `host:port,host:port`.
    pub fn hosts(&self) -> String {
        let hosts = self.members.iter().map(|member| member.address().to_string());
        hosts.collect::<Vec<_>>().join(",")
    }

    /// Returns the index of the leader with the highest epoch. This can be a partitioned leader
    /// that has not been replaced yet.
    ///
    /// # Errors
    /// If there is currently no leader.
    pub fn leader(&self) -> Result<usize> {
        let states = self.states();
        let leaders =
            states.iter().enumerate().filter(|(_, state)| state.is_some_and(|s| s.is_leader));
        let leader = leaders.max_by_key(|(_, state)| **state).map(|(member, _)| member);
        leader.ok_or_else(|| ServerError::new(format!("there is no leader: {states:?}")))
    }

    /// Waits for a leader other than member `old`, and returns its index.
    ///
    /// # Errors
    /// If the wait times out after 40 s.
    pub fn wait_for_other_leader(&self, old: usize) -> Result<usize> {
        eventually("another leader", SETTLE_TIMEOUT, || {
            let leader = self.leader()?;
            if leader == old {
                Err(ServerError::new("the leader has not changed"))
            } else {
                Ok(leader)
            }
        })
    }

    /// Waits until there is exactly one leader and all members have caught up with it.
    ///
    /// # Errors
    /// If the wait times out after 40 s. The error describes the unmet condition.
    pub fn wait_until_settled(&self) -> Result<()> {
        self.settles_within(SETTLE_TIMEOUT)
    }

    /// Like [`wait_until_settled`](Self::wait_until_settled), with a custom timeout.
    ///
    /// # Errors
    /// If `limit` elapses. The error describes the unmet condition.
    pub fn settles_within(&self, limit: Duration) -> Result<()> {
        eventually("ensemble convergence", limit, || {
            let states = self.states();
            let leaders = states.iter().flatten().filter(|state| state.is_leader).count();
            if leaders != 1 || states.iter().any(Option::is_none) {
                return Err(ServerError::new(format!(
                    "expected one leader and all members serving: {states:?}"
                )));
            }
            // Creating a session is a quorum write, so it shows that the member is up to date.
            self.members
                .iter()
                .try_for_each(|member| Client::connect(member.admin_address)?.close())
        })
    }

    /// Partitions `member` from its peers by silently dropping traffic in both directions. Clients
    /// can still reach all members.
    pub fn partition(&self, member: usize) {
        self.network.cut_off(member);
    }

    /// Partitions `leader` so that only its followers notice. They elect a new leader immediately,
    /// while the former leader serves its clients until `syncLimit` expires. [`heal`](Self::heal)
    /// ends the partition.
    pub fn depose(&self, leader: usize) {
        self.partition(leader);
        for (_, uplink) in self.uplinks.iter().enumerate().filter(|(member, _)| *member != leader) {
            uplink.disconnect(Disconnect::Reset);
        }
    }

    /// Ends the partition made by [`partition`](Self::partition), without waiting for the member to
    /// rejoin.
    pub fn heal(&self, member: usize) {
        self.network.heal(member);
    }

    /// Kills all members, to simulate a power failure.
    ///
    /// # Errors
    /// If a process cannot be signalled or reaped.
    pub fn kill_all(&self) -> Result<()> {
        self.members.iter().try_for_each(|member| member.process().kill().map(drop))
    }

    /// Restarts all exited members with their data, and waits until all members follow one leader.
    ///
    /// # Errors
    /// If a member fails to start, or the members do not converge within 40 s.
    pub fn start_all_again(&self) -> Result<()> {
        in_parallel(&self.members, |member| restart_if_exited(member.process()))?;
        self.wait_until_settled()
    }

    /// Returns each member's state, or `None` if the member is not serving or does not respond.
    fn states(&self) -> Vec<Option<State>> {
        let query = |member: &Zookeeper| Ok(query_state(member).ok());
        in_parallel(&self.members, query).unwrap_or_else(|_| vec![None; self.members.len()])
    }
}

fn query_state(member: &Zookeeper) -> Result<State> {
    let text = four_letter::query(member.admin_address, "srvr", STATUS_TIMEOUT)?;
    let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
    let zxid = value("Zxid: 0x").and_then(|zxid| u64::from_str_radix(zxid, 16).ok());
    let zxid =
        zxid.ok_or_else(|| ServerError::new(format!("no zxid in the `srvr` response: {text}")))?;
    // The upper 32 bits of a zxid are the epoch.
    Ok(State { epoch: zxid >> 32, is_leader: value("Mode: ") == Some("leader") })
}
