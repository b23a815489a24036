//! Checks TCP connectivity to the servers in the URL and to the other members of their cluster.

use std::net::SocketAddr;
use std::time::Duration;

use crate::backend::url::Authority;
use crate::migration::url::stores;
use lockkit_core::LockExt;
use lockkit_core::support::{Check, Finding, Status};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::Member;
use crate::cli::store::LockClient;
use crate::connect::registry;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Probes every server. A client needs only some of them, so locking does not reveal which are
/// down.
pub(super) async fn check(
    url: &str,
    lock: &LockClient,
    findings: &mut Vec<Finding>,
) -> Vec<Member> {
    let addresses = stores(url).into_iter().filter_map(url_addresses).flatten();
    let from_url = spawn_probes(addresses.collect());
    // If the member list is denied or unavailable, still report the servers in the URL.
    let members = lock.administer().members().await.unwrap_or_default();
    let members: Vec<_> =
        members.into_iter().map(|m| (m.role, spawn_probes(m.addresses))).collect();
    let mut servers: Vec<_> =
        join_probes(from_url).await.into_iter().map(Server::from_url).collect();
    for (description, probes) in members {
        let probes = join_probes(probes).await;
        let mut known = false;
        for server in &mut servers {
            if server.in_url && probes.iter().any(|probe| probe.is_same_server(&server.probes[0])) {
                server.description = Some(description.clone());
                known = true;
                server.aliases.extend(probes.iter().map(|probe| probe.address.clone()));
            }
        }
        if !known {
            let description = Some(description);
            let aliases = Vec::new();
            servers.push(Server { description, in_url: false, probes, aliases });
        }
    }
    findings.extend(servers.iter().map(Server::finding));
    servers.into_iter().map(Server::into_member).collect()
}

/// A server and the results of probing it.
struct Server {
    /// The server's role or name, or `None` if it is not in the member list.
    description: Option<String>,
    in_url: bool,
    /// One probe per address.
    probes: Vec<Probe>,
    /// The addresses in the member list, if the server is in the URL.
    aliases: Vec<String>,
}

impl Server {
    fn from_url(probe: Probe) -> Self {
        Self { description: None, in_url: true, probes: vec![probe], aliases: Vec::new() }
    }

    fn into_member(self) -> Member {
        let probed = self.probes.into_iter().map(|probe| probe.address);
        Member { description: self.description, addresses: probed.chain(self.aliases).collect() }
    }

    fn finding(&self) -> Finding {
        let description = self
            .description
            .as_ref()
            .map(|description| format!(" ({})", description.escape_debug()));
        let description = description.unwrap_or_default();
        let reachable = self.probes.iter().find(|probe| probe.outcome.is_ok());
        let (status, text) = match (reachable, &self.probes[..]) {
            (Some(reachable), _) => {
                let hint = if self.in_url { "" } else { "; it is not in the URL" };
                (Status::Passed, format!("{}{description} is reachable{hint}", reachable.address))
            }
            (None, []) => {
                let description = description.trim_matches([' ', '(', ')']);
                (Status::Failed, format!("{description} has no known address"))
            }
            (None, tried) => {
                let addresses: Vec<_> = tried.iter().map(|probe| &*probe.address).collect();
                let errors: Vec<_> =
                    tried.iter().filter_map(|probe| probe.outcome.clone().err()).collect();
                let addresses = addresses.join(", ");
                let errors = errors.join("; ");
                let hint = if self.in_url {
                    ""
                } else {
                    "; it is not in the URL, and its advertised address may work only inside the \
                     cluster"
                };
                let text = format!("{addresses}{description} is unreachable: {errors}{hint}");
                (Status::Failed, text)
            }
        };
        Finding::new(Check::Health, status, text)
    }
}

/// The result of one connection attempt.
struct Probe {
    address: String,
    resolved: Vec<SocketAddr>,
    outcome: Result<(), String>,
}

impl Probe {
    /// Whether both probes targeted the same server. A host name can resolve to several servers, so
    /// the outcomes must also agree: otherwise a dead server could be mistaken for a live one.
    fn is_same_server(&self, other: &Self) -> bool {
        self.address == other.address
            || (self.outcome.is_ok() == other.outcome.is_ok()
                && self.resolved.iter().any(|address| other.resolved.contains(address)))
    }
}

/// Starts the probes concurrently, so that their timeouts overlap.
fn spawn_probes(addresses: Vec<String>) -> Vec<JoinHandle<Probe>> {
    addresses.into_iter().map(|address| tokio::spawn(probe(address))).collect()
}

async fn join_probes(probes: Vec<JoinHandle<Probe>>) -> Vec<Probe> {
    let mut results = Vec::new();
    for probe in probes {
        results.extend(probe.await);
    }
    results
}

async fn probe(address: String) -> Probe {
    let mut resolved = Vec::new();
    let connect = async {
        resolved.extend(lookup_host(&address).await?);
        TcpStream::connect(&resolved[..]).await
    };
    let outcome = match timeout(PROBE_TIMEOUT, connect).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("connection timed out after {PROBE_TIMEOUT:?}")),
    };
    Probe { address, resolved, outcome }
}

/// Returns the TCP addresses in the URL, or `None` for a file or a Unix socket.
fn url_addresses(url: &str) -> Option<Vec<String>> {
    let (url, backend) = registry::parse(url)?;
    let port = (backend.default_port)(url.scheme())?;
    let addresses = Authority::with_folders(&url).ok()?.addresses(port).ok()?;
    Some(addresses.iter().map(ToString::to_string).collect())
}

#[cfg(test)]
#[cfg(all(feature = "redis", feature = "zk"))]
mod tests {
    use super::*;

    #[test]
    fn url_addresses_get_default_ports() {
        let addresses = |url| url_addresses(url).unwrap_or_default().join(" ");
        assert_eq!(addresses("zk://u:pw@a,b:1,[::1]/x/y"), "a:2181 b:1 [::1]:2181");
        assert_eq!(addresses("redis+sentinel://a/name"), "a:26379");
        assert_eq!(addresses("valkey+sentinel://a/name"), "a:26379");
        assert_eq!(addresses("sqlite:x"), "");
    }
}
