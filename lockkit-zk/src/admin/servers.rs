//! Reads each server's version, role, request count and durability.

use std::time::Duration;

use futures_util::future::join_all;
use lockkit_core::support::{Check, Finding, Status};
use lockkit_core::{Deadline, Error, OperationCounter, Result, Server};

use super::deployment::Thoroughness;
use crate::client::{SessionSource, status};
use crate::store::Store;

impl Store {
    pub(super) async fn read_statuses(&self, deadline: Deadline) -> Result<Vec<Server>> {
        let SessionSource::Servers(connector) = &self.sessions.source else {
            let name = self.core.capabilities().name;
            return Err(Error::unsupported(name, "server information with `ZkLock::from_client`"));
        };
        let addresses: Vec<_> = connector.servers.split(',').collect();
        let read = |address| read_status(address, connector.uses_tls(), deadline.timeout());
        let statuses = join_all(addresses.iter().copied().map(read)).await;
        let mut servers: Vec<_> = statuses.iter().flatten().cloned().collect();
        // These findings apply to the whole URL.
        let findings = match self.check_deployment(deadline, Thoroughness::Complete).await {
            Ok(findings) => findings,
            Err(error) if servers.is_empty() => return Err(error),
            Err(error) => {
                let cause = format!("the ensemble could not be checked ({})", error.reason());
                vec![Finding::new(Check::Settings, Status::NotChecked, cause)]
            }
        };
        if servers.is_empty() {
            servers.extend(addresses.first().copied().map(Server::new));
        }
        if let Some(first) = servers.first_mut() {
            findings.into_iter().for_each(|finding| first.add(finding));
        }
        Ok(servers)
    }
}

/// Returns `None` if the server does not respond, which the comparison of the hosts reports.
async fn read_status(address: &str, uses_tls: bool, timeout: Duration) -> Option<Server> {
    // The commands are only sent over plain TCP.
    if uses_tls {
        let mut server = Server::new(address);
        server.add(check_sync(""));
        return Some(server);
    }
    let summary = status::fetch(address, status::SUMMARY, timeout).await?;
    let metrics = status::fetch(address, status::METRICS, timeout).await;
    let mut server = parse_status(address, &summary);
    server.add(check_sync(&metrics.unwrap_or_default()));
    Some(server)
}

/// Detects `forceSync=no`, with which a server flushes its log but never syncs it.
fn check_sync(metrics: &str) -> Finding {
    let count = |name: &str| {
        metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok())
    };
    let flushes = count("zk_cnt_sync_processor_queue_flush_time_ms");
    let is_synced = match (flushes, count("zk_cnt_fsynctime")) {
        (Some(1..), Some(0)) => Some(false),
        (_, Some(1..)) => Some(true),
        _ => None,
    };
    Finding::log_sync(is_synced, "forceSync=no", "`mntr`, from 3.6 and without TLS")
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
        .map(|done| OperationCounter { done, what: "requests" });
    if let Some(mode) = field("Mode:") {
        server.add_detail("role", mode.escape_debug().to_string());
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
        assert_eq!(server.work, Some(OperationCounter { done: 17, what: "requests" }));
        let found: Vec<_> = server.findings.iter().map(|each| (each.topic, &*each.cause)).collect();
        assert_eq!(found, [("role", "follower")]);
        assert_eq!(server.warnings().count(), 0);
    }

    #[test]
    fn only_a_log_that_was_flushed_but_never_synced_fails() {
        let status = |flushes, syncs| {
            let metrics = format!(
                "zk_cnt_fsynctime\t{syncs}\nzk_cnt_sync_processor_queue_flush_time_ms\t{flushes}\n"
            );
            check_sync(&metrics).status
        };
        assert_eq!(status(8, 0), Status::Failed);
        assert_eq!(status(8, 8), Status::Passed);
        assert_eq!(status(0, 0), Status::NotChecked);
        assert!(
            !check_sync("mntr is not executed because it is not in the whitelist.").is_warning()
        );
    }

    #[test]
    fn parses_responses_without_statistics() {
        let forbidden = "srvr is not executed because it is not in the whitelist.\n";
        assert_eq!(parse_status("a:1", forbidden), Server::new("a:1"));
        let down = "This ZooKeeper instance is not currently serving requests\n";
        assert_eq!(parse_status("a:1", down).warnings().count(), 1);
        assert_eq!(parse_status("a:1", "Mode: read-only\n").warnings().count(), 1);
    }
}
