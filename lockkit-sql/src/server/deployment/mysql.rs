//! The checks for MySQL and MariaDB.

use lockkit_core::support::{Check, Finding, Level, Survives};

use super::identity::Identity;
use super::incarnation::{self, Found};
use super::{
    Report, Usage, key_type, mysql_table, non_durable_commits, safe_replication,
    unknown_replication, unsafe_replication,
};
use super::{passes_replication, syncs_commits};
use crate::common::strategy::Strategy;
use crate::server::driver::probe::{Queryable, Values};
use crate::server::error::SqlError;

/// `SHOW` needs no privilege, and omits the variables that a server does not have.
const SETTINGS: &str = "\
SHOW GLOBAL VARIABLES WHERE variable_name LIKE 'rpl_semi_sync%' OR variable_name IN
  ('log_bin', 'wsrep_on', 'wsrep_provider', 'wsrep_provider_options',
  'group_replication_group_name', 'group_replication_single_primary_mode',
  'innodb_flush_log_at_trx_commit', 'sync_binlog',
  'server_uuid', 'server_id', 'hostname', 'port');
SHOW GLOBAL STATUS WHERE variable_name LIKE 'Rpl_semi_sync%'
  OR variable_name IN ('Slaves_connected', 'Slaves_running', 'wsrep_cluster_state_uuid')";

/// MySQL has neither `Slaves_connected` nor `Slaves_running`. Without the PROCESS privilege, the
/// process list silently omits other users, so the first statement reads a small table that fails
/// without that privilege. A receiver thread is recognised by its state; the applier channel of
/// Group Replication has no such thread.
const COUNT_REPLICAS: &str = "\
SELECT 'privileged', CAST(COUNT(*) AS CHAR) FROM information_schema.innodb_cmp;
SELECT 'slaves_connected', CAST(COUNT(*) AS CHAR) FROM information_schema.processlist
  WHERE command LIKE 'Binlog Dump%';
SELECT 'slaves_running', CAST(COUNT(*) AS CHAR) FROM information_schema.processlist
  WHERE user = 'system user' AND command = 'Connect'
  AND LOWER(state) REGEXP 'source|master|binlog dump|relay log space'";

/// The fallback to asynchronous replication cannot be disabled. A timeout of a day counts as never.
const MIN_FALLBACK_MILLIS: u64 = 86_400_000;

pub(super) async fn check(session: &mut impl Queryable, usage: &Usage) -> Result<Report, SqlError> {
    let mut values = Values::default();
    let table = mysql_table::query(&usage.location.table);
    let mut probes = vec![SETTINGS, incarnation::MYSQL_QUERY];
    if usage.has_table {
        probes.push(&table);
    }
    values.load(session, &probes).await?;
    if replicas(&values).is_none() || values.get("slaves_running").is_none() {
        values.load(session, &[COUNT_REPLICAS]).await?;
    }
    let findings = [
        Some(replication(&values)),
        if is_galera(&values) { ignored_quorum(&values) } else { None },
        values.get("key_type").map(key_type),
        mysql_table::engine(&values, usage.strategy, is_multi_primary(&values)),
        mysql_table::definition(&values, usage),
        local_locks(&values, usage.strategy),
        unsynced_log(&values, "innodb_flush_log_at_trx_commit"),
        // Crash recovery rolls back the transactions that the binary log lacks.
        if has_binary_log(&values) { unsynced_log(&values, "sync_binlog") } else { None },
    ];
    let identity = identity(&values);
    let replicas = if identity.store.is_none() { replicas(&values) } else { None };
    let findings: Vec<_> = findings.into_iter().flatten().collect();
    // A primary without replicas passes the check too, but can get an asynchronous one later.
    let awaits_replicas = SemiSync::enabled(&values).is_some() || identity.store.is_some();
    let is_recoverable = !findings.iter().any(|finding| finding.check == Check::TableEngine);
    let survives = Survives {
        restart: syncs_commits(&findings) && is_recoverable,
        failover: passes_replication(&findings) && awaits_replicas,
    };
    let incarnation = find_incarnation(&values, usage, survives);
    Ok(Report { findings, identity, replicas, may_split_table: false, incarnation })
}

pub(super) async fn read_incarnation(
    session: &mut impl Queryable,
    usage: &Usage,
) -> Result<Option<Found>, SqlError> {
    let mut values = Values::default();
    values.load(session, &[SETTINGS, incarnation::MYSQL_QUERY]).await?;
    Ok(find_incarnation(&values, usage, Survives::default()))
}

fn find_incarnation(values: &Values, usage: &Usage, survives: Survives) -> Option<Found> {
    // Where one node at a time is the primary, the locks of its connections end with its term.
    let is_shared = is_multi_primary(values) || !usage.is_held_by_connection();
    let cluster = if is_shared { identity(values).store } else { None };
    incarnation::mysql(values, usage, cluster.as_deref(), survives)
}

