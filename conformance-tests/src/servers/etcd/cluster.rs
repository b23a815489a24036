//! A three-member etcd cluster.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Etcd, EtcdBuilder, Membership, PEER_PORT_OFFSET};
use crate::servers::network::{Network, PeerEndpoint};
use crate::servers::parallel::{in_parallel, restart_if_exited};
use crate::servers::{Result, ServerError, eventually, free_port, on_free_port, ports};

/// The smallest cluster that tolerates one failure.
const MEMBERS: usize = 3;

/// The subnet of the advertised peer addresses. It is reserved for documentation, so only the SOCKS
/// proxies can route it. etcd would bypass its proxy for loopback addresses.
const PEER_SUBNET: [u8; 3] = [192, 0, 2];

const SETTLE_TIMEOUT: Duration = Duration::from_secs(40);

/// The timeout of a status request. It is short because the member may be paused.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Configures an [`EtcdCluster`]. By default, members use the defaults of [`EtcdBuilder`].
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct EtcdClusterBuilder {
    member: EtcdBuilder,
    /// The arguments of single members, by index.
    member_args: Vec<(usize, String)>,
}

impl EtcdClusterBuilder {
    /// Sets the configuration of each member. Users are supported, but TLS is not.
    pub fn member(mut self, member: EtcdBuilder) -> Self {
        self.member = member;
        self
    }

    /// Adds a command-line argument for only the member with this `index`.
    pub fn member_arg(mut self, index: usize, arg: impl Into<String>) -> Self {
        self.member_args.push((index, arg.into()));
        self
    }

    /// Starts the cluster and waits until all members follow one leader.
    ///
    /// # Errors
    /// If [`EtcdBuilder::start`] fails, or the members do not agree on a leader.
    pub fn start(&self) -> Result<EtcdCluster> {
        let cluster = on_free_port(|first| self.start_at(first))?;
        cluster.wait_until_settled()?;
        self.member.add_users(&cluster.members[0])?;
        for member in &cluster.members {
            if !self.member.users.is_empty() {
                member.gateway.enable_auth();
            }
        }
        Ok(cluster)
    }

    fn start_at(&self, first: u16) -> Result<EtcdCluster> {
        let mut all = vec![first];
        while all.len() < MEMBERS {
            all.push(free_port()?);
        }
        let endpoints = all.iter().enumerate().map(|(member, port)| {
            vec![PeerEndpoint {
                advertised: advertised(member),
                address: ports::loopback(port + PEER_PORT_OFFSET),
            }]
        });
        let network = Network::start(&endpoints.collect::<Vec<_>>())?;
        let name = |member: usize| format!("member{member}");
        let url = |member: usize| format!("http://{}", advertised(member));
        let urls = (0..MEMBERS).map(|member| format!("{}={}", name(member), url(member)));
        let cluster = urls.collect::<Vec<_>>().join(",");
        let memberships = (0..MEMBERS).map(|member| Membership {
            name: name(member),
            peer_url: url(member),
            cluster: cluster.clone(),
            variables: variables(network.socks_address(member)),
        });
        let members = all.into_iter().zip(memberships).enumerate();
        let members = in_parallel(members, |(index, (port, membership))| {
            let mut builder = self.member.clone();
            for (member, arg) in &self.member_args {
                if *member == index {
                    builder = builder.arg(arg);
                }
            }
            // No member becomes ready until a majority is running.
            builder.start_at(port, membership)
        })?;
        Ok(EtcdCluster { members, network })
    }
}

/// Returns the advertised peer address of `member`.
fn advertised(member: usize) -> SocketAddr {
    let [a, b, c] = PEER_SUBNET;
    ([a, b, c, u8::try_from(member + 1).unwrap_or(u8::MAX)], 2380).into()
}

/// Returns the environment that routes a member's peer connections through a SOCKS proxy.
fn variables(socks_address: SocketAddr) -> Vec<(&'static str, String)> {
    let socks_address = format!("socks5://{socks_address}");
    let mut variables = vec![("HTTP_PROXY", socks_address.clone()), ("http_proxy", socks_address)];
    variables.extend(["NO_PROXY", "no_proxy"].map(|name| (name, String::new())));
    variables
}

/// A three-member etcd cluster. The members are killed on drop.
#[derive(Debug)]
pub struct EtcdCluster {
    members: Vec<Etcd>,
    network: Network,
}

/// The leader according to one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LeaderView {
    term: u64,
    leader: usize,
}

