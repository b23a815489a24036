//! The deployment checks: settings that work, but weaken a guarantee.
//!
//! `ping` and job records emit the findings as warnings, and `servers` returns them to `doctor`.

use lockkit_core::url::Address;
use lockkit_core::{Core, Result};

use crate::client::info::Info;
use crate::client::node::Node;
use crate::contender::single::SinglePrimaryBackend;

/// The topic of findings that have no `doctor` check of their own. Scripts match on topics.
const GENERAL: &str = "backend";

/// What a client uses a server for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    Primary { wait_replicas: u32 },
    RedlockInstance,
}

#[derive(Debug)]
pub(super) struct Finding {
    topic: &'static str,
    /// The cause, its consequence and the remedy.
    text: String,
    at_connect: AtConnect,
    loses_job_records: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AtConnect {
    /// The finding applies to most servers, and the capabilities already state its risk.
    Silent,
    Warning,
    FailoverRisk,
}

impl Finding {
    fn warning(text: impl Into<String>) -> Self {
        let at_connect = AtConnect::Warning;
        Self { topic: GENERAL, text: text.into(), at_connect, loses_job_records: false }
    }

    /// Reports the finding about `server` to a client that is connecting.
    pub(super) fn report(&self, core: &Core, server: &Address) -> Result<()> {
        let message = format!("{server}: {}", self.text);
        match self.at_connect {
            AtConnect::Silent => {}
            AtConnect::Warning => core.warn(message),
            AtConnect::FailoverRisk => core.report_failover_risk(&message)?,
        }
        Ok(())
    }

    /// Converts the finding to an entry of [`Server::dangers`](lockkit_core::Server::dangers).
    pub(super) fn into_danger(self) -> (&'static str, String) {
        (self.topic, self.text)
    }
}

/// Runs the checks of one server.
pub(super) fn check_server(info: &Info, usage: Usage) -> impl Iterator<Item = Finding> {
    let checks: [fn(&Info, Usage) -> Option<Finding>; 5] =
        [info_rejected, eviction, replica, persistence, asynchronous_replicas];
    checks.into_iter().filter_map(move |check| check(info, usage))
}

/// Warns if `node` may forget the job record that was just written to it.
pub(super) fn warn_about_job_records(core: &Core, node: &Node, usage: Usage) {
    let Some(info) = node.latest_info.take() else { return };
    for Finding { text, .. } in check_server(&info, usage).filter(|each| each.loses_job_records) {
        let server = node.address();
        core.warn(format!(
            "a job may run twice or be skipped, because {server} can lose job records: {text}"
        ));
    }
}

fn info_rejected(info: &Info, usage: Usage) -> Option<Finding> {
    let rejection = info.rejection.as_ref()?;
    let (at_connect, consequence) = match usage {
        Usage::Primary { .. } => (AtConnect::Silent, ""),
        Usage::RedlockInstance => {
            (AtConnect::Warning, ", and so is whether it has two addresses and votes twice")
        }
    };
    let text = format!(
        "`INFO` was rejected ({rejection}), so the server's version, role, persistence and \
         eviction policy are unknown{consequence}; allow `INFO` for this user"
    );
    Some(Finding { topic: "rights", at_connect, ..Finding::warning(text) })
}

fn eviction(info: &Info, _: Usage) -> Option<Finding> {
    let policy = info.get("maxmemory_policy");
    if info.get("maxmemory") == "0" || ["", "noeviction"].contains(&policy) {
        return None;
    }
    let text = format!(
        "the server may evict lock keys when its memory is full (`maxmemory-policy {}`), which a \
         holder detects only at its next renewal; use a dedicated server with `noeviction`",
        policy.escape_debug()
    );
    // Records have no expiry, so the `volatile-` policies keep them.
    Some(Finding { loses_job_records: !policy.starts_with("volatile-"), ..Finding::warning(text) })
}

fn replica(info: &Info, _: Usage) -> Option<Finding> {
    let text = "the server is a replica, so it either rejects locks or can lose them; connect to \
                the primary, or through Sentinel";
    (info.get("role") == "slave").then(|| Finding::warning(text))
}

fn persistence(info: &Info, usage: Usage) -> Option<Finding> {
    let text = "the append-only file is disabled (`appendonly no`), so a restart can free held \
                locks; use `appendonly yes` with `appendfsync always`";
    let finding = match usage {
        _ if info.get("aof_enabled") != "0" => return None,
        Usage::Primary { .. } => {
            Finding { topic: "disk", at_connect: AtConnect::Silent, ..Finding::warning(text) }
        }
        Usage::RedlockInstance => Finding::warning(format!(
            "{text}, or for locks alone delay restarts by the longest TTL"
        )),
    };
    Some(Finding { loses_job_records: true, ..finding })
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
    (info.get("connected_slaves").parse::<u32>().ok()? > awaited).then(|| Finding {
        at_connect: AtConnect::FailoverRisk,
        // The failover of a Redlock instance loses only one copy of a record.
        loses_job_records: usage != Usage::RedlockInstance,
        ..Finding::warning(format!(
            "the server has asynchronous replicas that writes do not wait for, so a failover can \
             give a held lock to a second holder; {remedy}"
        ))
    })
}

impl SinglePrimaryBackend {
    pub(super) fn usage(&self) -> Usage {
        Usage::Primary { wait_replicas: self.options.wait_replicas }
    }

