//! Parses a URL into server addresses, connection settings and lock options.

pub(crate) mod capabilities;
pub(crate) mod options;

use std::fmt;
use std::time::Duration;

use lockkit_core::url::{Address, Authority, ConnectUrl, Params, TlsFiles};
use lockkit_core::{Error, Prefix, Result, Settings};
use redis::{ConnectionAddr, ConnectionInfo};

use self::options::{Layout, RedisOptions};

#[derive(Debug, Clone)]
pub(crate) struct Config {
    pub(crate) servers: Servers,
    pub(crate) connect: ConnectOptions,
    pub(crate) settings: Settings,
    pub(crate) options: RedisOptions,
}

impl Config {
    /// Copies the connection settings of the application's `client`.
    pub(crate) fn from_client(
        client: &redis::Client,
        settings: Settings,
        options: RedisOptions,
    ) -> Self {
        let info = client.get_connection_info();
        let (host, port) = match info.addr() {
            ConnectionAddr::Tcp(host, port) => (host.clone(), *port),
            ConnectionAddr::TcpTls { host, port, .. } => (host.clone(), *port),
            // A Unix socket. This address appears only in messages.
            other => (other.to_string(), 0),
        };
        let connect = ConnectOptions {
            database: info.redis_settings().db(),
            client_info: Some(info.clone()),
            ..ConnectOptions::default()
        };
        Self { servers: Servers::Single(Address { host, port }), connect, settings, options }
    }
}

/// The deployment that stores the locks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Servers {
    Single(Address),
    /// The primary that the sentinels monitor under the name `master`.
    Sentinel {
        sentinels: Vec<Address>,
        master: String,
    },
    /// The seed nodes of a cluster.
    Cluster(Vec<Address>),
    /// Independent instances, of which a majority must grant a claim.
    Redlock(Vec<Address>),
}

/// Credentials and transport settings.
#[derive(Clone, Default)]
pub(crate) struct ConnectOptions {
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
    /// Sentinels have their own user accounts.
    pub(crate) sentinel_username: Option<String>,
    pub(crate) sentinel_password: Option<String>,
    pub(crate) database: i64,
    pub(crate) tls: Option<TlsFiles>,
    /// Defaults to `op_timeout`.
    pub(crate) connect_timeout: Option<Duration>,
    /// The settings of the application's `redis::Client`, which replace the credentials and `tls`.
    pub(crate) client_info: Option<ConnectionInfo>,
}

impl fmt::Debug for ConnectOptions {
    /// Omits the credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectOptions")
            .field("database", &self.database)
            .field("tls", &self.tls)
            .field("connect_timeout", &self.connect_timeout)
            .finish_non_exhaustive()
    }
}

const REDIS_PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;

/// Fewer than three instances tolerate no failure, and each instance adds a request to every
/// operation.
const REDLOCK_INSTANCES: std::ops::RangeInclusive<usize> = 3..=9;

pub(crate) fn parse_url(url: &ConnectUrl) -> Result<Config> {
    let scheme = url.scheme().to_owned();
    let authority = Authority::of(url)?;
    let port = if scheme == "redis+sentinel" { SENTINEL_PORT } else { REDIS_PORT };
    let addresses = authority.addresses(port)?;
    let servers = match scheme.as_str() {
        "redis" | "rediss" => Servers::Single(single_address(addresses, &scheme)?),
        "redis+sentinel" => Servers::Sentinel {
            sentinels: addresses,
            master: authority.path().map(str::to_owned).ok_or_else(|| {
                Error::configuration(
                    "the URL names no primary; use `redis+sentinel://host,host,host/name`, with \
                     the name from `sentinel monitor`",
                )
            })?,
        },
        "redis+cluster" => Servers::Cluster(addresses),
        "redlock" => Servers::Redlock(redlock_addresses(addresses)?),
        _ => return Err(Error::configuration(format!("`{scheme}:` is not a Redis URL scheme"))),
    };
    let mut params = url.clone().into_params();
    let settings = Settings::default().read(&mut params)?;
    let connect = parse_connect_options(&mut params, &authority, &scheme)?;
    let options = parse_options(&mut params, &servers)?;
    params.finish(&scheme)?;
    Ok(Config { servers, connect, settings, options })
}

