//! The checks for PostgreSQL. They need no privileges beyond the defaults.

use lockkit_core::support::{Check, Finding, Survives};

use super::identity::Identity;
use super::incarnation::{self, Found};
use super::standby_names::StandbyNames;
use super::{
    Report, Usage, key_type, non_durable_commits, safe_replication, unknown_replication,
    unsafe_replication, user_schemas,
};
use super::{passes_replication, syncs_commits};
use crate::common::strategy::Strategy;
use crate::server::driver::probe::{Queryable, Values};
use crate::server::error::SqlError;
use crate::server::format::dialect::{Dialect, server_id};
use crate::server::format::sequence::can_advance;

const STORE: &str = "SELECT 'store', system_identifier::text FROM pg_control_system()";

/// The application names of the common WAL archivers.
const ARCHIVERS: [&str; 2] = ["pg_receivewal", "barman_receive_wal"];

/// Lists the readers of the WAL that can acknowledge commits, which backups never do. `state` is
/// null for ordinary users, so the common backup tools are also recognised by name. Only logical
/// consumers connect to a database.
const REPLICATION: &str = "\
SELECT 'standby_names', current_setting('synchronous_standby_names')
UNION ALL SELECT CASE WHEN EXISTS (SELECT FROM pg_stat_get_activity(r.pid) WHERE datid IS NULL)
    THEN 'physical' ELSE 'logical' END, coalesce(application_name, '')
  FROM pg_stat_replication AS r WHERE state IS DISTINCT FROM 'backup'
  AND coalesce(application_name, '') NOT IN ('pg_basebackup', 'barman_streaming_backup')
UNION ALL SELECT 'inactive_slot', slot_name::text FROM pg_replication_slots
  WHERE slot_type = 'physical' AND NOT active AND restart_lsn IS NOT NULL";

fn settings() -> String {
    format!(
        "SELECT 'fsync', current_setting('fsync')
UNION ALL SELECT 'commit', current_setting('synchronous_commit')
UNION ALL SELECT 'writer', ({})::text",
        server_id(Dialect::Postgres)
    )
}

/// Finds the table and its sequence in every schema. `own` marks those that this client uses.
///
/// The schema matters even if locks need no table, because jobs keep their records in it.
fn relations(usage: &Usage) -> String {
    let location = &usage.location;
    let table = location.table.as_str();
    let (own, default_schema) = match &location.schema {
        Some(schema) => (format!("nspname = '{schema}'"), format!("'{schema}'")),
        None => ("pg_table_is_visible(c.oid)".to_owned(), "current_schema()".to_owned()),
    };
    let schemas = format!(
        "WITH r AS (SELECT c.oid, relname, relkind, relpersistence, nspname::text, {own} AS own
  FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
  WHERE relname IN ('{table}', '{table}_fence') AND relkind IN ('r', 'p', 'S')
  AND relpersistence <> 't')
SELECT 'schema', coalesce(
  (SELECT nspname FROM r WHERE own AND relname = '{table}'), {default_schema}::text, '')
UNION ALL SELECT 'found_in', nspname FROM r"
    );
    if !usage.has_table {
        return schemas;
    }
    let can_advance = can_advance("r.oid");
    format!(
        "{schemas}
UNION ALL SELECT 'unlogged', relname::text FROM r WHERE own AND relpersistence = 'u'
UNION ALL SELECT 'no_clock_floor', relname::text FROM r
  WHERE CASE WHEN own AND relkind = 'S' THEN NOT {can_advance} END
UNION ALL SELECT 'cached', relname::text FROM r JOIN pg_sequence ON seqrelid = r.oid
  WHERE own AND seqcache > 1
UNION ALL SELECT 'key_type', format_type(atttypid, NULL) FROM pg_attribute
  WHERE attrelid = (SELECT oid FROM r WHERE own AND relname = '{table}') AND attname = 'name'"
    )
}