/// A member's status, with etcd member IDs instead of indices.
#[derive(Debug, Clone, Copy)]
struct Status {
    id: u64,
    /// Zero if the member has no leader.
    leader: u64,
    term: u64,
}

impl EtcdCluster {
    /// Starts an instance with the defaults of [`builder`](Self::builder).
    ///
    /// # Errors
    /// See [`EtcdClusterBuilder::start`].
    pub fn start() -> Result<Self> {
        Self::builder().start()
    }

    /// Returns a builder for custom settings.
    pub fn builder() -> EtcdClusterBuilder {
        EtcdClusterBuilder::default()
    }

    /// All members.
    pub fn members(&self) -> &[Etcd] {
        &self.members
    }

    /// The addresses of the members, as a URL host list: `host:port,host:port`.
    pub fn hosts(&self) -> String {
        let hosts = self.members.iter().map(|member| member.address().to_string());
        hosts.collect::<Vec<_>>().join(",")
    }

    /// Returns the index of the leader that a majority follows. A partitioned member may still
    /// consider itself the leader.
    ///
    /// # Errors
    /// If there is currently no leader.
    pub fn leader(&self) -> Result<usize> {
        let views = self.views();
        let known_views: Vec<_> = views.iter().flatten().copied().collect();
        let followers =
            |view: &LeaderView| known_views.iter().filter(|other| *other == view).count();
        let majority = known_views.iter().find(|view| 2 * followers(view) > self.members.len());
        // The elected member must also report itself as the leader.
        let leader = majority.filter(|view| views[view.leader].as_ref() == Some(view));
        let leader = leader.map(|view| view.leader);
        leader.ok_or_else(|| ServerError::new(format!("there is no leader: {views:?}")))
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

    /// Waits until all members follow one leader and serve linearizable reads.
    ///
    /// # Errors
    /// If the wait times out after 40 s. The error describes the unmet condition.
    pub fn wait_until_settled(&self) -> Result<()> {
        eventually("cluster convergence", SETTLE_TIMEOUT, || {
            let views = self.views();
            if views[0].is_none() || views.iter().any(|view| *view != views[0]) {
                return Err(ServerError::new(format!(
                    "the members disagree on the leader: {views:?}"
                )));
            }
            self.members.iter().try_for_each(|member| member.gateway.get("/health").map(drop))
        })
    }

    /// Transfers leadership to member `to`, and waits until all members follow it.
    ///
    /// # Errors
    /// If the leader rejects the transfer, or it takes more than 40 s.
    pub fn move_leader(&self, to: usize) -> Result<()> {
        let leader = self.leader()?;
        if leader != to {
            let target = self.status(to)?.id.to_string();
            let request = json!({ "targetID": target });
            self.members[leader].gateway.call("maintenance/transfer-leadership", &request)?;
        }
        eventually("the new leader", SETTLE_TIMEOUT, || {
            let all = |view: &Option<LeaderView>| view.is_some_and(|view| view.leader == to);
            let views = self.views();
            let settled = views.iter().all(all);
            if settled {
                Ok(())
            } else {
                Err(ServerError::new(format!("the transfer is incomplete: {views:?}")))
            }
        })
    }

    /// Partitions `member` from its peers by silently dropping traffic in both directions. Clients
    /// can still reach all members.
    pub fn partition(&self, member: usize) {
        self.network.cut_off(member);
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

    /// Returns each member's view, or `None` if the member has no leader or does not respond.
    fn views(&self) -> Vec<Option<LeaderView>> {
        let all = 0..self.members.len();
        let statuses: Vec<_> = all.map(|member| self.status(member).ok()).collect();
        let index = |id: u64| {
            statuses.iter().position(|status| status.is_some_and(|status| status.id == id))
        };
        let to_view = |status: &Option<Status>| {
            let Status { leader, term, .. } = (*status)?;
            Some(LeaderView { term, leader: index(leader)? })
        };
        statuses.iter().map(to_view).collect()
    }

    fn status(&self, member: usize) -> Result<Status> {
        let gateway = &self.members[member].gateway;
        let status = gateway.call_within("maintenance/status", &json!({}), STATUS_TIMEOUT)?;
        let number = |text: &Value| text.as_str().and_then(|text| text.parse().ok()).unwrap_or(0);
        let id = number(&status["header"]["member_id"]);
        Ok(Status { id, leader: number(&status["leader"]), term: number(&status["raftTerm"]) })
    }
}
