//! The part of a URL before its query: the scheme, the hosts or the socket, and the database.

use std::path::{Path, PathBuf};

use lockkit_core::url::{Address, Authority, ConnectUrl, Params, decode};
use lockkit_core::{Error, Result};

pub(crate) const REDIS_PORT: u16 = 6379;
pub(crate) const SENTINEL_PORT: u16 = 26379;

/// Fewer than three instances tolerate no failure, and each instance adds a request to every
/// operation.
const REDLOCK_INSTANCES: std::ops::RangeInclusive<usize> = 3..=9;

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

/// What a URL selects before its query.
pub(super) struct Location {
    pub(super) servers: Servers,
    /// Holds the user name and password.
    pub(super) authority: Authority,
    pub(super) socket: Option<PathBuf>,
    /// Whether the scheme requires TLS.
    pub(super) tls: bool,
    database: Option<i64>,
}

impl Location {
    pub(super) fn of(url: &ConnectUrl) -> Result<Self> {
        let scheme = url.scheme();
        let servers = match scheme {
            "redis" | "rediss" | "valkey" | "valkeys" => single_server,
            "redis+cluster" | "valkey+cluster" => cluster,
            "redlock" => redlock,
            "redis+sentinel" | "valkey+sentinel" => return Self::of_sentinels(url),
            "redis+unix" | "valkey+unix" | "unix" => return Self::of_socket(url),
            _ => {
                return Err(Error::configuration(format!("`{scheme}:` is not a Redis URL scheme")));
            }
        };
        let authority = Authority::with_folders(url)?;
        Ok(Self {
            servers: servers(&authority, scheme)?,
            database: database_in_path(&authority, scheme)?,
            authority,
            socket: None,
            tls: matches!(scheme, "rediss" | "valkeys"),
        })
    }

    fn of_sentinels(url: &ConnectUrl) -> Result<Self> {
        let authority = Authority::of(url)?;
        let sentinels = authority.addresses(SENTINEL_PORT)?;
        let master = authority.path().map(str::to_owned).ok_or_else(|| {
            Error::configuration(
                "the URL names no primary; use `redis+sentinel://host,host,host/name`, with the \
                 name from `sentinel monitor`",
            )
        })?;
        let servers = Servers::Sentinel { sentinels, master };
        Ok(Self { servers, authority, socket: None, tls: false, database: None })
    }

    /// Parses `unix:/path` or `unix://[user:password@][localhost]/path`.
    fn of_socket(url: &ConnectUrl) -> Result<Self> {
        let scheme = url.scheme();
        let (authority, path) = match url.rest().strip_prefix("//") {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None => ("", url.rest()),
        };
        // Parsed without the path, because an `@` is valid in the name of a socket.
        let authority = Authority::of(&ConnectUrl::parse(&format!("{scheme}://{authority}"))?)?;
        if !matches!(authority.hosts(), "" | "localhost") || !path.starts_with('/') || path == "/" {
            return Err(Error::configuration(format!(
                "`{scheme}:` takes the absolute path of a socket, as in \
                 `{scheme}:///run/redis.sock`"
            )));
        }
        // Errors show the path, so it must not contain a misplaced password.
        if path.contains("@/") {
            return Err(Error::configuration(
                "the URL has an `@` after its first slash; if a slash or an `@` belongs to the \
                 password, write it as `%2F` or `%40`",
            ));
        }
        if path.contains("pass=") || path.contains("password=") {
            return Err(Error::configuration(
                "the socket's path contains a password; write a `?` before the first parameter",
            ));
        }
        let path = PathBuf::from(decode("the socket's path", path)?);
        let servers = Servers::Single(socket_address(&path));
        Ok(Self { servers, authority, socket: Some(path), tls: false, database: None })
    }

    /// Returns the database number from the URL's path or the parameter `db`.
    pub(super) fn database(&self, params: &mut Params) -> Result<i64> {
        // The names in Lettuce and Celery.
        params.alias("db", &["database", "virtual_host"])?;
        let in_query = params.number("db", 0..=i64::MAX.unsigned_abs())?;
        let in_query = in_query.map(|n| i64::try_from(n).unwrap_or(i64::MAX));
        if in_query.zip(self.database).is_some_and(|(in_query, in_path)| in_query != in_path) {
            return Err(Error::configuration(
                "the database is given twice: in the URL's path and as `db`",
            ));
        }
        let database = in_query.or(self.database).unwrap_or(0);
        if matches!(self.servers, Servers::Cluster(_)) && database != 0 {
            return Err(Error::configuration("Redis Cluster supports only database 0"));
        }
        Ok(database)
    }
}

/// The address that names a Unix socket in messages.
pub(super) fn socket_address(path: &Path) -> Address {
    Address { host: path.display().to_string(), port: 0 }
}

fn single_server(authority: &Authority, scheme: &str) -> Result<Servers> {
    // The `redis` crate reads an empty port as the default port.
    let without_port = authority.hosts().strip_suffix(':');
    if let Some(address) = without_port.and_then(|host| Address::parse(host, REDIS_PORT)) {
        return Ok(Servers::Single(address));
    }
    let mut addresses = authority.addresses(REDIS_PORT)?;
    match (addresses.pop(), addresses.len()) {
        (Some(address), 0) => Ok(Servers::Single(address)),
        _ => Err(Error::configuration(format!(
            "`{scheme}:` takes one host; for several hosts, use `redis+sentinel:`, \
             `redis+cluster:` or `redlock:`"
        ))),
    }
}

fn cluster(authority: &Authority, _scheme: &str) -> Result<Servers> {
    authority.addresses(REDIS_PORT).map(Servers::Cluster)
}

fn redlock(authority: &Authority, scheme: &str) -> Result<Servers> {
    let addresses = authority.addresses(REDIS_PORT)?;
    if REDLOCK_INSTANCES.contains(&addresses.len()) {
        return Ok(Servers::Redlock(addresses));
    }
    Err(Error::configuration(format!(
        "`{scheme}:` takes {} to {} independent servers (an odd number is best), but the URL \
         has {}",
        REDLOCK_INSTANCES.start(),
        REDLOCK_INSTANCES.end(),
        addresses.len()
    )))
}

/// Ignores extra slashes around the number, as the `redis` crate does.
fn database_in_path(authority: &Authority, scheme: &str) -> Result<Option<i64>> {
    let path = authority.path().unwrap_or_default().trim_matches('/');
    if path.is_empty() {
        return Ok(None);
    }
    let hint = if path.ends_with("#insecure") {
        "; to skip certificate verification, add `?tls_insecure=true`"
    } else {
        ""
    };
    path.parse().ok().filter(|number| *number >= 0).map(Some).ok_or_else(|| {
        Error::configuration(format!(
            "the URL's path must be a database number, as in `{scheme}://host/0`{hint}"
        ))
    })
}
