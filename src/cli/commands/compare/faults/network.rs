//! Routes a client's connections through proxies, one for each host of its URL.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use lockkit_measure::proxy::{Policy, Proxy, Toward};

use super::fault::Fault;
use super::holder::request;
use crate::backend::url::{Address, Authority, ConnectUrl};
use crate::cli::output::stderr;
use crate::connect::registry;
use crate::{LockExt, migration};

/// The URL parameters that override the hosts before the path. With them, a rewritten URL could
/// select another server.
const HOST_PARAMETERS: [&str; 6] =
    ["host", "hostaddr", "port", "socket", "unix_socket", "socketPath"];

const NO_HOSTS: &str = "the URL lists no TCP hosts and ports that a proxy can replace";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a client gets to reach the store while its proxies are unresponsive.
const BYPASS_TIMEOUT: Duration = Duration::from_secs(2);

/// A URL whose hosts can be replaced.
struct UrlTemplate {
    before: String,
    hosts: Vec<Address>,
    after: String,
}

impl UrlTemplate {
    fn parse(text: &str) -> Result<Self, String> {
        if matches!(migration::url::split(text), Ok(Some(_))) {
            return Err(
                "a migration identifies its stores by address, which a proxy changes".into()
            );
        }
        let (mut url, backend) = registry::parse(text).ok_or(NO_HOSTS)?;
        let hosts = hosts(&url, (backend.default_port)(url.scheme()));
        let params = url.params_mut();
        if let Some(name) = HOST_PARAMETERS.iter().find(|n| params.text_or_empty(n).is_some()) {
            return Err(format!("the URL parameter `{name}` would bypass the proxy"));
        }
        if url.scheme().starts_with("postgres") && std::env::var_os("PGHOSTADDR").is_some() {
            return Err("the environment variable `PGHOSTADDR` would bypass the proxy".into());
        }
        let hosts = hosts.ok_or(NO_HOSTS)?;
        let start = text.find("//").ok_or(NO_HOSTS)? + 2;
        let end = text[start..].find(['/', '?', '#']).map_or(text.len(), |end| start + end);
        let start = text[..end].rfind('@').map_or(start, |at| at + 1);
        Ok(Self { before: text[..start].to_owned(), hosts, after: text[end..].to_owned() })
    }

    /// Returns the URL with loopback `ports` in place of the hosts.
    fn with_ports(&self, ports: impl Iterator<Item = u16>) -> String {
        let hosts = self.hosts.iter().zip(ports).map(|(address, port)| {
            // A certificate for `localhost` remains valid.
            let host = if address.host == "localhost" { "localhost" } else { "127.0.0.1" };
            format!("{host}:{port}")
        });
        format!("{}{}{}", self.before, hosts.collect::<Vec<_>>().join(","), self.after)
    }
}

/// Returns the TCP hosts of `url`, unless the port of one is unknown.
fn hosts(url: &ConnectUrl, default_port: Option<u16>) -> Option<Vec<Address>> {
    const UNKNOWN_PORT: u16 = 0;

    let authority = Authority::with_folders(url).ok()?;
    let hosts = authority.addresses(default_port.unwrap_or(UNKNOWN_PORT)).ok()?;
    if hosts.iter().any(|host| host.port == UNKNOWN_PORT) { None } else { Some(hosts) }
}

/// Returns the reason if `fault` cannot happen to the store at `url`.
pub(super) fn exemption(fault: &Fault, url: &str) -> Option<&'static str> {
    let is_file = registry::parse(url).is_some_and(|(_, backend)| backend.has_path);
    if fault.is_network() && is_file {
        return Some("the store is a local file");
    }
    let has_one_host = UrlTemplate::parse(url).is_ok_and(|url| url.hosts.len() == 1);
    (*fault == Fault::Host && has_one_host).then_some("the URL has only one host")
}

/// The servers of a store whose traffic passes through proxies.
pub(super) struct Network {
    template: UrlTemplate,
    /// The addresses of each host.
    servers: Vec<Vec<SocketAddr>>,
}

/// One client's proxies, and the URL that uses them.
pub(super) struct Route {
    pub(super) url: String,
    pub(super) proxies: Vec<Proxy>,
}

