//! The list of deployment checks, which connect warnings, `Require` and `doctor` all read.

use std::time::Duration;

use super::status::HostStatus;
use crate::client::majority;
use crate::session::proxy;

/// What the checks know about a client and its cluster.
pub(crate) struct Context<'a> {
    /// The hosts that have responded.
    pub(crate) statuses: &'a [HostStatus],
    /// The number of hosts in the URL.
    pub(crate) hosts: usize,
    pub(crate) ttl: Duration,
    pub(crate) op_timeout: Duration,
}

/// How a client reacts to a finding. `doctor` reports all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Severity {
    /// The host is passed over, or its errors name the cause.
    Unhealthy,
    Warning,
    /// A warning, unless failover safety is required.
    FailoverRisk,
    /// No lock can be acquired safely.
    Fatal,
}

pub(crate) struct Finding {
    /// The name of the check in `doctor`, which scripts match on.
    pub(crate) topic: &'static str,
    pub(crate) severity: Severity,
    /// Unless the host is merely unhealthy, this also makes sense without the host's name.
    pub(crate) text: String,
}

type Check = fn(&HostStatus, &Context<'_>) -> Option<(Severity, String)>;

const CHECKS: [(&str, Check); 7] = [
    ("cluster", separate_clusters),
    ("cluster", standalone_servers),
    ("version", revokes_live_leases),
    ("proxy", slow_proxy),
    ("leader", no_leader),
    ("role", learner),
    ("alarm", alarms),
];

/// Runs all checks on one host.
pub(crate) fn findings(host: &HostStatus, context: &Context<'_>) -> Vec<Finding> {
    let run = |(topic, check): (&'static str, Check)| {
        check(host, context).map(|(severity, text)| Finding { topic, severity, text })
    };
    CHECKS.into_iter().filter_map(run).collect()
}

/// The client can use the cluster of a majority of its hosts, but another client that reaches only
/// the remaining hosts would use theirs.
fn separate_clusters(host: &HostStatus, context: &Context<'_>) -> Option<(Severity, String)> {
    let identified = context.statuses.iter().filter(|other| other.cluster_id != 0);
    let ids = identified.clone().map(|other| other.cluster_id);
    if host.cluster_id == 0 || ids.clone().all(|id| id == host.cluster_id) {
        return None;
    }
    let severity = match majority(ids, context.hosts) {
        Some(id) if id == host.cluster_id => return None,
        Some(_) => Severity::FailoverRisk,
        None => Severity::Fatal,
    };
    let mut hosts: Vec<_> =
        identified.map(|other| format!("{} in {:x}", other.name, other.cluster_id)).collect();
    // The same finding must have the same text, or the warning would be repeated.
    hosts.sort_unstable();
    let text = format!(
        "the URL's hosts belong to separate etcd clusters ({}), which can each grant the same lock; \
         list only the members of one cluster, and check their `--initial-cluster`",
        hosts.join(", ")
    );
    Some((severity, text))
}

/// etcd derives the cluster ID from the members' peer URLs, so every server that runs alone with
/// the default one has this ID.
const STANDALONE_CLUSTER_ID: u64 = 0xcdf8_1819_4e3a_8c32;

fn standalone_servers(host: &HostStatus, context: &Context<'_>) -> Option<(Severity, String)> {
    const TEXT: &str = "the URL lists several hosts, but they report a standalone etcd with the \
        default peer URL; unless they all lead to one server, each can grant the same lock, so join \
        them with `--initial-cluster` or list only one";
    let is_standalone = |host: &HostStatus| host.cluster_id == STANDALONE_CLUSTER_ID;
    let count = context.statuses.iter().filter(|other| is_standalone(other)).count();
    (is_standalone(host) && count > 1).then(|| (Severity::FailoverRisk, TEXT.to_owned()))
}

fn revokes_live_leases(host: &HostStatus, _: &Context<'_>) -> Option<(Severity, String)> {
    const TEXT: &str = "etcd before 3.4.31 or 3.5.13 can revoke live leases when its leader \
        stalls, which lets another client acquire a held lock; upgrade the servers";
    lacks_lease_fix(host.details.as_ref()?.version()).then(|| (Severity::Warning, TEXT.to_owned()))
}

/// See <https://github.com/etcd-io/etcd/issues/15247>.
fn lacks_lease_fix(version: &str) -> bool {
    let numbers = version.split(['.', '-']).map_while(|part| part.parse().ok());
    matches!(numbers.collect::<Vec<u32>>()[..], [3, ..=3, _] | [3, 4, ..=30] | [3, 5, ..=12])
}

/// Behind a gRPC proxy, a renewal needs time for the proxy's delay and two round trips.
const MIN_PROXY_OP_TIMEOUT: Duration =
    proxy::KEEP_ALIVE_DELAY.saturating_add(Duration::from_millis(100));

/// Leaves time to retry a renewal, although the lease's expiry is known only to within a second.
const MIN_PROXY_TTL: Duration = Duration::from_secs(4);

fn slow_proxy(host: &HostStatus, context: &Context<'_>) -> Option<(Severity, String)> {
    let is_too_short = context.ttl < MIN_PROXY_TTL || context.op_timeout < MIN_PROXY_OP_TIMEOUT;
    (host.is_proxy && is_too_short).then(|| {
        let text = format!(
            "the gRPC proxy delays keep-alives, so locks may be lost unless `ttl` is at least \
             {MIN_PROXY_TTL:?} and `op_timeout` at least {MIN_PROXY_OP_TIMEOUT:?}"
        );
        (Severity::Warning, text)
    })
}

fn no_leader(host: &HostStatus, _: &Context<'_>) -> Option<(Severity, String)> {
    (host.details.as_ref()?.leader() == 0)
        .then(|| (Severity::Unhealthy, "has no leader and cannot serve requests".to_owned()))
}

fn learner(host: &HostStatus, _: &Context<'_>) -> Option<(Severity, String)> {
    let is_learner = host.details.as_ref()?.is_learner();
    is_learner.then(|| (Severity::Unhealthy, "is a learner, which does not serve locks".to_owned()))
}

fn alarms(host: &HostStatus, _: &Context<'_>) -> Option<(Severity, String)> {
    let errors = host.details.as_ref()?.errors();
    (!errors.is_empty()).then(|| (Severity::Unhealthy, errors.join("; ").escape_debug().collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_fix_is_recognized_on_each_release_branch() {
        for old in ["3.3.27", "3.4.30", "3.5.0-beta.4", "3.5.12"] {
            assert!(lacks_lease_fix(old), "{old}");
        }
        for other in ["3.4.31", "3.5.13", "3.6.0", "3.10.1", "4.0.0", "", "unknown"] {
            assert!(!lacks_lease_fix(other), "{other}");
        }
    }
}
