//! The list of deployment checks, which connect warnings, `Require` and `doctor` all read.

use std::time::Duration;

use lockkit_core::support::{Check, Finding, Level, Status};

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

type HostCheck = fn(&HostStatus, &Context<'_>) -> Option<Finding>;

const CHECKS: [HostCheck; 7] = [
    separate_clusters,
    standalone_servers,
    revokes_live_leases,
    slow_proxy,
    no_leader,
    learner,
    alarms,
];

/// Runs all checks on one host. Unless the host is merely unhealthy, a finding also makes sense
/// without the host's name.
pub(crate) fn findings(host: &HostStatus, context: &Context<'_>) -> Vec<Finding> {
    CHECKS.into_iter().filter_map(|check| check(host, context)).collect()
}

/// Returns the reason why no lock can be acquired safely, if there is one.
pub(crate) fn fatal(context: &Context<'_>) -> Option<Finding> {
    if majority(cluster_ids(context), context.hosts).is_some() {
        return None;
    }
    context.statuses.iter().find_map(|host| separate_clusters(host, context))
}

fn cluster_ids<'a>(context: &Context<'a>) -> impl Iterator<Item = u64> + Clone + use<'a> {
    context.statuses.iter().map(|host| host.cluster_id).filter(|id| *id != 0)
}

/// The client can use the cluster of a majority of its hosts, but another client that reaches only
/// the remaining hosts would use theirs.
fn separate_clusters(host: &HostStatus, context: &Context<'_>) -> Option<Finding> {
    if host.cluster_id == 0 || cluster_ids(context).all(|id| id == host.cluster_id) {
        return None;
    }
    let level = match majority(cluster_ids(context), context.hosts) {
        Some(id) if id == host.cluster_id => return None,
        Some(_) => Level::FailoverRisk,
        // This is fatal, but a client that only holds locks would never see the error.
        None => Level::Warning,
    };
    let identified = context.statuses.iter().filter(|other| other.cluster_id != 0);
    let mut hosts: Vec<_> =
        identified.map(|other| format!("{} in {:x}", other.name, other.cluster_id)).collect();
    // The same finding must have the same text, or the warning would be repeated.
    hosts.sort_unstable();
    let cause = format!(
        "the URL's hosts belong to separate etcd clusters ({}), which can each grant the same lock",
        hosts.join(", ")
    );
    let remedy = "list only the members of one cluster, and check their `--initial-cluster`";
    Some(Finding::warning(Check::SeparateStores, cause, remedy).level(level))
}

/// etcd derives the cluster ID from the members' peer URLs, so every server that runs alone with
/// the default one has this ID.
const STANDALONE_CLUSTER_ID: u64 = 0xcdf8_1819_4e3a_8c32;

/// A cluster that has grown from such a server keeps the ID, but its members have distinct ones.
fn standalone_servers(host: &HostStatus, context: &Context<'_>) -> Option<Finding> {
    let cause = "the URL lists several hosts, but they report a standalone etcd with the default \
                 peer URL; unless they all lead to one server, each can grant the same lock";
    let remedy = "join them with `--initial-cluster`, or list only one";
    let is_twin = |other: &&HostStatus| {
        other.cluster_id == STANDALONE_CLUSTER_ID && other.member_id == host.member_id
    };
    (is_twin(&host) && context.statuses.iter().filter(is_twin).count() > 1)
        .then(|| Finding::warning(Check::SeparateStores, cause, remedy).level(Level::FailoverRisk))
}

fn revokes_live_leases(host: &HostStatus, _: &Context<'_>) -> Option<Finding> {
    let Some(details) = &host.details else {
        let cause = "this user may not read the version, and older ones can revoke live leases";
        let finding = Finding::new(Check::LeaseRevocation, Status::NotChecked, cause);
        return Some(finding.remedy("run `lockkit doctor` as an administrator"));
    };
    let cause = "etcd before 3.4.31 or 3.5.13 can revoke live leases when its leader stalls, which \
                 lets another client acquire a held lock";
    lacks_lease_fix(details.version())
        .then(|| Finding::warning(Check::LeaseRevocation, cause, "upgrade the servers"))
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

fn slow_proxy(host: &HostStatus, context: &Context<'_>) -> Option<Finding> {
    let is_too_short = context.ttl < MIN_PROXY_TTL || context.op_timeout < MIN_PROXY_OP_TIMEOUT;
    (host.is_proxy && is_too_short).then(|| {
        let remedy = format!(
            "set `ttl` to at least {MIN_PROXY_TTL:?} and `op_timeout` to at least \
             {MIN_PROXY_OP_TIMEOUT:?}"
        );
        Finding::warning(
            Check::Proxy,
            "the gRPC proxy delays keep-alives, so locks may be lost",
            remedy,
        )
    })
}

/// Such a host is passed over, or its errors name the cause, so a client does not warn about it.
fn unhealthy(topic: &'static str, cause: &str) -> Finding {
    Finding::new(Check::Health, Status::Failed, cause).topic(topic)
}

fn no_leader(host: &HostStatus, _: &Context<'_>) -> Option<Finding> {
    (host.details.as_ref()?.leader() == 0)
        .then(|| unhealthy("leader", "has no leader and cannot serve requests"))
}

fn learner(host: &HostStatus, _: &Context<'_>) -> Option<Finding> {
    let is_learner = host.details.as_ref()?.is_learner();
    is_learner.then(|| unhealthy("role", "is a learner, which does not serve locks"))
}

fn alarms(host: &HostStatus, _: &Context<'_>) -> Option<Finding> {
    let errors = host.details.as_ref()?.errors();
    (!errors.is_empty()).then(|| unhealthy("alarm", &errors.join("; ").escape_debug().to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_of_a_cluster_that_has_grown_from_one_server_are_not_separate() {
        for (member_ids, is_separate) in [([1, 2], false), ([1, 1], true)] {
            let statuses = member_ids.map(|member_id| HostStatus {
                name: String::new(),
                cluster_id: STANDALONE_CLUSTER_ID,
                member_id,
                details: None,
                is_proxy: false,
            });
            let ttl = Duration::from_secs(30);
            let context = Context { statuses: &statuses, hosts: 2, ttl, op_timeout: ttl };
            assert_eq!(standalone_servers(&statuses[0], &context).is_some(), is_separate);
        }
    }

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
