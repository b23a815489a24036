//! ZooKeeper configurations: a single server, a server with authentication, and a three-member
//! ensemble. Each case has its own path.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use conformance_tests::histories::Fault;
use conformance_tests::servers::{
    self, Data, Result, Started, Zookeeper, ZookeeperBuilder, ZookeeperEnsemble, ephemerals,
};
use conformance_tests::{MidRunFault, Subject, async_trait};
use lockkit_core::DistributedLock;
use lockkit_core::url::ConnectUrl;
use lockkit_zk::ZkLock;

use crate::faults::{Faults, zookeeper as faults};
use crate::leftovers::poll_leftovers;

/// How long a dead holder's claim may outlive its TTL. Sessions expire on 500 ms ticks, and
/// followers report session activity to the leader twice per tick.
const GRANULARITY: Duration = Duration::from_millis(1000);

/// A renewal has only a third of the session timeout to succeed, half as much as on other stores.
const SHORT_TTL: Duration = Duration::from_millis(1500);

pub(crate) struct ZookeeperBackend {
    name: &'static str,
    start: fn() -> Result<Started>,
    midway: Option<MidRunFault>,
    faults: Option<Faults>,
}

pub(crate) static ALL: [ZookeeperBackend; 3] = [
    ZookeeperBackend {
        name: "zookeeper-ensemble",
        start: start_ensemble,
        midway: Some(MidRunFault { name: "leader_killed", act: leader_killed }),
        faults: Some(faults::ensemble),
    },
    ZookeeperBackend { name: "zookeeper-auth", start: start_with_user, midway: None, faults: None },
    ZookeeperBackend { name: "zookeeper", start, midway: None, faults: None },
];

/// Raises the maximum session timeout to allow the default TTL. With its short tick, the server
/// would otherwise cap sessions at 10 s.
fn builder() -> ZookeeperBuilder {
    Zookeeper::builder().set("maxSessionTimeout", 120_000)
}

fn start() -> Result<Started> {
    let server = builder().start()?;
    let url = format!("zk://{}/{{space}}", server.address());
    Ok(Started::new(url, server))
}

/// Uses a user who is restricted to one subtree, with ACLs that protect its claims from other
/// users.
fn start_with_user() -> Result<Started> {
    let server = builder().user("app", "secret", "/app").start()?;
    let url = format!("zk://app:secret@{}/app/{{space}}?acl=creator", server.address());
    Ok(Started::new(url, server))
}

fn start_ensemble() -> Result<Started> {
    let ensemble = ZookeeperEnsemble::builder().member(builder()).start()?;
    let url = format!("zk://{}/{{space}}", ensemble.hosts());
    Ok(Started::new(url, ensemble))
}

/// Kills the leader, and restarts it as a follower of the new leader.
fn leader_killed(started: &Started) -> Result<()> {
    let ensemble = started.servers::<ZookeeperEnsemble>();
    let ensemble = ensemble
        .ok_or_else(|| servers::ServerError::new("the started servers are not an ensemble"))?;
    let leader = ensemble.leader()?;
    let process = ensemble.members()[leader].process();
    process.kill()?;
    ensemble.wait_for_other_leader(leader)?;
    process.start_again(Data::Kept)?;
    ensemble.wait_until_settled()
}

#[async_trait]
impl Subject for ZookeeperBackend {
    fn name(&self) -> &'static str {
        self.name
    }

    fn placeholder(&self) -> &'static str {
        "/{space}"
    }

    fn start(&self) -> Result<Option<Started>> {
        (self.start)().map(Some)
    }

    fn midway(&self) -> Option<MidRunFault> {
        self.midway
    }

    fn faults<'a>(&self, started: &'a Started, _: &ConnectUrl) -> Vec<Fault<'a>> {
        self.faults.map_or_default(|faults| faults(started, ""))
    }

    fn has_chaos_test(&self) -> bool {
        self.faults.is_some()
    }

    /// Under the `latency` fault, a renewal's round trips use most of its third of the TTL. The rest
    /// must cover three JVMs on a busy machine.
    fn chaos_ttl(&self) -> Duration {
        Duration::from_secs(4)
    }

    fn has_connect_timeout(&self) -> bool {
        true
    }

    fn supports_migration(&self) -> bool {
        true
    }

    async fn connect(&self, url: &ConnectUrl) -> lockkit_core::Result<Arc<dyn DistributedLock>> {
        Ok(Arc::new(ZkLock::from_url(url)?))
    }

    fn short_ttl(&self) -> Duration {
        SHORT_TTL
    }

    fn granularity(&self) -> Duration {
        GRANULARITY
    }

    async fn leftovers(&self, url: &ConnectUrl) -> Vec<String> {
        poll_leftovers(|| async { find_leftovers(url) }).await
    }
}

/// Lists the claim nodes left under a case's path. Their parent nodes are ignored, because the
/// server removes empty containers later.
///
/// Uses the first server that responds.
fn find_leftovers(url: &ConnectUrl) -> Result<Vec<String>> {
    let rest = url.rest().trim_start_matches('/');
    let (_, location) = rest.rsplit_once('@').unwrap_or(("", rest));
    let path = location.split_once('/').map(|(hosts, path)| (hosts, format!("/{path}/")));
    let (hosts, path) =
        path.ok_or_else(|| servers::ServerError::new("each case needs a path of its own"))?;
    let query = |server: &str| {
        let server: SocketAddr = server
            .parse()
            .map_err(|_| servers::ServerError::new(format!("invalid server address: {server}")))?;
        ephemerals(server)
    };
    let mut responses = hosts.split(',').map(query);
    let first =
        responses.next().ok_or_else(|| servers::ServerError::new("the URL has no hosts"))?;
    let nodes = first.or_else(|error| responses.find(Result::is_ok).unwrap_or(Err(error)))?;
    let nodes = nodes.into_iter().flat_map(|(_, nodes)| nodes);
    Ok(nodes.filter(|node| node.starts_with(&path)).map(|node| format!("node {node}")).collect())
}