/// Finds a Galera option with which a node goes on committing without a quorum.
fn ignored_quorum(values: &Values) -> Option<Finding> {
    let options = values.get("wsrep_provider_options")?.split(';');
    let (name, _) = options.filter_map(|option| option.split_once('=')).find(|(name, value)| {
        let is_off = ["false", "0", "no", "off"].contains(&&*value.trim().to_ascii_lowercase());
        ["pc.ignore_sb", "pc.ignore_quorum"].contains(&name.trim()) && !is_off
    })?;
    let cause = format!(
        "with `{}`, both sides of a partition accept writes, so two clients can hold the same key",
        name.trim()
    );
    let remedy = "turn it off in `wsrep_provider_options` on every node";
    Some(Finding::warning(Check::SeparateStores, cause, remedy).level(Level::FailoverRisk))
}

fn local_locks(values: &Values, strategy: Strategy) -> Option<Finding> {
    let text = "the server belongs to a multi-primary cluster, where row locks and named locks \
                are local to each node: clients of different nodes can hold the same key";
    (matches!(strategy, Strategy::ForUpdate | Strategy::Advisory) && is_multi_primary(values))
        .then(|| Finding::refusal(Check::LocalLocks, text, "use the strategy `table` or `version`"))
}

/// Checks a `setting` that syncs a log at each commit if it is 1.
fn unsynced_log(values: &Values, setting: &str) -> Option<Finding> {
    (values.number(setting)? != 1)
        .then(|| non_durable_commits(&format!("{setting} is not 1"), "set it to 1"))
}

fn identity(values: &Values) -> Identity {
    let cluster =
        if is_galera(values) { values.get("wsrep_cluster_state_uuid") } else { group_name(values) };
    // MariaDB has no `server_uuid`, and copies of a MySQL data directory share it.
    let server = || {
        let parts = ["server_uuid", "server_id", "hostname", "port"].map(|name| values.get(name));
        parts.iter().any(Option::is_some).then(|| format!("{parts:?}"))
    };
    let store = cluster.map(str::to_owned);
    Identity { writer: store.clone().or_else(server), store }
}

/// The number of connected binary log readers, if it is known.
fn replicas(values: &Values) -> Option<u64> {
    if values.get("log_bin") == Some("OFF") { Some(0) } else { values.number("slaves_connected") }
}

fn is_galera(values: &Values) -> bool {
    values.get("wsrep_on") == Some("ON") && values.get("wsrep_provider") != Some("none")
}

fn has_binary_log(values: &Values) -> bool {
    values.get("log_bin") == Some("ON")
}

/// The Group Replication group that the server belongs to.
fn group_name(values: &Values) -> Option<&str> {
    values.get("group_replication_group_name").filter(|name| !name.is_empty())
}

fn is_multi_primary(values: &Values) -> bool {
    let single_primary = values.get("group_replication_single_primary_mode");
    is_galera(values) || group_name(values).is_some() && single_primary == Some("OFF")
}

fn replication(values: &Values) -> Finding {
    if values.get("log_bin").is_none() {
        return unknown_replication("`SHOW GLOBAL VARIABLES` and `SHOW GLOBAL STATUS`");
    }
    if values.number("slaves_running").is_some_and(|sources| sources > 0) {
        let text = "the server is a writable replica: its clients and those of its source can hold \
                    the same key";
        let remedy = "connect to the source, and set `read_only` on replicas";
        // This is no refusal, because a primary looks the same if its source is read-only, as in an
        // active-passive pair, or sends it only other databases.
        return Finding::warning(Check::Replica, text, remedy).level(Level::FailoverRisk);
    }
    let semi_sync = SemiSync::enabled(values);
    if let Some(risk) = semi_sync.as_ref().and_then(SemiSync::risk) {
        return risk;
    }
    let (Some(replicas), Some(_)) = (replicas(values), values.number("slaves_running")) else {
        return unknown_replication("the PROCESS privilege");
    };
    if replicas > semi_sync.as_ref().map_or(0, |semi_sync| semi_sync.number("clients")) {
        unsafe_replication(
            "the server has an asynchronous replica",
            "enable semi-synchronous replication on the primary and on every replica, with \
             `AFTER_SYNC` and a timeout of at least a day",
        )
    } else if semi_sync.is_some() {
        safe_replication(
            "a primary with semi-synchronous replication; a failover must promote the most \
             advanced replica",
        )
    } else if is_galera(values) || group_name(values).is_some() {
        safe_replication("a member of a cluster that certifies each commit")
    } else {
        safe_replication("a primary without connected replicas")
    }
}