/// Validates a key prefix. Braces would form a hash tag and map a lock's keys to different cluster
/// slots.
pub(crate) fn parse_prefix(prefix: &str) -> Result<Prefix> {
    if prefix.contains(['{', '}']) {
        return Err(Error::configuration(
            "`prefix` must not contain `{` or `}`: braces select the cluster slot, and all keys \
             of a lock must share one slot",
        ));
    }
    Prefix::new(prefix)
}

fn single_address(mut addresses: Vec<Address>, scheme: &str) -> Result<Address> {
    match (addresses.pop(), addresses.len()) {
        (Some(address), 0) => Ok(address),
        _ => Err(Error::configuration(format!(
            "`{scheme}:` takes one host; for several hosts, use `redis+sentinel:`, \
             `redis+cluster:` or `redlock:`"
        ))),
    }
}

fn redlock_addresses(addresses: Vec<Address>) -> Result<Vec<Address>> {
    if REDLOCK_INSTANCES.contains(&addresses.len()) {
        return Ok(addresses);
    }
    Err(Error::configuration(format!(
        "`redlock:` takes {} to {} independent servers (an odd number is best), but the URL has {}",
        REDLOCK_INSTANCES.start(),
        REDLOCK_INSTANCES.end(),
        addresses.len()
    )))
}

fn parse_connect_options(
    params: &mut Params,
    authority: &Authority,
    scheme: &str,
) -> Result<ConnectOptions> {
    let (username, password) = authority.credentials(params)?;
    let uses_sentinel = scheme == "redis+sentinel";
    let (sentinel_username, sentinel_password) = if uses_sentinel {
        (params.text("sentinel_username")?, params.text("sentinel_password")?)
    } else {
        (None, None)
    };
    Ok(ConnectOptions {
        username,
        password,
        sentinel_username,
        sentinel_password,
        database: parse_database(params, authority, scheme)?,
        tls: parse_tls(params, scheme)?,
        connect_timeout: params.duration("connect_timeout")?,
        client_info: None,
    })
}

/// Reads the database number from the URL parameter `db` or the URL's path. With Sentinel, the path
/// is the primary's name instead.
fn parse_database(params: &mut Params, authority: &Authority, scheme: &str) -> Result<i64> {
    let in_query = params.number("db", 0..=i64::MAX.unsigned_abs())?;
    let in_query = in_query.map(|n| i64::try_from(n).unwrap_or(i64::MAX));
    let in_path = match authority.path() {
        Some(path) if scheme != "redis+sentinel" => {
            Some(path.parse::<i64>().ok().filter(|n| *n >= 0).ok_or_else(|| {
                Error::configuration(format!(
                    "the URL's path must be a database number, as in `{scheme}://host/0`"
                ))
            })?)
        }
        _ => None,
    };
    if in_query.is_some() && in_path.is_some() {
        return Err(Error::configuration(
            "the database is given twice: in the URL's path and as `db`",
        ));
    }
    let database = in_query.or(in_path).unwrap_or(0);
    if scheme == "redis+cluster" && database != 0 {
        return Err(Error::configuration("Redis Cluster supports only database 0"));
    }
    Ok(database)
}

fn parse_tls(params: &mut Params, scheme: &str) -> Result<Option<TlsFiles>> {
    let enabled = if scheme == "redis" || scheme == "rediss" {
        scheme == "rediss"
    } else {
        params.flag("tls")?.unwrap_or(false)
    };
    let remedy = if scheme == "redis" { "use `rediss:`" } else { "add `tls=true`" };
    TlsFiles::read(params, enabled, remedy)
}

