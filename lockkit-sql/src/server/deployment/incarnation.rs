//! Reads which incarnation of the database a connection leads to. It needs no privilege.

use std::time::Duration;

use lockkit_core::support::{Identity, Incarnation, Survives};

use super::Usage;
use crate::server::driver::probe::Values;

/// What a server reports about its incarnation, and about the table that records the earlier ones.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Found {
    pub(crate) incarnation: Incarnation,
    pub(crate) records: Records,
}

/// The state of the table. PostgreSQL logs each statement that fails, so it is looked up first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Records {
    /// It is usable, or only a statement can tell.
    Unobstructed,
    /// It is missing, and the user may create it.
    Missing,
    Denied,
}

/// The query, whose times are Unix milliseconds.
///
/// A promotion starts a new timeline, and a checkpoint on that timeline shows its minimum age. From
/// version 15, recovery from a crash resets the statistics, also if the postmaster keeps running. They are
/// expensive to read in earlier versions.
pub(super) fn postgres_query(usage: &Usage) -> String {
    let millis = |time: &str| format!("(extract(epoch FROM {time}) * 1000)::bigint::text");
    let now = millis("clock_timestamp()");
    let started = millis("pg_postmaster_start_time()");
    let recovered = millis("(pg_stat_get_archiver()).stats_reset");
    // The time of a checkpoint is rounded down to a second.
    let checkpoint = millis("checkpoint_time + interval '1 second'");
    let timeline = "left(pg_walfile_name(pg_current_wal_lsn()), 8)";
    let locks = usage.location.table.as_str();
    let records = usage.location.table.watermarks();
    let schema = usage.location.schema.as_ref();
    let schema = schema.map_or_else(|| "current_schema()".to_owned(), |name| format!("'{name}'"));
    format!(
        r#"SELECT name, value FROM (VALUES ('now', {now}), ('started', {started}),
  ('recovered', CASE WHEN current_setting('server_version_num')::int >= 150000 THEN {recovered} END),
  ('timeline', CASE WHEN NOT pg_is_in_recovery()
    THEN (SELECT system_identifier FROM pg_control_system()) || '/' || {timeline} END),
  ('checkpoint', CASE WHEN NOT pg_is_in_recovery() THEN (SELECT {checkpoint} FROM pg_control_checkpoint()
    WHERE upper(lpad(to_hex(timeline_id), 8, '0')) = {timeline}) END),
  ('records', CASE WHEN to_regclass('"{records}"') IS NOT NULL THEN
    (SELECT CASE WHEN bool_and(has_table_privilege(to_regclass('"{records}"'), privilege)) THEN 'usable' END
      FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE']) AS privilege)
    WHEN has_schema_privilege(coalesce(
      (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('"{locks}"')),
      (SELECT oid FROM pg_namespace WHERE nspname = {schema})), 'CREATE') THEN 'missing' END)
) AS v (name, value) WHERE value IS NOT NULL"#
    )
}

/// `survives` describes the locks in a table.
pub(super) fn postgres(values: &Values, usage: &Usage, survives: Survives) -> Option<Found> {
    let time = |name| values.number(name).map(Duration::from_millis);
    let now = time("now")?;
    let started = time("started")?;
    // A clean restart keeps every write, but ends every connection.
    let run = match time("recovered") {
        Some(recovered) if usage.is_held_by_connection() => recovered.max(started),
        Some(recovered) => recovered,
        None => started,
    };

    let incarnation = Incarnation {
        identity: Identity::new(values.get("timeline")?, &run.as_millis().to_string()),
        survives: usage.limit(survives),
        now,
        uptime: now.saturating_sub(run),
        primary_for: now.saturating_sub(time("checkpoint").unwrap_or(now)),
        may_restart_empty: false,
    };
    let records = match values.get("records") {
        Some("usable") => Records::Unobstructed,
        Some(_) => Records::Missing,
        None => Records::Denied,
    };
    Some(Found { incarnation, records })
}

/// `UUID_SHORT` contains the Unix time at which the server started. `Uptime` would give a time that varies
/// by a second.
pub(super) const MYSQL_QUERY: &str = "\
SELECT 'started', CAST((UUID_SHORT() >> 24) & 0xFFFFFFFF AS CHAR) UNION ALL
SELECT 'now', CAST(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) AS CHAR)";

/// `cluster` names the cluster, if every one of its nodes has this client's locks. `survives` describes the
/// locks in a table.
pub(super) fn mysql(
    values: &Values,
    usage: &Usage,
    cluster: Option<&str>,
    survives: Survives,
) -> Option<Found> {
    let now = Duration::from_micros(values.number("now")?);
    let started = values.number("started")?;
    // The start time is rounded down to a second.
    let uptime = now.saturating_sub(Duration::from_secs(started.saturating_add(1)));
    let identity = match cluster {
        Some(cluster) => Identity::new(cluster, ""),
        None => {
            // MariaDB has no `server_uuid`. Its host name can change with a restart, as in a container.
            let uuid = values.get("server_uuid").unwrap_or_default();
            Identity::new(&format!("{}/{uuid}", values.get("server_id")?), &started.to_string())
        }
    };

    let incarnation = Incarnation {
        identity,
        survives: usage.limit(survives),
        now,
        uptime,
        primary_for: Duration::ZERO,
        may_restart_empty: false,
    };
    Some(Found { incarnation, records: Records::Unobstructed })
}

impl Usage {
    /// A lock that a connection holds ends with its server.
    fn limit(&self, survives: Survives) -> Survives {
        if self.is_held_by_connection() { Survives::default() } else { survives }
    }
}
