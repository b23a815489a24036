//! Reads `INFO` and detects server configurations that are unsupported or weaken mutual exclusion.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{Error, Result};

use super::durability::Risks;
use super::node::Node;
use super::request::command;
use crate::error::BackendError;
use crate::format::reply;

/// The fields of a reply to `INFO`.
#[derive(Debug, Default)]
pub(crate) struct Info(HashMap<String, String>);

impl Info {
    pub(crate) fn parse(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.trim_end().split_once(':'));
        Self(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Uniquely identifies the server process.
    pub(crate) fn run_id(&self) -> &str {
        self.get("run_id")
    }

    /// The server's version. Valkey also reports the Redis version that it is compatible with.
    pub(crate) fn version(&self) -> Option<String> {
        match (self.get("valkey_version"), self.get("redis_version")) {
            ("", "") => None,
            ("", redis) => Some(redis.to_owned()),
            (valkey, "") => Some(format!("{valkey} (Valkey)")),
            (valkey, redis) => Some(format!("{valkey} (Valkey, compatible with Redis {redis})")),
        }
    }

    fn is_sentinel(&self) -> bool {
        // Valkey has renamed the field.
        ["redis_mode", "server_mode"].iter().any(|name| self.get(name) == "sentinel")
    }

    /// The eviction policy, if the server evicts keys when its memory is full.
    fn eviction(&self) -> Option<&str> {
        let policy = self.get("maxmemory_policy");
        (self.get("maxmemory") != "0" && !["", "noeviction"].contains(&policy)).then_some(policy)
    }

    fn record_risks(&self) -> Risks {
        // Records have no expiry, so the `volatile-` policies keep them.
        let eviction = self.eviction().filter(|policy| !policy.starts_with("volatile-"));
        Risks {
            no_append_only_file: self.get("aof_enabled") == "0",
            eviction: eviction.map(str::to_owned),
            replicas: self.get("connected_slaves").parse().unwrap_or(0),
        }
    }

    /// The value of a field, or an empty string if it is missing.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.get(name).map(String::as_str).unwrap_or_default()
    }
}

/// Runs `INFO` and notes the durability of `node`. Returns `None` if the server rejects the command.
pub(crate) async fn fetch(
    node: &Arc<Node>,
    timeout: Duration,
) -> Result<Option<Info>, BackendError> {
    let replies = node.query(vec![command(&[b"INFO"])], timeout).await?;
    let text = replies.first().and_then(|value| reply::text(value).ok());
    let info = text.map(|text| Info::parse(&text));
    node.durability.set(info.as_ref().map(Info::record_risks).unwrap_or_default());
    Ok(info)
}

/// Since Redis 5, scripts may write after calling `TIME`.
const MIN_MAJOR_VERSION: u32 = 5;

/// Rejects a server that cannot store locks.
pub(crate) fn check_supported(server: &str, info: &Info) -> Result<()> {
    let version = info.get("redis_version");
    let major = version.split('.').next().and_then(|major| major.parse::<u32>().ok());
    if major.is_some_and(|major| major < MIN_MAJOR_VERSION) {
        return Err(Error::configuration(format!(
            "{server} runs Redis {}, but lockkit requires {MIN_MAJOR_VERSION}.0 or later",
            version.escape_debug()
        )));
    }
    if info.is_sentinel() {
        return Err(Error::configuration(format!(
            "{server} is a sentinel and cannot store locks; use \
             `redis+sentinel://host,host,host/name` to discover the primary"
        )));
    }
    Ok(())
}

/// Returns one warning for each unsafe setting.
pub(crate) fn warnings(server: &str, info: &Info, redlock: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(policy) = info.eviction() {
        warnings.push(format!(
            "{server} may evict lock keys when its memory is full (`maxmemory-policy {}`), which \
             a holder detects only at its next renewal; use a dedicated server with `noeviction`",
            policy.escape_debug()
        ));
    }
    if info.get("role") == "slave" {
        warnings.push(format!(
            "{server} is a replica, so it either rejects locks or can lose them; connect to the \
             primary, or through Sentinel",
        ));
    }
    if redlock && info.get("aof_enabled") != "1" {
        warnings.push(format!(
            "{server} has no append-only file (`appendonly no`), so a restart within a TTL loses \
             its claims and can allow two holders; use `appendonly yes` with `appendfsync \
             always`, or delay restarts by the longest TTL",
        ));
    }
    warnings
}

/// Warns about replicas that may lack a granted claim. `awaited` is `wait_replicas`, or `None` for
/// Redlock, which has no such option.
pub(crate) fn asynchronous_replicas(
    server: &str,
    info: &Info,
    awaited: Option<u32>,
) -> Option<String> {
    let replicas: u32 = info.get("connected_slaves").parse().ok()?;
    let remedy = match awaited {
        Some(_) => {
            "check fencing tokens, or set `wait_replicas` to the number of replicas (locks are \
             then unavailable while one is down)"
        }
        None => "run Redlock instances without replicas",
    };
    (replicas > awaited.unwrap_or(0)).then(|| {
        format!(
            "{server} has asynchronous replicas that grants do not wait for, so a failover can \
             give a held lock to a second holder; {remedy}"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEALTHY: &str = "# Server\r\nredis_version:7.0.15\r\nredis_mode:standalone\r\n\
        # Memory\r\nmaxmemory:0\r\nmaxmemory_policy:noeviction\r\nrole:master\r\naof_enabled:0\r\n";

    fn with(name: &str, value: &str) -> Info {
        let mut info = Info::parse(HEALTHY);
        info.0.insert(name.to_owned(), value.to_owned());
        info
    }

    #[test]
    fn a_safe_configuration_causes_no_warnings() {
        let info = Info::parse(HEALTHY);
        assert!(check_supported("s", &info).is_ok());
        assert_eq!(warnings("s", &info, false), Vec::<String>::new());
        assert_eq!(warnings("s", &with("maxmemory_policy", "allkeys-lru"), false).len(), 0);
    }

    #[test]
    fn each_unsafe_setting_causes_a_warning() {
        let mut evicting = with("maxmemory", "1000000");
        for policy in ["allkeys-lru", "volatile-ttl", "allkeys-random"] {
            evicting.0.insert("maxmemory_policy".to_owned(), policy.to_owned());
            assert!(warnings("s", &evicting, false)[0].contains(policy));
        }
        assert!(warnings("s", &with("role", "slave"), false)[0].contains("replica"));
        assert!(warnings("s", &Info::parse(HEALTHY), true)[0].contains("appendonly"));
        assert_eq!(warnings("s", &with("aof_enabled", "1"), true).len(), 0);
    }

    #[test]
    fn old_versions_and_sentinels_are_rejected() {
        assert!(check_supported("s", &with("redis_version", "4.0.14")).is_err());
        assert!(check_supported("s", &with("redis_mode", "sentinel")).is_err());
        assert!(check_supported("s", &with("server_mode", "sentinel")).is_err());
        assert!(check_supported("s", &with("redis_version", "unstable")).is_ok());
    }
}
