//! The deployments that admit two holders without any failure. A client grants no lock there.

use lockkit_core::support::{Check, Finding, Level};
use lockkit_core::url::Address;

use super::info::Info;

/// The topic of findings that have no `doctor` check of their own. Scripts match on topics.
pub(crate) const GENERAL: &str = "backend";

/// The eviction policy, if the server has a memory limit.
fn eviction_policy(info: &Info) -> Option<&str> {
    (info.get("maxmemory") != "0").then(|| info.get("maxmemory_policy"))
}

/// Whether the server can evict claims, but keeps the keys that have no TTL.
pub(crate) fn evicts_only_volatile_keys(info: &Info) -> bool {
    eviction_policy(info).is_some_and(|policy| policy.starts_with("volatile-"))
}

pub(crate) fn eviction(info: &Info) -> Option<Finding> {
    let policy = eviction_policy(info).filter(|policy| policy.starts_with("allkeys-"))?;
    let cause = format!(
        "the server evicts held locks when its memory is full (`maxmemory-policy {}`)",
        policy.escape_debug()
    );
    Some(Finding::refusal(Check::Eviction, cause, "use `noeviction` or a `volatile-` policy"))
}

pub(crate) fn replica(info: &Info) -> Option<Finding> {
    if !info.is_replica() {
        return None;
    }
    let remedy = "connect to the primary, or through Sentinel";
    let finding = if info.is_writable_replica() {
        let cause = "the server is a replica that accepts writes, so its clients and those of its \
                     primary can hold the same lock";
        Finding::refusal(Check::Replica, cause, remedy)
    } else {
        Finding::warning(Check::Replica, "the server is a replica, so it rejects locks", remedy)
    };
    Some(finding.topic(GENERAL))
}

/// Describes another host of the URL, which belongs to a separate deployment than `first`.
pub(super) fn separate_hosts(first: &Address, is_cluster: bool) -> Finding {
    let (cause, remedy) = if is_cluster {
        ("are nodes of separate clusters", "nodes of one cluster")
    } else {
        ("monitor unrelated primaries under one name", "sentinels of one primary")
    };
    let finding = Finding::refusal(
        Check::SeparateStores,
        format!("this host and {first} {cause}, so two clients can hold the same lock"),
        format!("list only {remedy} in the URL"),
    );
    finding.level(Level::FailoverRisk).topic(GENERAL)
}
