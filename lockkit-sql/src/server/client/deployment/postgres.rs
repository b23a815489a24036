//! The checks for PostgreSQL. They need no privileges beyond the defaults.

use super::probe::{Queryable, Values};
use super::{Replication, Report, standby_names};
use crate::server::config::location::Location;
use crate::server::error::SqlError;
use crate::server::format::sequence::can_advance;

const FSYNC: &str = "SELECT 'fsync', current_setting('fsync')";

/// Backups, WAL archivers and logical consumers (which connect to a database) are not standbys.
/// `state` is null for ordinary users, so the common tools are also recognised by name.
const REPLICATION: &str = "\
SELECT 'standby_names', current_setting('synchronous_standby_names')
UNION ALL SELECT 'commit', current_setting('synchronous_commit')
UNION ALL SELECT 'standby', coalesce(application_name, '') FROM pg_stat_replication AS r
  WHERE state IS DISTINCT FROM 'backup'
  AND coalesce(application_name, '') NOT IN
    ('pg_basebackup', 'pg_receivewal', 'barman_receive_wal', 'barman_streaming_backup')
  AND EXISTS (SELECT FROM pg_stat_get_activity(r.pid) WHERE datid IS NULL)
UNION ALL SELECT 'inactive_slot', slot_name::text FROM pg_replication_slots
  WHERE slot_type = 'physical' AND NOT active AND restart_lsn IS NOT NULL";

/// Finds the table and its sequence in every schema. `own` marks those that this client uses.
fn relations(location: &Location) -> String {
    let table = location.table.as_str();
    let (own, default_schema) = match &location.schema {
        Some(schema) => (format!("nspname = '{schema}'"), format!("'{schema}'")),
        None => ("pg_table_is_visible(c.oid)".to_owned(), "current_schema()".to_owned()),
    };
    let can_advance = can_advance("r.oid");
    format!(
        "WITH r AS (SELECT c.oid, relname, relkind, relpersistence, nspname::text, {own} AS own
  FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
  WHERE relname IN ('{table}', '{table}_fence') AND relkind IN ('r', 'p', 'S')
  AND relpersistence <> 't')
SELECT 'schema', coalesce(
  (SELECT nspname FROM r WHERE own AND relname = '{table}'), {default_schema}::text, '')
UNION ALL SELECT 'found_in', nspname FROM r
UNION ALL SELECT 'unlogged', relname::text FROM r WHERE own AND relpersistence = 'u'
UNION ALL SELECT 'no_clock_floor', relname::text FROM r
  WHERE CASE WHEN own AND relkind = 'S' THEN NOT {can_advance} END
UNION ALL SELECT 'key_type', format_type(atttypid, NULL) FROM pg_attribute
  WHERE attrelid = (SELECT oid FROM r WHERE own AND relname = '{table}') AND attname = 'name'"
    )
}

pub(super) async fn check(
    session: &mut impl Queryable,
    location: &Location,
) -> Result<Report, SqlError> {
    let mut values = Values::default();
    values.load(session, &[FSYNC, REPLICATION, &relations(location)]).await?;
    let mut report = Report::new(replication(&values));
    report.has_synchronous_standbys =
        values.get("standby_names").is_some_and(|names| !names.is_empty());
    if values.get("fsync") == Some("off") {
        let text = "`fsync` is off: if the server's machine crashes, two clients can hold the \
                    same key, or the database is corrupted";
        report.warnings.push(("disk", text.to_owned()));
    }
    if let Some(sequence) = values.get("no_clock_floor") {
        let text = format!(
            "cannot advance the sequence `{}` to the server's clock, so fencing tokens can \
             decrease after a restore or an asynchronous failover; grant UPDATE on it, and define \
             it `AS bigint NO MAXVALUE`",
            sequence.escape_debug()
        );
        report.warnings.push(("fencing", text));
    }
    report.check_key_type(values.get("key_type"));
    report.warnings.extend(other_schemas(&values, location).map(|text| ("schema", text)));
    Ok(report)
}

fn replication(values: &Values) -> Replication {
    if values.get("unlogged").is_some() {
        return Replication::risk(
            "the lock table or its sequence is unlogged, so it is not replicated and a crash resets it",
            "alter it with `SET LOGGED`",
        );
    }
    let Some(names) = values.get("standby_names") else {
        return Replication::unknown("SELECT on `pg_stat_replication` and `pg_replication_slots`");
    };
    let (standbys, slots) = (values.all("standby"), values.all("inactive_slot").len());
    if standbys.is_empty() && slots == 0 && names.is_empty() {
        Replication::Safe("a primary without standbys")
    } else if !standbys.is_empty() && !standby_names::covers(names, &standbys, 0) {
        Replication::risk(
            "the server has an asynchronous standby",
            "make every standby synchronous or a quorum member in `synchronous_standby_names`",
        )
    } else if !standby_names::covers(names, &standbys, slots) {
        Replication::risk(
            "an inactive physical replication slot indicates a disconnected asynchronous standby",
            "add the standby to `synchronous_standby_names`, or drop the slot",
        )
    } else if let Some(level @ ("local" | "off")) = values.get("commit") {
        Replication::risk(
            &format!("`synchronous_commit` is `{level}`, so grants do not wait for a standby"),
            "set it to `on` for this user, and use `durability=full`",
        )
    } else {
        Replication::Safe(
            "a primary with synchronous replication; a failover must promote the most advanced standby",
        )
    }
}

fn other_schemas(values: &Values, location: &Location) -> Option<String> {
    let own = values.get("schema").filter(|own| !own.is_empty())?;
    // One example is enough, and keeps the text stable where schemas are created often.
    let other = values.all("found_in").into_iter().filter(|schema| *schema != own).min()?;
    Some(format!(
        "this client uses the table `{}` in the schema `{}`, but that table or its sequence also \
         exists in the schema `{}`: clients there can hold the same keys and get unrelated fencing \
         tokens; set the same `schema=` on all clients and drop the unused copy, or give \
         independent applications different `table=` names",
        location.table.as_str(),
        own.escape_debug(),
        other.escape_debug(),
    ))
}