    /// Checks that the URL's hosts belong to one deployment. Returns the host that the finding is
    /// about. A client compares the hosts once, because an unresponsive one delays the result.
    pub(super) async fn check_hosts(&self) -> Option<(&Address, Finding)> {
        let topology = &self.client.topology;
        let compare = || topology.separate_hosts(self.core.op_timeout() / 2);
        let (first, second) = self.separate_hosts.get_or_init(compare).await.as_ref()?;
        let (cause, remedy) = match topology.is_cluster() {
            true => ("are nodes of separate clusters", "nodes of one cluster"),
            false => ("monitor unrelated primaries under one name", "sentinels of one primary"),
        };
        let finding = Finding::warning(format!(
            "this host and {first} {cause}, so two clients can hold the same lock; list only \
             {remedy} in the URL"
        ));
        Some((second, Finding { at_connect: AtConnect::FailoverRisk, ..finding }))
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
        for fields in ["", "maxmemory:0\nmaxmemory_policy:allkeys-lru", "connected_slaves:1"] {
            assert!(findings(fields, PRIMARY).is_empty(), "{fields}");
        }
        assert_eq!(check_server(&Info::default(), Usage::RedlockInstance).count(), 0);
    }

    #[test]
    fn each_unsafe_setting_causes_one_finding() {
        use AtConnect::{FailoverRisk, Silent, Warning};
        for (fields, usage, cause, expected) in [
            ("maxmemory_policy:allkeys-lru", PRIMARY, "allkeys-lru", (Warning, true)),
            ("maxmemory_policy:volatile-ttl", PRIMARY, "volatile-ttl", (Warning, false)),
            ("role:slave", PRIMARY, "is a replica", (Warning, false)),
            ("aof_enabled:0", PRIMARY, "appendonly", (Silent, true)),
            ("aof_enabled:0", Usage::RedlockInstance, "appendonly", (Warning, true)),
            ("connected_slaves:2", PRIMARY, "wait_replicas", (FailoverRisk, true)),
            ("connected_slaves:1", Usage::RedlockInstance, "Redlock", (FailoverRisk, false)),
        ] {
            let [finding] = &findings(fields, usage)[..] else { panic!("{fields}") };
            assert!(finding.text.contains(cause), "{finding:?}");
            assert_eq!((finding.at_connect, finding.loses_job_records), expected, "{fields}");
        }
    }
}
