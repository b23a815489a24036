//! Reports connections to other machines on which the client does not verify the server.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use lockkit_core::support::{Check, Finding, Level, Status};
use lockkit_core::url::{Address, Connections, Protection};
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::Member;
use crate::connect::registry;
use crate::migration::url::stores;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a finding for each such server of `url`. Connects to none of them.
pub(super) async fn check(url: &str, members: &[Member]) -> Vec<Finding> {
    let stores = stores(url);
    // The members of a migration belong to either of its stores.
    let members = if stores.len() == 1 { members } else { &[] };
    let mut findings = Vec::new();
    for (url, backend) in stores.into_iter().filter_map(registry::parse) {
        match backend.connections.map(|connections| connections(&url)) {
            None => {}
            Some(Ok(connections)) => findings.extend(check_store(connections, members).await),
            Some(Err(error)) => {
                let cause = format!("the TLS settings could not be read ({})", error.reason());
                findings.push(Finding::new(Check::Tls, Status::NotChecked, cause));
            }
        }
    }
    findings
}

async fn check_store(connections: Connections, members: &[Member]) -> Vec<Finding> {
    let Connections { mut servers, includes_members, protection, remedy } = connections;
    let weakness = match protection {
        Protection::Verified => return Vec::new(),
        Protection::Plaintext => "the connection does not use TLS",
        Protection::Unverified => {
            "the client does not verify both the certificate and the host name"
        }
    };
    if includes_members {
        let addresses = members.iter().filter_map(|member| member.addresses.first());
        for address in addresses.filter_map(|address| Address::parse(address, 0)) {
            if !servers.contains(&address) {
                servers.push(address);
            }
        }
    }
    let cause = format!("{weakness}, so an attacker on the network can pose as the server");
    // Plain TCP is ordinary in a private network, so it must not fail a deployment's gate.
    let finding = Finding::new(Check::Tls, Status::Failed, cause).remedy(remedy).level(Level::Note);
    // Spawned, so that the timeouts of the lookups overlap.
    let lookups: Vec<_> = servers.iter().cloned().map(is_local).map(tokio::spawn).collect();
    let mut findings = Vec::new();
    for (server, lookup) in servers.iter().zip(lookups) {
        if !lookup.await.unwrap_or(false) {
            findings.push(finding.clone().on(server));
        }
    }
    findings
}

/// Whether every address of `server` is a loopback address.
async fn is_local(server: Address) -> bool {
    let lookup = timeout(LOOKUP_TIMEOUT, lookup_host((server.host, server.port))).await;
    let Ok(Ok(resolved)) = lookup else { return false };
    // A connection to the unspecified address goes to the loopback interface.
    let is_loopback = |ip: IpAddr| ip.is_loopback() || ip.is_unspecified();
    resolved.map(|address: SocketAddr| address.ip().to_canonical()).all(is_loopback)
}

#[cfg(test)]
#[cfg(all(feature = "redis", feature = "etcd", feature = "zk"))]
#[cfg(all(feature = "postgres", feature = "mysql"))]
mod tests {
    use super::*;

    /// The servers that are reported. `A` and `B` stand for addresses of other machines.
    async fn reported(url: &str, members: &[Member]) -> String {
        let url = url.replace('A', "203.0.113.1").replace('B', "203.0.113.2");
        let mut servers = Vec::new();
        for finding in check(&url, members).await {
            assert_eq!(finding.status, Status::Failed, "{url}: {finding}");
            assert!(!finding.is_warning(), "{finding}");
            servers.extend(finding.server);
        }
        servers.join(" ").replace("203.0.113.1", "A").replace("203.0.113.2", "B")
    }

    #[tokio::test]
    async fn every_unverified_remote_host_is_reported() {
        for (url, expected) in [
            ("redis://A", "A:6379"),
            ("rediss://A?tls_insecure=true", "A:6379"),
            ("rediss://A#insecure", "A:6379"),
            ("redis+sentinel://A,B/name", "A:26379 B:26379"),
            ("redis+cluster://A:1,B:2?tls=true&tls_insecure=true", "A:1 B:2"),
            ("redlock://localhost,A,B", "A:6379 B:6379"),
            ("etcd://A,[::1],[2001:db8::1]", "A:2379 [2001:db8::1]:2379"),
            ("etcds://A?tls_insecure=true", "A:2379"),
            ("zk://A,B/locks", "A:2181 B:2181"),
            ("postgres://A:1,B:2/db?sslmode=prefer", "A:1 B:2"),
            ("postgres://A:1/db?sslmode=disable", "A:1"),
            ("postgres://A:1/db?sslmode=require", "A:1"),
            ("postgres://A:1/db?sslmode=verify-ca", "A:1"),
            ("postgres:///db?host=A&port=1&tls_insecure=true", "A:1"),
            ("postgres://localhost:1/db?hostaddr=A&sslmode=require", "A:1"),
            ("mysql://A/db", "A:3306"),
            ("mariadb://A/db?ssl-mode=required", "A:3306"),
        ] {
            assert_eq!(reported(url, &[]).await, expected, "{url}");
        }
    }

    #[tokio::test]
    async fn verified_and_local_servers_are_not_reported() {
        for url in [
            "rediss://A",
            "redlock://A:1,A:2,B?tls=true",
            "etcds://A",
            "zks://A?tls_ca=/ca.pem",
            "postgres://A/db?sslmode=verify-full",
            "postgres://A/db?ssl=true",
            "mysql://A/db?ssl-mode=verify_identity",
            "redlock://localhost,127.0.0.2,[::1],[::ffff:127.0.0.1],0.0.0.0",
            "redis+unix:///run/redis.sock",
            "postgres:///db?host=/run/postgresql",
            "mysql://A/db?socket=/run/mysqld.sock",
            "memory:",
        ] {
            assert_eq!(reported(url, &[]).await, "", "{url}");
        }
    }

    #[tokio::test]
    async fn members_are_reported_if_the_client_connects_to_them() {
        let member = |address: &str| Member { description: None, addresses: vec![address.into()] };
        let members = [member("127.0.0.1:1"), member("203.0.113.1:2")];
        assert_eq!(reported("redis+sentinel://127.0.0.1:1/name", &members).await, "A:2");
        assert_eq!(reported("redis+cluster://A:2", &members).await, "A:2");
        assert_eq!(reported("etcd://127.0.0.1:1", &members).await, "");
    }

    #[cfg(feature = "k8s")]
    #[tokio::test]
    async fn the_kubeconfig_decides_on_kubernetes() {
        for (cluster, expected) in [
            ("server: 'https://203.0.113.1'", None),
            ("server: 'http://[::1]:8001'", None),
            ("server: 'http://203.0.113.1'", Some("203.0.113.1:80")),
            (
                "server: 'https://203.0.113.1', insecure-skip-tls-verify: true",
                Some("203.0.113.1:443"),
            ),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let kubeconfig = format!(
                "current-context: c\ncontexts: [{{name: c, context: {{cluster: c}}}}]\n\
                 clusters: [{{name: c, cluster: {{{cluster}}}}}]\n"
            );
            std::fs::write(&file, kubeconfig).unwrap();
            let findings = check(&format!("k8s:?kubeconfig={}", file.path().display()), &[]).await;
            let servers: Vec<_> = findings.iter().map(|each| each.server.as_deref()).collect();
            assert_eq!(servers, Vec::from_iter(expected.map(Some)), "{findings:?}");
        }
    }
}
