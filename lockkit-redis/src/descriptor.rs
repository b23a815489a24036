//! Describes this backend to the code that selects one by URL.

use std::sync::Arc;

use lockkit_core::url::{ConnectUrl, Connections, Protection};
use lockkit_core::{Descriptor, Result};

use crate::config::servers::{REDIS_PORT, SENTINEL_PORT};
use crate::config::{self, Config, Servers, Transport};
use crate::lock::RedisLock;

/// Selects [`RedisLock`] for Redis, Valkey and Redlock URLs.
pub const DESCRIPTOR: Descriptor = {
    let mut d = Descriptor::new(SCHEMES, |url| Ok(Arc::new(RedisLock::from_url(url)?)));
    d.location_parameters = &["db"];
    d.variant_parameters = &["fair", "fences", "wait_replicas"];
    d.default_port = |scheme| match scheme.rsplit('+').next() {
        Some("unix") => None,
        Some("sentinel") => Some(SENTINEL_PORT),
        _ => Some(REDIS_PORT),
    };
    d.connections = Some(connections);
    d
};

fn connections(url: &ConnectUrl) -> Result<Connections> {
    let Config { servers, connect, .. } = config::parse_url(url)?;
    let (servers, includes_members) = match servers {
        _ if matches!(connect.transport, Transport::Unix(_)) => (Vec::new(), false),
        Servers::Single(server) => (vec![server], false),
        Servers::Redlock(servers) => (servers, false),
        Servers::Sentinel { sentinels: servers, .. } | Servers::Cluster(servers) => (servers, true),
    };
    let protection = match connect.transport {
        Transport::Tls { verify, .. } => Protection::new(true, verify),
        _ => Protection::Plaintext,
    };
    let remedy = "use `rediss:` or `tls=true`, without `tls_insecure`";
    Ok(Connections { servers, includes_members, protection, remedy })
}

#[rustfmt::skip]
const SCHEMES: &[&str] = &[
    "redis", "rediss", "redis+sentinel", "redis+cluster", "redis+unix",
    "valkey", "valkeys", "valkey+sentinel", "valkey+cluster", "valkey+unix",
    "unix", "redlock",
];