fn parse_options(params: &mut Params, servers: &Servers) -> Result<RedisOptions> {
    let mut options = RedisOptions::default();
    if let Some(prefix) = params.text_or_empty("prefix") {
        parse_prefix(&prefix)?;
        options.prefix = prefix;
    }
    if matches!(servers, Servers::Redlock(_)) {
        // The remaining options do not apply: the instances share neither a clock nor a queue.
        return Ok(options);
    }
    if let Some(fences) = params.flag("fences")? {
        options.fences = fences;
    }
    if let Some(fair) = params.flag("fair")? {
        options.fair = fair;
    }
    let layouts = [("string", Layout::String), ("hash", Layout::Hash)];
    if let Some(layout) = params.choice("layout", &layouts)? {
        options.layout = layout;
    }
    if let Some(replicas) = params.number("wait_replicas", 1..=99)? {
        options.wait_replicas = u32::try_from(replicas).unwrap_or(u32::MAX);
    }
    if let Some(timeout) = params.duration("wait_timeout")? {
        if options.wait_replicas == 0 {
            return Err(Error::configuration(
                "URL parameter `wait_timeout` requires `wait_replicas`, the number of replicas to \
                 wait for",
            ));
        }
        if timeout.is_zero() {
            return Err(Error::configuration(
                "URL parameter `wait_timeout` must be greater than zero",
            ));
        }
        options.wait_timeout = timeout;
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn config(url: &str) -> Result<Config> {
        parse_url(&ConnectUrl::parse(url)?)
    }

    fn address(host: &str, port: u16) -> Address {
        Address { host: host.to_owned(), port }
    }

    #[test]
    fn every_scheme_is_parsed() {
        let servers = |url| config(url).unwrap().servers;
        assert_eq!(servers("redis://h"), Servers::Single(address("h", 6379)));
        assert_eq!(servers("rediss://[::1]:7000/2"), Servers::Single(address("::1", 7000)));
        assert_eq!(
            servers("redis+sentinel://a,b:1,c/main"),
            Servers::Sentinel {
                sentinels: vec![address("a", 26379), address("b", 1), address("c", 26379)],
                master: "main".to_owned()
            }
        );
        assert_eq!(
            servers("redis+cluster://a,b"),
            Servers::Cluster(vec![address("a", 6379), address("b", 6379)])
        );
        assert_eq!(
            servers("redlock://a,b,c"),
            Servers::Redlock(["a", "b", "c"].map(|host| address(host, 6379)).to_vec())
        );
    }

    #[test]
    fn passwords_are_decoded_and_never_shown() {
        for url in [
            "redis://me%3Atoo:p%40ss%2Fw%23r%3Dd%253D%3F@h/3",
            "redis://h/3?username=me%3Atoo&password=p%40ss%2Fw%23r%3Dd%253D%3F",
        ] {
            let config = config(url).unwrap();
            assert_eq!(config.connect.username.as_deref(), Some("me:too"));
            assert_eq!(config.connect.password.as_deref(), Some("p@ss/w#r=d%3D?"));
            assert_eq!(config.connect.database, 3);
            let debug = format!("{config:?}");
            assert!(!debug.contains("p@ss") && !debug.contains("me:too"), "{debug}");
        }
        assert_eq!(config("redis://:pw@h").unwrap().connect.password.as_deref(), Some("pw"));
    }

    #[test]
    fn invalid_urls_are_rejected_with_a_hint() {
        for (url, hint) in [
            ("redis:h", "redis://localhost"),
            ("redis://", "name:port"),
            ("redis://h:0", "name:port"),
            ("redis://h:x", "name:port"),
            ("redis://a,b", "takes one host"),
            ("redis://h/x", "database number"),
            ("redis://h/1?db=2", "given twice"),
            ("redis://u:p@ss@h", "%40"),
            ("redis://u:p/ss@h", "%2F"),
            ("redis://u@h", "user:password"),
            ("redis://u:p@h?password=q", "given twice"),
            ("redis://h?tls_ca=/x", "rediss:"),
            ("redis+cluster://h?tls_ca=/x", "tls=true"),
            ("rediss://h?tls_cert=/x", "must be set together"),
            ("redis+sentinel://a,b", "names no primary"),
            ("redis+cluster://a/1", "only database 0"),
            ("redlock://a,b", "3 to 9"),
            ("redlock://a,b,a", "listed twice"),
            ("redlock://a,b,c?fair=true", "no parameter `fair`"),
            ("redis://h?prefix=a%7B", "must not contain"),
            ("redis://h?wait_timeout=1s", "wait_replicas"),
            ("redis://h?wait_replicas=1&wait_timeout=0s", "wait_timeout"),
            ("redis://h?layout=list", "`string`, `hash`"),
            ("redis://h?databse=1", "supported parameters:"),
        ] {
            let error = config(url).unwrap_err().to_string();
            assert!(error.contains(hint), "{url}: {error}");
        }
    }

    #[test]
    fn the_prefix_may_be_empty() {
        assert_eq!(config("redis://h?prefix=").unwrap().options.prefix, "");
        assert_eq!(config("redis://h").unwrap().options.prefix, "lockkit:");
    }

    proptest! {
        #[test]
        fn parsing_never_panics(rest in "\\PC*") {
            for scheme in ["redis", "redis+sentinel", "redlock"] {
                if let Ok(url) = ConnectUrl::parse(&format!("{scheme}://{rest}")) {
                    let _ = parse_url(&url);
                }
            }
        }
    }
}
