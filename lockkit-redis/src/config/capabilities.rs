//! The guarantees of each deployment, and the failures that break mutual exclusion.

use std::time::Duration;

use lockkit_core::{Capabilities, Consistency, Fencing, LeaseKind};

use super::Servers;
use super::options::{Layout, RedisOptions};

pub(crate) fn capabilities(servers: &Servers, options: &RedisOptions) -> Capabilities {
    let (name, caveat) = match servers {
        Servers::Single(_) => ("redis", STANDALONE),
        Servers::Sentinel { .. } => ("redis+sentinel", SENTINEL),
        Servers::Cluster(_) => ("redis+cluster", CLUSTER),
        Servers::Redlock(_) => ("redlock", REDLOCK),
    };
    let redlock = matches!(servers, Servers::Redlock(_));
    let mut capabilities = Capabilities::new(name, Consistency::Ap(caveat), LeaseKind::Expires);
    capabilities.distributed = true;
    capabilities.smallest_ttl = Duration::from_millis(if redlock { 500 } else { 100 });
    capabilities.fencing =
        if options.fences && !redlock { Fencing::UnlessClockStepsBack } else { Fencing::None };
    capabilities.fair = options.fair && !redlock;
    capabilities.shared = true;
    capabilities.permits = !redlock;
    capabilities.stored_reentrancy = options.stored_reentrancy && !redlock;
    capabilities.inspection = true;
    capabilities.forced_release = true;
    capabilities.push = true;
    capabilities.detach = true;
    let has_one_primary = matches!(servers, Servers::Single(_) | Servers::Sentinel { .. });
    let has_plain_claims = !options.fair && options.layout == Layout::String;
    capabilities.forms_batches = has_one_primary && has_plain_claims && options.wait_replicas == 0;
    // Another library that shares a lock may expect a string. A link in a chain is a fencing token.
    let may_be_shared = options.names.unwrap_or_default().suggests_sharing(&options.prefix);
    capabilities.forms_chains = !redlock && has_plain_claims && !may_be_shared && options.fences;
    capabilities.min_version = Some("5.0");
    capabilities
}

const STANDALONE: &str = "two holders are possible when a restart or failover loses a claim whose \
                          holder does not reach the new server within the grace period, while a \
                          replaced server still acts as primary (unless `wait_replicas` covers \
                          every replica), or when the server's clock steps ahead; the older \
                          holder is notified by its deadline, unless the replaced server keeps \
                          renewing its claim";

const SENTINEL: &str = "two holders are possible when a restart or failover loses a claim whose \
                        holder does not reach the new primary within the grace period, while the \
                        old primary accepts writes from a client that cannot reach the sentinels, \
                        or when a server clock steps ahead; the older holder is notified when it \
                        reaches the new primary, or at its deadline";

const CLUSTER: &str = "two holders are possible when a restart or failover loses a claim whose \
                       holder does not reach the slot's new primary within the grace period, \
                       while a partitioned primary still accepts writes (up to the cluster's node \
                       timeout), or when a server clock steps ahead; the older holder is notified \
                       when it reaches the new primary, or at its deadline";

const REDLOCK: &str = "two holders are possible when enough servers for a second quorum lose a \
                       claim in restarts or failovers and its holder does not reach them within \
                       the grace period, or when their clocks step ahead; the older holder is \
                       notified when it reaches them, or at its deadline";
