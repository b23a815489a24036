//! Discovers the members of an ensemble from its configuration.

use std::net::IpAddr;

use lockkit_core::Member;
use lockkit_core::url::Address;

use crate::client::SessionSource;
use crate::config::DEFAULT_PORT;
use crate::error::{RequestResult, classify};
use crate::store::Store;

impl Store {
    /// Reads the ensemble's members from the configuration of the connected server.
    pub(super) async fn read_members(&self) -> RequestResult<Vec<Member>> {
        let config = self.default_session().await?.zk.get_config().await;
        let (config, _) = config.map_err(|error| classify("/zookeeper/config", error))?;
        let (addresses, tls) = match &self.sessions.source {
            SessionSource::Servers(connector) => (&*connector.servers, connector.uses_tls()),
            SessionSource::External(_) => ("", false),
        };
        Ok(parse(&String::from_utf8_lossy(&config), addresses, tls))
    }
}

/// Parses the data of `/zookeeper/config`. `known` holds the URL's comma-separated addresses.
fn parse(config: &str, known: &str, tls: bool) -> Vec<Member> {
    let known: Vec<_> =
        known.split(',').filter_map(|endpoint| Address::parse(endpoint, DEFAULT_PORT)).collect();
    config.lines().filter_map(|line| parse_member(line, tls, &known)).collect()
}

/// Guesses a client port that the configuration omits: the URL's port for `host`, or else the URL's
/// first port. Returns `None` if the URL has several ports for `host`, which is ambiguous.
fn guess_port(host: &str, known: &[Address]) -> Option<u16> {
    let mut same_host = known.iter().filter(|endpoint| endpoint.host == host);
    match (same_host.next(), same_host.next()) {
        (Some(endpoint), None) => Some(endpoint.port),
        (Some(_), Some(_)) => None,
        (None, _) => Some(known.first().map_or(DEFAULT_PORT, |endpoint| endpoint.port)),
    }
}

/// Parses `server.ID=HOST:PORT:PORT:ROLE;HOST:PORT;HOST:PORT`: the peer address, the client address
/// and the TLS client address. Client addresses, and their hosts, are optional.
fn parse_member(line: &str, tls: bool, known: &[Address]) -> Option<Member> {
    let (id, fields) = line.trim().strip_prefix("server.")?.split_once('=')?;
    let mut fields = fields.split(';');
    let peer = fields.next()?;
    let endpoint = fields.nth(usize::from(tls)).unwrap_or_default();
    let role = if peer.ends_with(":observer") { "observer" } else { "member" };
    let address = match endpoint.parse() {
        Ok(port) => Address { host: parse_host(peer)?, port },
        Err(_) => match Address::parse(endpoint, DEFAULT_PORT) {
            Some(address) if !is_wildcard(&address.host) => address,
            Some(address) => Address { host: parse_host(peer)?, port: address.port },
            None => {
                let host = parse_host(peer)?;
                Address { port: guess_port(&host, known)?, host }
            }
        },
    };
    Some(Member::new(format!("{role} {id}"), vec![address.to_string()]))
}

/// Extracts the host from a peer address.
fn parse_host(peer: &str) -> Option<String> {
    let end = if peer.starts_with('[') { peer.find(']')? + 1 } else { peer.find(':')? };
    Some(Address::parse(&peer[..end], DEFAULT_PORT)?.host)
}

/// Whether `host` is `0.0.0.0` or `::`.
fn is_wildcard(host: &str) -> bool {
    host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(line: &str, tls: bool) -> String {
        let members = parse(&format!("{line}\nversion=0"), "a:7,b:8,c:1,c:2", tls);
        let members = members.iter().map(|m| format!("{} {}", m.role, m.addresses.join(" ")));
        members.collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn parses_every_server_line_format() {
        for (line, expected) in [
            ("server.1=h:2888:3888:participant;0.0.0.0:2181", "member 1 h:2181"),
            ("server.2=h:2888:3888:observer;10.0.0.2:2182", "observer 2 10.0.0.2:2182"),
            ("server.3=h:2888:3888;2183", "member 3 h:2183"),
            ("server.4=h:2888:3888:participant", "member 4 h:7"),
            ("server.4=b:2888:3888:participant", "member 4 b:8"),
            ("server.4=c:2888:3888:participant", ""),
            ("server.5=[::1]:2888:3888:participant;[::]:2181", "member 5 [::1]:2181"),
            ("server.6=h:1:2:participant|i:1:2:participant;2181", "member 6 h:2181"),
            ("server.7", ""),
            ("server.8=;;", ""),
            ("group.1=1:2", ""),
        ] {
            assert_eq!(describe(line, false), expected, "{line}");
        }
        assert_eq!(describe("server.1=h:2888:3888:participant;2181;2281", true), "member 1 h:2281");
        assert_eq!(describe("server.1=h:2888:3888:participant;2181", true), "member 1 h:7");
    }
}