impl Network {
    /// Verifies that a client can lock `key` through proxies, and not around them.
    pub(super) async fn probe(url: &str, key: &str, ttl: Duration) -> Result<Self, String> {
        let template = UrlTemplate::parse(url)?;
        let mut servers = Vec::new();
        for Address { host, port } in &template.hosts {
            // A host that does not resolve is as unreachable through its proxy as without.
            let found = tokio::net::lookup_host((host.as_str(), *port)).await;
            servers.push(found.map_or_default(Iterator::collect));
        }
        let network = Self { template, servers };
        let route = network.route().map_err(proxy_failed)?;
        // The error may list a certificate's host names, and reports are published.
        let unusable = |error: crate::Error| {
            stderr::print(format!("cannot lock through a proxy: {error}"));
            "cannot lock through a proxy; with TLS, the certificate must be valid for its address"
                .to_owned()
        };
        let client = crate::open(&route.url).map_err(unusable)?;
        let acquire = |timeout| client.acquire(request(key, ttl).timeout(timeout));
        let bypassed = async {
            let guard = match acquire(CONNECT_TIMEOUT).await {
                Ok(guard) => guard,
                // With a short TTL, an attempt can time out before it learns why connections fail.
                Err(error) => return Err(unusable(client.ping().await.err().unwrap_or(error))),
            };
            guard.release().await.map_err(unusable)?;
            route.set_policy(Policy::Hold).map_err(proxy_failed)?;
            // A client that finds the key busy has reached the store too.
            let bypassed = acquire(BYPASS_TIMEOUT).await.err().is_none_or(|error| error.is_busy());
            route.heal().map_err(proxy_failed)?;
            Ok::<_, String>(bypassed)
        };
        let bypassed = bypassed.await;
        client.close(BYPASS_TIMEOUT).await;
        match bypassed? {
            true => {
                Err("the client discovers its servers, so its traffic bypasses the proxy".into())
            }
            false => Ok(network),
        }
    }

    pub(super) fn route(&self) -> io::Result<Route> {
        let proxies: Vec<_> =
            self.servers.iter().cloned().map(Proxy::start).collect::<io::Result<_>>()?;
        let url = self.template.with_ports(proxies.iter().map(|proxy| proxy.address().port()));
        Ok(Route { url, proxies })
    }
}

impl Route {
    pub(super) fn set_policy(&self, policy: Policy) -> io::Result<()> {
        self.proxies.iter().try_for_each(|proxy| proxy.set_policy(Toward::Both, policy))
    }

    pub(super) fn set_delay(&self, delay: Duration) -> io::Result<()> {
        self.proxies.iter().try_for_each(|proxy| proxy.set_delay(Toward::Both, delay))
    }

    /// Delivers the bytes that were held back, as TCP does after a partition.
    pub(super) fn heal(&self) -> io::Result<()> {
        self.set_delay(Duration::ZERO)?;
        self.set_policy(Policy::Pass)
    }

    /// The number of bytes that the client has sent to each host.
    pub(super) fn sent(&self) -> io::Result<Vec<u64>> {
        self.proxies.iter().map(|proxy| Ok(proxy.counters()?.client_bytes)).collect()
    }
}

pub(super) fn proxy_failed(error: io::Error) -> String {
    format!("the proxy failed: {error}")
}

#[cfg(test)]
#[cfg(all(feature = "redis", feature = "zk", feature = "postgres"))]
mod tests {
    use super::*;

    #[test]
    fn only_the_hosts_are_replaced() {
        for (url, hosts, expected) in [
            ("redis://h", "h:6379", "redis://127.0.0.1:1"),
            ("redis://h:h@h@h:7/2?prefix=h", "h:7", "redis://h:h@h@127.0.0.1:1/2?prefix=h"),
            ("redis://h?password=a@b/c", "h:6379", "redis://127.0.0.1:1?password=a@b/c"),
            ("rediss://localhost#insecure", "localhost:6379", "rediss://localhost:1#insecure"),
            ("zk://[::1],b:7/x/y", "[::1]:2181 b:7", "zk://127.0.0.1:1,127.0.0.1:2/x/y"),
        ] {
            let template = UrlTemplate::parse(url).unwrap();
            let found: Vec<_> = template.hosts.iter().map(ToString::to_string).collect();
            assert_eq!(found.join(" "), hosts);
            assert_eq!(template.with_ports(1..), expected);
        }
    }

    #[test]
    fn each_host_needs_a_port_or_a_default() {
        let ports = |url, default_port| {
            let hosts = hosts(&ConnectUrl::parse(url).unwrap(), default_port)?;
            Some(hosts.iter().map(|host| host.port).collect::<Vec<_>>())
        };
        assert_eq!(ports("other://a:1,b:2", None), Some(vec![1, 2]));
        assert_eq!(ports("other://a:1,b", Some(3)), Some(vec![1, 3]));
        assert_eq!(ports("other://a:1,b", None), None);
    }

    #[test]
    fn urls_that_cannot_be_rewritten_name_the_cause() {
        for (url, expected) in [
            ("sqlite:/tmp/x.db", "no TCP hosts"),
            ("redis+unix:///run/redis.sock", "no TCP hosts"),
            ("postgres://%2Frun%2Fpg/db", "no TCP hosts"),
            ("postgres:///db", "no TCP hosts"),
            ("postgres://u:s3cret@h/db?port=5433", "`port`"),
            ("postgres://h/db?host=other", "`host`"),
            ("migrate:redis://a|redis://b", "migration"),
        ] {
            let error = UrlTemplate::parse(url).err().unwrap();
            assert!(error.contains(expected), "{url}: {error}");
        }
    }
}