pub(super) async fn check(
    session: &mut impl Queryable,
    usage: &Usage,
    pooled: bool,
) -> Result<Report, SqlError> {
    let mut values = Values::default();
    let settings = settings();
    let relations = relations(usage);
    let incarnation = incarnation::postgres_query(usage);
    let user_schemas = user_schemas::query(usage);
    let mut probes = vec![settings.as_str(), STORE, REPLICATION, &relations, &incarnation];
    probes.extend(user_schemas.as_deref());
    values.load(session, &probes).await?;
    let split_table = user_schemas::split_table(&values, &usage.location.table);
    let pools_row_locks = pooled && usage.strategy == Strategy::ForUpdate;
    let findings = [
        Some(replication(&values)),
        fsync(&values),
        if usage.relaxed { None } else { asynchronous_commits(&values) },
        if pools_row_locks { pooled_renewals(&values) } else { None },
        no_clock_floor(&values),
        cached_sequence(&values),
        values.get("key_type").map(key_type),
        split_table.or_else(|| other_schemas(&values, usage)),
    ];
    let [store, writer] = ["store", "writer"].map(|name| values.get(name).map(str::to_owned));
    let identity = Identity { store, writer };
    let standbys = values.all("physical").into_iter().filter(|name| !ARCHIVERS.contains(name));
    let replicas = values.get("standby_names").map(|_| standbys.count() as u64);
    let findings: Vec<_> = findings.into_iter().flatten().collect();
    let survives = Survives {
        restart: syncs_commits(&findings) && !usage.relaxed && values.get("unlogged").is_none(),
        // A primary without standbys passes the check too, but can get an asynchronous one later.
        failover: passes_replication(&findings)
            && !usage.relaxed
            && has_synchronous_standby(&values),
    };
    let incarnation = incarnation::postgres(&values, usage, survives);
    let may_split_table = user_schemas::may_split_table(&values);
    Ok(Report { findings, identity, replicas, may_split_table, incarnation })
}

pub(super) async fn read_incarnation(
    session: &mut impl Queryable,
    usage: &Usage,
) -> Result<Option<Found>, SqlError> {
    let mut values = Values::default();
    values.load(session, &[&incarnation::postgres_query(usage)]).await?;
    Ok(incarnation::postgres(&values, usage, Survives::default()))
}

/// Whether commits wait for a server that can be promoted, even while none is connected.
fn has_synchronous_standby(values: &Values) -> bool {
    let names = StandbyNames::parse(values.get("standby_names").unwrap_or_default());
    let mut archivers = ARCHIVERS.to_vec();
    archivers.extend(values.all("logical"));
    archivers.retain(|name| names.has(name));
    names.admits_more_than(&archivers)
}

fn fsync(values: &Values) -> Option<Finding> {
    let text = "`fsync` is off: if the server's machine crashes, two clients can hold the same \
                key, or the database is corrupted";
    (values.get("fsync")? == "off").then(|| Finding::warning(Check::NoFsync, text, "turn it on"))
}

/// Finds something only behind a pooler. A direct connection changes the setting for its session.
fn asynchronous_commits(values: &Values) -> Option<Finding> {
    let cause = "synchronous_commit = off";
    let remedy = "set it to `on` for this user";
    (values.get("commit")? == "off").then(|| non_durable_commits(cause, remedy))
}

fn pooled_renewals(values: &Values) -> Option<Finding> {
    let text = "with synchronous standbys, a `for-update` renewal needs a second connection: \
                locks are lost if holders use up the pooler's server pool";
    let remedy = "enlarge it, or use the strategy `table`";
    (!values.get("standby_names")?.is_empty())
        .then(|| Finding::warning(Check::Proxy, text, remedy).topic("backend"))
}

fn no_clock_floor(values: &Values) -> Option<Finding> {
    let text = format!(
        "cannot advance the sequence `{}` to the server's clock, so fencing tokens can decrease \
         after a restore or an asynchronous failover",
        values.get("no_clock_floor")?.escape_debug()
    );
    let remedy = "grant UPDATE on it, and define it `AS bigint NO MAXVALUE`";
    Some(Finding::warning(Check::TokenSequence, text, remedy))
}

fn cached_sequence(values: &Values) -> Option<Finding> {
    let text = format!(
        "each session reserves its own values of the sequence `{}`, so a later holder can get a \
         lower fencing token",
        values.get("cached")?.escape_debug()
    );
    Some(Finding::warning(Check::TokenSequence, text, "alter it with `CACHE 1`"))
}

