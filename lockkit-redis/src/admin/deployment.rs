//! The deployment checks: settings that work, but weaken a guarantee.
//!
//! `ping` and job records emit the findings as warnings, and `servers` returns them to `doctor`.

use lockkit_core::Core;
use lockkit_core::support::{Check, Finding, Level, Status};

use crate::client::info::Info;
use crate::client::node::Node;
use crate::client::refusals::{self, GENERAL};
use crate::contender::single::SinglePrimaryBackend;

/// What a client uses a server for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    Primary { wait_replicas: u32 },
    RedlockInstance,
}

/// Runs the checks of one server that need only `INFO`.
pub(super) fn check_server(info: &Info, usage: Usage) -> impl Iterator<Item = Finding> {
    let checks: [fn(&Info, Usage) -> Option<Finding>; 5] = [
        info_rejected,
        |info, _| refusals::eviction(info),
        |info, _| refusals::replica(info),
        persistence,
        asynchronous_replicas,
    ];
    checks.into_iter().filter_map(move |check| check(info, usage))
}

/// Warns if `node` may forget the job record that was just written to it.
pub(super) fn warn_about_job_records(core: &Core, node: &Node, usage: Usage) {
    let Some(info) = node.latest_info.take() else { return };
    let server = node.address();
    for finding in check_server(&info, usage).filter(|each| loses_job_records(each, usage)) {
        let claim = match finding.status {
            Status::NotChecked => {
                format!("lockkit cannot check whether {server} keeps job records")
            }
            _ => {
                format!("a job may run twice or be skipped, because {server} can lose job records")
            }
        };
        let cause = format!("{claim}: {}", finding.cause);
        let finding = Finding { check: Check::JobRecords, cause, refuses: false, ..finding };
        core.warn_about(&finding.level(Level::Warning));
    }
}

fn loses_job_records(finding: &Finding, usage: Usage) -> bool {
    match finding.check {
        Check::Persistence | Check::Settings | Check::Eviction => true,
        // The failover of a Redlock instance loses only one copy of a record.
        Check::Replication => usage != Usage::RedlockInstance,
        _ => false,
    }
}

fn info_rejected(info: &Info, usage: Usage) -> Option<Finding> {
    let rejection = info.rejection.as_ref()?;
    let (level, consequence) = match usage {
        Usage::Primary { .. } => (Level::Danger, ""),
        Usage::RedlockInstance => {
            (Level::Warning, ", and so is whether it has two addresses and votes twice")
        }
    };
    let cause = format!(
        "`INFO` was rejected ({rejection}), so the server's version, role, persistence and \
         eviction policy are unknown{consequence}"
    );
    let finding = Finding::new(Check::Settings, Status::NotChecked, cause);
    Some(finding.remedy("allow `INFO` for this user").level(level))
}

fn persistence(info: &Info, usage: Usage) -> Option<Finding> {
    let cause =
        "the append-only file is disabled (`appendonly no`), so a restart can free held locks";
    let remedy = "use `appendonly yes` with `appendfsync always`";
    (info.get("aof_enabled") == "0").then(|| match usage {
        // This applies to most servers, and the capabilities already state its risk.
        Usage::Primary { .. } => {
            Finding::warning(Check::Persistence, cause, remedy).level(Level::Danger)
        }
        Usage::RedlockInstance => {
            let remedy = format!("{remedy}, or for locks alone set `grace_period` to the TTL");
            Finding::warning(Check::Persistence, cause, remedy).topic(GENERAL)
        }
    })
}

/// Whether a client can tell that this server has restarted or been promoted.
pub(super) fn grace_period(core: &Core, info: &Info) -> Finding {
    let obstacle = ("the server does not report its `run_id`", "allow `INFO` for this user");
    core.grace_period_finding(info.run_id().is_empty().then_some(obstacle))
}

/// Checks the value of `appendfsync`, which is `None` if the user may not read it. This is only a
/// note, because the default fails the check.
pub(super) fn fsync(policy: Option<&str>) -> Finding {
    let lost = |check, cause| {
        Finding::warning(check, cause, "set `appendfsync always`").level(Level::Note)
    };
    match policy {
        Some("always") => {
            Finding::new(Check::FsyncInterval, Status::Passed, "each write is synced to disk")
        }
        Some("everysec") => lost(
            Check::FsyncInterval,
            "a crash of the host can lose the last second of locks (`appendfsync everysec`)",
        ),
        Some(_) => lost(Check::NoFsync, "a crash of the host can lose locks (`appendfsync no`)"),
        None => {
            let cause = "`appendfsync` is unknown, because `CONFIG GET` is not allowed";
            Finding::new(Check::FsyncInterval, Status::NotChecked, cause)
        }
    }
}

fn asynchronous_replicas(info: &Info, usage: Usage) -> Option<Finding> {
    let (awaited, remedy) = match usage {
        Usage::Primary { wait_replicas } => (
            wait_replicas,
            "check fencing tokens, or set `wait_replicas` to the number of replicas (locks are \
             then unavailable while one is down)",
        ),
        Usage::RedlockInstance => (0, "run Redlock instances without replicas"),
    };
    let cause = "the server has asynchronous replicas that writes do not wait for, so a failover \
                 can give a held lock to a second holder";
    (info.get("connected_slaves").parse::<u32>().ok()? > awaited).then(|| {
        Finding::warning(Check::Replication, cause, remedy)
            .level(Level::FailoverRisk)
            .topic(GENERAL)
    })
}

impl SinglePrimaryBackend {
    pub(super) fn usage(&self) -> Usage {
        Usage::Primary { wait_replicas: self.options.wait_replicas }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRIMARY: Usage = Usage::Primary { wait_replicas: 1 };

    fn findings(fields: &str, usage: Usage) -> Vec<Finding> {
        let safe = "maxmemory:9\nmaxmemory_policy:noeviction\nrole:master\naof_enabled:1";
        check_server(&Info::parse(&format!("{safe}\n{fields}")), usage).collect()
    }

    #[test]
    fn safe_and_unknown_settings_cause_no_finding() {
        for fields in [
            "",
            "maxmemory:0\nmaxmemory_policy:allkeys-lru",
            "maxmemory_policy:volatile-ttl",
            "connected_slaves:1",
        ] {
            assert!(findings(fields, PRIMARY).is_empty(), "{fields}");
        }
        assert_eq!(check_server(&Info::default(), Usage::RedlockInstance).count(), 0);
    }

    #[test]
    fn each_unsafe_setting_causes_one_finding() {
        use Level::{Danger, FailoverRisk, Warning};
        for (fields, usage, cause, expected) in [
            ("maxmemory_policy:allkeys-lru", PRIMARY, "allkeys-lru", (Warning, true)),
            ("role:slave", PRIMARY, "is a replica", (Warning, false)),
            ("aof_enabled:0", PRIMARY, "appendonly", (Danger, true)),
            ("aof_enabled:0", Usage::RedlockInstance, "appendonly", (Warning, true)),
            ("connected_slaves:2", PRIMARY, "wait_replicas", (FailoverRisk, true)),
            ("connected_slaves:1", Usage::RedlockInstance, "Redlock", (FailoverRisk, false)),
        ] {
            let [finding] = &findings(fields, usage)[..] else { panic!("{fields}") };
            assert!(finding.text().contains(cause), "{finding:?}");
            let loses_records = loses_job_records(finding, usage);
            assert_eq!((finding.level, loses_records), expected, "{fields}");
        }
    }
}
