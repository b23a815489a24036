//! The evidence in `INFO` that a server can have lost a watermark.

use std::time::Duration;

use lockkit_core::support::DataLoss;

use crate::client::info::Info;
use crate::client::node::Node;

/// Returns the latest event in which `node` can have lost a key without an expiry.
pub(super) fn latest(node: &Node, info: &Info) -> Option<DataLoss> {
    eviction(node, info).or_else(|| restart(node, info))
}

fn eviction(node: &Node, info: &Info) -> Option<DataLoss> {
    let policy = info.get("maxmemory_policy");
    let evicted: u64 = info.get("evicted_keys").parse().ok()?;
    if evicted == 0 || !policy.starts_with("allkeys-") {
        return None;
    }

    let policy = policy.escape_debug();
    let cause = format!("{} has evicted keys (`maxmemory-policy {policy}`)", node.address());
    Some(DataLoss { age: Duration::ZERO, cause })
}

/// A snapshot that the server has loaded does not help, because it can be older than the watermark.
fn restart(node: &Node, info: &Info) -> Option<DataLoss> {
    if info.get("aof_enabled") != "0" {
        return None;
    }

    let age = Duration::from_secs(info.get("uptime_in_seconds").parse().ok()?);
    let cause = format!(
        "{} started {} s ago without an append-only file (`appendonly no`)",
        node.address(),
        age.as_secs()
    );
    Some(DataLoss { age, cause })
}
