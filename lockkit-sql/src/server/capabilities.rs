//! The guarantees of each database and strategy.

use std::time::Duration;

use lockkit_core::{Capabilities, Consistency, Failover, Fencing, LeaseKind};

use crate::common::strategy::Strategy;
use crate::server::config::options::SqlOptions;
use crate::server::format::dialect::Dialect;

pub(crate) fn capabilities(dialect: Dialect, options: &SqlOptions) -> Capabilities {
    let SqlOptions { strategy, relaxed, fences, .. } = *options;
    let consistency = if relaxed { Consistency::Ap(RELAXED) } else { Consistency::Cp(FULL) };
    let mut capabilities = Capabilities::new(dialect.name(), consistency, LeaseKind::Expires);
    capabilities.distributed = true;
    // For a lock that a connection holds, a shorter TTL leaves too little time to open one, and MySQL's
    // idle timeout counts whole seconds.
    capabilities.smallest_ttl = Duration::from_secs(1);
    capabilities.limited_strategy = (strategy != Strategy::Table).then(|| strategy.name());
    capabilities.inspection = true;
    capabilities.forced_release = true;
    capabilities.min_version = Some(match dialect {
        Dialect::Postgres => "10",
        Dialect::MySql => "MySQL 8.0 or MariaDB 10.5",
    });
    match strategy {
        Strategy::Table => {
            capabilities.shared = true;
            capabilities.permits = true;
            capabilities.push = true;
            capabilities.forms_batches = true;
            match dialect {
                Dialect::Postgres => capabilities.fencing = Fencing::Strict,
                Dialect::MySql => capabilities.fencing = Fencing::UnlessClockStepsBack,
            }
        }
        Strategy::Version => {
            capabilities.fencing = Fencing::Strict;
            capabilities.push = dialect == Dialect::MySql;
        }
        Strategy::ForUpdate | Strategy::Advisory => {
            capabilities.lease = LeaseKind::Connection;
            capabilities.consistency = Consistency::Cp(CONNECTION);
            capabilities.inspection = false;
            capabilities.forced_release = false;
            capabilities.push = true;
            capabilities.permits = strategy == Strategy::ForUpdate;
            match dialect {
                Dialect::Postgres => {
                    capabilities.fencing = Fencing::Strict;
                    capabilities.shared = true;
                    capabilities.min_version =
                        Some(if strategy == Strategy::Advisory { "14" } else { "13" });
                }
                Dialect::MySql => {
                    capabilities.fencing = Fencing::UnlessClockStepsBack;
                    capabilities.shared = strategy == Strategy::ForUpdate;
                    capabilities.min_version = Some("MySQL 8.0 or MariaDB 10.6");
                }
            }
        }
    }
    capabilities.linger = capabilities.lease == LeaseKind::Expires;
    capabilities.detach = capabilities.linger;
    if !relaxed && capabilities.lease == LeaseKind::Expires {
        capabilities.failover = Failover::IfSynchronous;
    }
    if relaxed && capabilities.fencing == Fencing::Strict {
        capabilities.fencing = Fencing::UnlessServerCrashes;
    }
    if !fences {
        capabilities.fencing = Fencing::None;
        capabilities.consistency = Consistency::Cp(NO_FENCES);
    }
    capabilities
}

const FULL: &str = "never two holders if commits are durable, replication (if any) is synchronous \
                    and the server's clock does not step ahead; otherwise a detected restart or \
                    failover starts a grace period, and two holders need a lease that outlasts it \
                    or a former primary that still commits";

const CONNECTION: &str = "one holder in the database, and a detected restart or failover starts a \
                          grace period; but a connection that ends while its server keeps running \
                          frees the key before the holder is notified: only the fencing token \
                          protects then";

const NO_FENCES: &str = "one holder in the database, and a detected restart or failover starts a \
                         grace period, which a new process may miss; but a connection that ends \
                         while its server keeps running frees the key before the holder is \
                         notified, a former primary keeps its locks until it is stopped or \
                         read-only, and there is no fencing token";

const RELAXED: &str = "a server crash or a failover loses the last commits, and starts a grace \
                       period if it is detected; two holders are possible with a lease that \
                       outlasts it, while a former primary still commits, or when the server's \
                       clock steps ahead";