fn replication(values: &Values) -> Finding {
    if values.get("unlogged").is_some() {
        return unsafe_replication(
            "the lock table or its sequence is unlogged, so it is not replicated and a crash resets it",
            "alter it with `SET LOGGED`",
        );
    }
    let Some(names) = values.get("standby_names") else {
        return unknown_replication("SELECT on `pg_stat_replication` and `pg_replication_slots`");
    };
    let names = StandbyNames::parse(names);
    let (mut others, mut standbys): (Vec<_>, Vec<_>) =
        values.all("physical").into_iter().partition(|name| ARCHIVERS.contains(name));
    // An archiver that is listed by name can take its place at any time.
    let absent = ARCHIVERS.into_iter().filter(|name| names.has(name) && !others.contains(name));
    others.extend(absent.collect::<Vec<_>>());
    others.extend(values.all("logical"));
    others.retain(|name| names.admits(name));
    let slots = values.all("inactive_slot").len();
    let has_standbys = !standbys.is_empty() || slots > 0 || names.admits_more_than(&others);
    if has_standbys && names.is_satisfied_by(others.len()) {
        return unsafe_replication(
            "a WAL archiver or logical consumer can acknowledge commits in place of a standby",
            "list only standbys in `synchronous_standby_names`, by name",
        );
    }
    // They compete with the standbys for the synchronous places.
    standbys.extend(others);
    if !has_standbys {
        safe_replication("a primary without standbys")
    } else if !standbys.is_empty() && !names.covers(&standbys, 0) {
        unsafe_replication(
            "the server has an asynchronous standby",
            "make every standby synchronous or a quorum member in `synchronous_standby_names`",
        )
    } else if !names.covers(&standbys, slots) {
        unsafe_replication(
            "an inactive physical replication slot indicates a disconnected asynchronous standby",
            "add the standby to `synchronous_standby_names`, or drop the slot",
        )
    } else if let Some(level @ ("local" | "off")) = values.get("commit") {
        unsafe_replication(
            &format!("`synchronous_commit` is `{level}`, so grants do not wait for a standby"),
            "set it to `on` for this user, and use `durability=full`",
        )
    } else {
        safe_replication(
            "a primary with synchronous replication; a failover must promote the most advanced standby",
        )
    }
}

fn other_schemas(values: &Values, usage: &Usage) -> Option<Finding> {
    let own = values.get("schema").filter(|own| !own.is_empty())?;
    // One example is enough, and keeps the text stable where schemas are created often.
    let other = values.all("found_in").into_iter().filter(|schema| *schema != own).min()?;
    let consequence = if usage.has_table {
        "can hold the same keys and get unrelated fencing tokens"
    } else {
        "keep their own records of jobs, so a job can run twice"
    };
    let text = format!(
        "this client uses the schema `{}`, but the table `{}` or its sequence also exists in the \
         schema `{}`: clients there {consequence}",
        own.escape_debug(),
        usage.location.table.as_str(),
        other.escape_debug(),
    );
    let remedy = "set the same `schema=` on all clients and drop any copy that is then unused, or \
                  give independent applications different `table=` names";
    Some(Finding::warning(Check::DuplicateTable, text, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_standbys_may_satisfy_a_synchronous_commit() {
        let stands_in = "in place of a standby";
        let safe = "Passed";
        for (values, expected) in [
            ("standby_names= physical=pg_receivewal logical=cdc", safe),
            ("standby_names=a physical=a physical=pg_receivewal logical=cdc", safe),
            ("standby_names=pg_receivewal physical=pg_receivewal", safe),
            ("standby_names=pg_receivewal physical=pg_receivewal physical=a", stands_in),
            ("standby_names=* physical=a logical=cdc", stands_in),
            ("standby_names=* physical=pg_receivewal", stands_in),
            ("standby_names=a,barman_receive_wal physical=a", stands_in),
            ("standby_names=2(a,barman_receive_wal) physical=a", safe),
            ("standby_names=2(*) physical=a physical=b physical=pg_receivewal", "asynchronous"),
        ] {
            let found = format!("{:?}", replication(&Values::parse(values)));
            assert!(found.contains(expected), "{values}: {found}");
        }
    }
}