/// The variables of semi-synchronous replication, which exist under two sets of names.
struct SemiSync<'a> {
    values: &'a Values,
    prefix: &'static str,
    /// The setting that keeps commits waiting while no replica is connected.
    keep_waiting: &'static str,
}

impl<'a> SemiSync<'a> {
    fn enabled(values: &'a Values) -> Option<Self> {
        [("rpl_semi_sync_master", "wait_no_slave"), ("rpl_semi_sync_source", "wait_no_replica")]
            .into_iter()
            .map(|(prefix, keep_waiting)| Self { values, prefix, keep_waiting })
            .find(|semi_sync| semi_sync.get("enabled") == Some("ON") && has_binary_log(values))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.values.get(&format!("{}_{name}", self.prefix))
    }

    fn number(&self, name: &str) -> u64 {
        self.get(name).and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    fn risk(&self) -> Option<Finding> {
        let Self { prefix, keep_waiting, .. } = self;
        let conditions = [
            (
                self.number("timeout") < MIN_FALLBACK_MILLIS,
                "becomes asynchronous after a timeout",
                format!("set `{prefix}_timeout` to at least {MIN_FALLBACK_MILLIS}"),
            ),
            (
                self.get(keep_waiting) == Some("OFF"),
                "becomes asynchronous when the replicas disconnect",
                format!("enable `{prefix}_{keep_waiting}`"),
            ),
            // A client that retries can read back its own grant before any replica has it.
            (
                self.get("wait_point") == Some("AFTER_COMMIT"),
                "makes a grant visible before a replica has it",
                format!("set `{prefix}_wait_point` to `AFTER_SYNC`"),
            ),
            (
                self.get("status") != Some("ON"),
                "has become asynchronous",
                "reconnect a semi-synchronous replica".to_owned(),
            ),
        ];
        let risks = conditions.into_iter().filter(|(applies, ..)| *applies);
        let (causes, remedies): (Vec<_>, Vec<_>) =
            risks.map(|(_, cause, remedy)| (cause, remedy)).unzip();
        let cause = format!("semi-synchronous replication {}", causes.first()?);
        Some(unsafe_replication(&cause, &remedies.join(", and ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_condition_of_semi_synchronous_replication_is_checked() {
        let safe = "log_bin=ON slaves_connected=1 ~enabled=ON ~status=ON ~clients=1 \
                    ~timeout=4294967295 ~wait_no_replica=ON ~wait_point=AFTER_SYNC slaves_running=0";
        for (change, expected) in [
            ("", "Passed"),
            ("~enabled=OFF", "an asynchronous replica"),
            ("slaves_connected=2", "an asynchronous replica"),
            ("~timeout=10000", "rpl_semi_sync_source_timeout"),
            ("~wait_no_replica=OFF", "rpl_semi_sync_source_wait_no_replica"),
            ("~wait_point=AFTER_COMMIT", "AFTER_SYNC"),
            ("~timeout=10000 ~wait_point=AFTER_COMMIT", "86400000, and set"),
            ("~status=OFF", "has become asynchronous"),
            ("slaves_running=1", "writable replica"),
            ("slaves_connected=", "PROCESS"),
            ("log_bin=OFF slaves_running=", "PROCESS"),
        ] {
            let text = format!("{change} {safe}").replace('~', "rpl_semi_sync_source_");
            let found = format!("{:?}", replication(&Values::parse(&text)));
            assert!(found.contains(expected), "{change}: {found}");
        }
    }

    #[test]
    fn a_galera_node_must_respect_the_quorum() {
        for (options, is_unsafe) in [
            ("pc.ignore_quorum=false;pc.ignore_sb=false;pc.weight=1", false),
            ("pc.ignore_quorum=false;pc.ignore_sb=TRUE", true),
            ("pc.ignore_quorum=1;pc.ignore_sb=false", true),
        ] {
            let values = Values::parse(&format!("wsrep_provider_options={options}"));
            assert_eq!(ignored_quorum(&values).is_some(), is_unsafe, "{options}");
        }
    }

    #[test]
    fn clusters_are_synchronous_but_their_replicas_are_not() {
        for (cluster, multi_primary) in [
            ("wsrep_on=ON", true),
            ("group_replication_group_name=g group_replication_single_primary_mode=OFF", true),
            ("group_replication_group_name=g group_replication_single_primary_mode=ON", false),
        ] {
            let with = |n| {
                Values::parse(&format!(
                    "{cluster} log_bin=ON slaves_running=0 slaves_connected={n}"
                ))
            };
            assert_eq!(is_multi_primary(&with(0)), multi_primary, "{cluster}");
            assert_eq!(replication(&with(0)).level, Level::Note, "{cluster}");
            assert_eq!(replication(&with(1)).level, Level::FailoverRisk, "{cluster}");
        }
    }
}
