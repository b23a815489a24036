//! The servers of a URL: hosts, ports and Unix sockets.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;

use lockkit_core::support::redact_path;
use lockkit_core::url::{Address, Params, decode};
use lockkit_core::{Error, Result};

use super::libpq::{self, Env};
use super::parameter::Parameter;
use crate::server::format::dialect::Dialect;

/// Where a server listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// With an IP address (`hostaddr`), the host's name only serves to verify its certificate.
    Tcp(Address, Option<IpAddr>),
    /// For PostgreSQL, the socket's directory and the port in its file name. For MySQL, the socket.
    Socket(PathBuf, u16),
}

impl Endpoint {
    fn new(host: &str, port: u16, ip: Option<IpAddr>) -> Self {
        let is_path = host.starts_with('/');
        let host = match ip {
            None if is_path => return Self::Socket(host.into(), port),
            Some(ip) if is_path || host.is_empty() => ip.to_string(),
            _ => host.to_owned(),
        };
        Self::Tcp(Address { host, port }, ip)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address, None) => address.fmt(f),
            Self::Tcp(Address { port, .. }, Some(ip)) => {
                Address { host: ip.to_string(), port: *port }.fmt(f)
            }
            Self::Socket(path, _) => redact_path(path).fmt(f),
        }
    }
}

/// One element of a host list.
#[derive(Clone, Default)]
struct Host {
    /// A name, an IP address, an absolute path, or empty for the default.
    name: String,
    port: Option<u16>,
}

impl Host {
    /// Parses an element before the URL's path, which is percent-encoded.
    fn from_authority(text: &str) -> Option<Self> {
        let text = text.trim();
        let (name, port) = text.split_once(':').unwrap_or((text, ""));
        let name = decode("a host", name).ok()?;
        if name.is_empty() || name.starts_with('/') {
            return Some(Self { name, port: parse_port(port)? });
        }
        Self::from_address(text.strip_suffix(':').unwrap_or(text))
    }

    /// Parses an element of `host=` or `PGHOST`.
    fn from_value(text: &str) -> Option<Self> {
        if text.is_empty() || text.starts_with('/') || text.parse::<Ipv6Addr>().is_ok() {
            return Some(Self { name: text.to_owned(), port: None });
        }
        Self::from_address(text.trim())
    }

    fn from_address(text: &str) -> Option<Self> {
        let Address { host, port } = Address::parse(text, 0)?;
        Some(Self { name: host, port: Some(port).filter(|port| *port != 0) })
    }

    fn is_tcp(&self) -> bool {
        !self.name.is_empty() && !self.name.starts_with('/')
    }
}

/// Returns `None` if `text` is invalid, and `Some(None)` if it is empty.
fn parse_port(text: &str) -> Option<Option<u16>> {
    match text.trim() {
        "" => Some(None),
        text => text.parse().ok().filter(|port| *port != 0).map(Some),
    }
}

/// Like [`parse_port`], for an IP address.
fn parse_ip(text: &str) -> Option<Option<IpAddr>> {
    match text.trim() {
        "" => Some(None),
        text => text.parse().ok().map(Some),
    }
}

fn parse_list<T>(text: &str, parse: fn(&str) -> Option<T>) -> Option<Vec<T>> {
    text.split(',').map(parse).collect()
}

const HOSTS: &str = "host names, IP addresses or absolute socket directories";
const PORTS: &str = "ports from 1 to 65535";

fn invalid_list(source: &str, expected: &str) -> Error {
    Error::configuration(format!("{source} must be {expected}, separated by commas"))
}

fn parameter_list<T>(
    params: &mut Params,
    name: &'static str,
    parse: fn(&str) -> Option<T>,
    expected: &str,
) -> Result<Option<Vec<T>>> {
    let invalid = || invalid_list(&format!("URL parameter `{name}`"), expected);
    let text = Parameter::take_value(params, &[name])?;
    text.map(|text| parse_list(&text, parse).ok_or_else(invalid)).transpose()
}

/// An unset variable is a list of one default element.
fn variable_list<T>(
    env: Env<'_>,
    name: &str,
    parse: fn(&str) -> Option<T>,
    expected: &str,
) -> Result<Vec<T>> {
    parse_list(&env(name).unwrap_or_default(), parse)
        .ok_or_else(|| invalid_list(&format!("environment variable `{name}`"), expected))
}

/// Returns the servers in order, without duplicates. `hosts` is the text before the URL's path.
pub(super) fn read(
    dialect: Dialect,
    hosts: &str,
    params: &mut Params,
    env: Env<'_>,
    warnings: &mut Vec<String>,
) -> Result<Vec<Endpoint>> {
    if dialect == Dialect::MySql {
        params.alias("socket", &["unix_socket", "socketPath"])?;
    }
    let socket = params.text("socket")?;
    let written = match parse_list(hosts, Host::from_authority) {
        Some(written) => written,
        // With a socket, the host only supplies the port.
        None if socket.is_some() => vec![Host::default()],
        None => {
            return Err(Error::configuration(format!(
                "invalid host: `{}:` takes hosts as `name`, `name:port` or `[IPv6]:port`, \
                 separated by commas",
                dialect.name()
            )));
        }
    };
    // A stray comma must not add a local server, which has other locks.
    if written.len() > 1 && socket.is_none() {
        reject_gaps(&written)?;
    }
    let all = match (dialect, socket) {
        (Dialect::Postgres, socket) => postgres(&written, socket, params, env, warnings)?,
        (Dialect::MySql, Some(socket)) => {
            vec![Endpoint::Socket(socket.into(), dialect.default_port())]
        }
        (Dialect::MySql, None) => {
            let endpoint = |Host { name, port }: &Host| {
                let name = if name.is_empty() { "localhost" } else { name };
                Endpoint::new(name, port.unwrap_or(dialect.default_port()), None)
            };
            written.iter().map(endpoint).collect()
        }
    };
    let mut distinct = Vec::new();
    for endpoint in all {
        if !distinct.contains(&endpoint) {
            distinct.push(endpoint);
        }
    }
    Ok(distinct)
}

