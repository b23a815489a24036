//! Reads each server's version, role and request count.

use std::time::Duration;

use lockkit_core::support::{Check, Finding, Status};
use lockkit_core::{Error, Result, Server, Work};

use crate::client::{SessionSource, status};
use crate::store::Store;

impl Store {
    pub(super) async fn read_statuses(&self, timeout: Duration) -> Result<Vec<Server>> {
        let SessionSource::Servers(connector) = &self.sessions.source else {
            let name = self.core.capabilities().name;
            return Err(Error::unsupported(name, "server information with `ZkLock::from_client`"));
        };
        // The status command is only sent over plain TCP.
        if connector.uses_tls() {
            return Ok(Vec::new());
        }
        let mut servers = Vec::new();
        for address in connector.servers.split(',') {
            // Skip unresponsive servers. Availability is checked by `ping`.
            if let Some(response) = status::fetch(address, timeout).await {
                servers.push(parse_status(address, &response));
            }
        }
        // The findings apply to the whole URL. `ping` reports the errors.
        if let Some(first) = servers.first_mut() {
            for finding in self.check_deployment(timeout).await.unwrap_or_default() {
                first.add(finding);
            }
        }
        Ok(servers)
    }
}

fn parse_status(address: &str, response: &str) -> Server {
    let field =
        |name: &str| response.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let mut server = Server::new(address);
    // For example `3.8.0-5a02a05eddb59aee6ac762f7ea82e92a68eb9c0f, built on …`.
    let version = field("Zookeeper version:").and_then(|value| value.split(['-', ',']).next());
    server.version = version.map(|version| version.escape_debug().to_string());
    server.work = field("Received:")
        .and_then(|received| received.parse().ok())
        .map(|done| Work { done, what: "requests" });
    if let Some(mode) = field("Mode:") {
        server.facts.push(("role", mode.escape_debug().to_string()));
    }
    if response.contains("not currently serving") {
        let text = "is not serving requests: it has no leader or is still starting";
        server.add(Finding::new(Check::Health, Status::Failed, text).topic("role"));
    }
    if field("Mode:") == Some("read-only") {
        let text = "is read-only because it has no quorum, so clients skip it";
        server.add(Finding::new(Check::Health, Status::Failed, text).topic("role"));
    }
    server
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_status_response() {
        let response = "Zookeeper version: 3.8.0-${mvngit.commit.id}, built on 2023-02-18\n\
                    Latency min/avg/max: 0/0.0/0\nReceived: 17\nSent: 16\nMode: follower\n";
        let server = parse_status("a:1", response);
        assert_eq!(server.version.as_deref(), Some("3.8.0"));
        assert_eq!(server.work, Some(Work { done: 17, what: "requests" }));
        assert_eq!(server.facts, [("role", "follower".to_owned())]);
        assert_eq!(server.dangers, []);
    }

    #[test]
    fn parses_responses_without_statistics() {
        let forbidden = "srvr is not executed because it is not in the whitelist.\n";
        assert_eq!(parse_status("a:1", forbidden), Server::new("a:1"));
        let down = "This ZooKeeper instance is not currently serving requests\n";
        assert_eq!(parse_status("a:1", down).dangers.len(), 1);
        assert_eq!(parse_status("a:1", "Mode: read-only\n").dangers.len(), 1);
    }
}