fn reject_gaps(hosts: &[Host]) -> Result<()> {
    if hosts.iter().any(|host| host.name.is_empty() && host.port.is_none()) {
        return Err(Error::configuration(
            "the list of hosts has an empty element; remove the comma, or name the local server",
        ));
    }
    Ok(())
}

/// As in libpq, the parameters override the hosts and ports that are `written` before the path, and
/// the environment supplies the rest.
fn postgres(
    written: &[Host],
    socket: Option<String>,
    params: &mut Params,
    env: Env<'_>,
    warnings: &mut Vec<String>,
) -> Result<Vec<Endpoint>> {
    let default_port = Dialect::Postgres.default_port();
    let hosts = parameter_list(params, "host", Host::from_value, HOSTS)?;
    let ports = parameter_list(params, "port", parse_port, PORTS)?;
    let ips = parameter_list(params, "hostaddr", parse_ip, "IP addresses")?;

    let has_port_parameter = ports.is_some();
    let names_tcp_host = hosts.is_none() && written.iter().any(Host::is_tcp);
    let ports = match ports {
        Some(ports) => ports,
        None if written.iter().any(|host| host.port.is_some()) => {
            written.iter().map(|host| host.port).collect()
        }
        None => {
            let ports = variable_list(env, "PGPORT", parse_port, PORTS)?;
            // libpq would use `PGPORT`, and lockkit 0.1 the default port. Those have different locks.
            if names_tcp_host && ports.iter().flatten().any(|port| *port != default_port) {
                return Err(Error::configuration(
                    "the URL's host has no port, and environment variable `PGPORT` is not 5432, so \
                     clients could select different servers; write the port in the URL",
                ));
            }
            ports
        }
    };

    if let Some(socket) = socket {
        let port = ports.first().copied().flatten().unwrap_or(default_port);
        // Here too, lockkit 0.1 would select the server on the default port.
        let is_implicit = !has_port_parameter && !names_tcp_host;
        if is_implicit && port != default_port && libpq::has_socket(&socket, default_port) {
            return Err(Error::configuration(
                "the directory in `socket` has a server on port 5432, but another port is \
                 configured, so clients could select different servers; select one with `port=`",
            ));
        }
        return Ok(vec![Endpoint::Socket(socket.into(), port)]);
    }

    let mut hosts = match (hosts, written) {
        (Some(hosts), _) => hosts,
        (None, [only]) if only.name.is_empty() => {
            if env("PGSERVICE").is_some() {
                return Err(Error::configuration(
                    "the URL has no host, and environment variable `PGSERVICE` is not supported: \
                     the SQL driver does not read service files; write the host in the URL",
                ));
            }
            variable_list(env, "PGHOST", Host::from_value, HOSTS)?
        }
        (None, _) => written.iter().map(|host| Host { port: None, ..host.clone() }).collect(),
    };
    let is_unnamed = matches!(&hosts[..], [only] if only.name.is_empty());
    let ips = ips.unwrap_or_else(|| {
        let ips = parse_list(&env("PGHOSTADDR").unwrap_or_default(), parse_ip);
        let usable = ips.filter(|ips| is_unnamed || [1, hosts.len()].contains(&ips.len()));
        usable.unwrap_or_else(|| {
            warnings.push(PGHOSTADDR_IGNORED.to_owned());
            vec![None]
        })
    });
    if is_unnamed {
        hosts.resize(ips.len(), Host::default());
    } else if hosts.len() > 1 && ips.iter().all(Option::is_none) && written.len() == 1 {
        reject_gaps(&hosts)?;
    }
    let ports = one_for_each(&ports, hosts.len(), "ports")?;
    let ips = one_for_each(&ips, hosts.len(), "addresses in `hostaddr`")?;
    let endpoints = hosts.iter().zip(ports).zip(ips).map(|((host, port), ip)| {
        let port = host.port.or(port).unwrap_or(default_port);
        let is_default = host.name.is_empty() && ip.is_none();
        Endpoint::new(if is_default { libpq::default_host(port) } else { &host.name }, port, ip)
    });
    Ok(endpoints.collect())
}

const PGHOSTADDR_IGNORED: &str = "environment variable `PGHOSTADDR` is ignored: it does not have \
                                  one IP address for each host";

/// A single value applies to all hosts.
fn one_for_each<T: Copy>(values: &[T], hosts: usize, what: &str) -> Result<Vec<T>> {
    match values {
        [value] => Ok(vec![*value; hosts]),
        _ if values.len() == hosts => Ok(values.to_vec()),
        _ => Err(Error::configuration(format!(
            "the number of {what} ({}) does not match the number of hosts ({hosts})",
            values.len()
        ))),
    }
}
