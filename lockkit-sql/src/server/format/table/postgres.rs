//! The statements of the `table` strategy for PostgreSQL.
//!
//! An upsert locks the conflicting row and sees its latest version, but sees other rows as of the
//! start of the statement. All claims of a key must therefore be in one row.

use super::Templates;
use crate::server::format::dialect::Dialect;
use crate::server::format::sequence::next_token;

/// The server's clock in microseconds. It advances within a statement.
const NOW: &str = "(extract(epoch FROM clock_timestamp()) * 1000000)::bigint";

/// A subquery that reads the clock once, as `n.now`.
pub(crate) const CLOCK: &str =
    "(SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint AS now) AS n";

/// Sends a notification if a waiter has requested one.
const NOTIFY: &str = r#"RETURNING (CASE WHEN t.waited > n.now
  THEN pg_notify('{t}', encode(t.name, 'hex')) END IS NULL)::int::bigint"#;

/// The `claims` column without this claim's record.
const OTHERS: &str = "(CASE WHEN strpos(t.claims, {token}) = 0 THEN t.claims
  ELSE substr(t.claims, 1, strpos(t.claims, {token}) - 1) || substr(t.claims,
    strpos(t.claims, {token}) + strpos(substr(t.claims, strpos(t.claims, {token})), ';')) END)";

/// Builds the upsert. If the row exists, the fencing token is generated again under the row lock,
/// because the first token may be stale after waiting for that lock.
fn acquire(free: &str, claims: &str, ends: &str) -> String {
    let fence = next_token();
    format!(
        r#"INSERT INTO "{{t}}" AS t (name, mode, claims, ends, since)
SELECT {{key}}, {{mode}}, {{token}} || ' ' || lpad((n.now + {{ttl}})::text, 16, '0') || ' '
  || lpad(n.now::text, 16, '0') || ' ' || lpad({fence}::text, 19, '0') || ' '
  || {{label}} || ';', n.now + {{ttl}}, n.now FROM {CLOCK}
ON CONFLICT (name) DO UPDATE SET mode = EXCLUDED.mode, since = EXCLUDED.since, ends = {ends},
  claims = {claims}
    || overlay(EXCLUDED.claims PLACING lpad(nextval('"{{t}}_fence"')::text, 19, '0') FROM 68 FOR 19),
  closed = CASE t.closer WHEN {{token}} THEN 0 ELSE t.closed END
WHERE {free}
RETURNING substr(t.claims, strpos(t.claims, {{token}}) + 67, 19)::bigint"#
    )
}

/// Builds an update that matches only while this claim is unexpired.
fn update_expiry(set: &str) -> String {
    format!(
        r#"UPDATE "{{t}}" AS t SET {set} FROM {CLOCK}
WHERE t.name = {{key}} AND strpos(t.claims, {{token}}) > 0
  AND substr(t.claims, strpos(t.claims, {{token}}) + 33, 16) > lpad(n.now::text, 16, '0')"#
    )
}

/// Builds [`Templates::resume`]. The 38 characters after the expiry are the grant time and the
/// fencing token, with their separators.
fn resume() -> String {
    // The new TTL may end before the expiry that waiters last read.
    let notify = notify_in_assignment();
    let start = "coalesce(nullif(strpos(t.claims, {token}), 0), \
                 strpos(';' || t.claims, ';' || {from} || ' '))";
    let end = format!("substr(t.claims, {start} + 33, 16)");
    format!(
        r#"UPDATE "{{t}}" AS t SET
  ends = CASE t.mode WHEN 0 THEN n.now + {{ttl}} ELSE greatest(t.ends, n.now + {{ttl}}) END,
  claims = overlay(t.claims PLACING {{token}} || ' '
    || lpad((n.now + {{ttl}})::text, 16, '0')
    || substr(t.claims, {start} + 49, 38) || {{label}} || ';'
    FROM {start} FOR strpos(substr(t.claims, {start}), ';')),
  {notify}
FROM {CLOCK} WHERE t.name = {{key}} AND t.mode = {{mode}} AND t.ends > n.now
  AND {start} > 0 AND {end} > lpad(n.now::text, 16, '0')
RETURNING substr(t.claims, strpos(t.claims, {{token}}) + 67, 19)::bigint"#
    )
}

/// Grants exclusive claims on many keys. `keys` (hex-encoded), `tokens` and `labels` (each ending with
/// `;`) are lists, separated by spaces. The keys must be distinct and sorted.
///
/// Returns the rows that it has written, and those that other claims hold. Each has the columns of
/// [`Templates::read`] with a null state, and then the hex-encoded key. A record that an earlier request
/// has stored is not returned, because its commit may be unconfirmed.
///
/// It skips a row that is held or locked. An insert can still wait for another session's uncommitted
/// insert, which fails the statement after a short time. As in [`acquire`], the fencing token of an
/// existing row is generated under its lock.
pub(crate) fn acquire_batch() -> String {
    let advance_sequence = next_token();
    // Table names are lower case, so the common table expressions cannot shadow the lock table.
    format!(
        r#"WITH "Clock" AS (SELECT {NOW} AS now,
  CASE WHEN {advance_sequence} IS NOT NULL THEN set_config('lock_timeout', '50', true) END),
"Batch" AS (SELECT decode(b.name, 'hex') AS name, b.token, b.label
  FROM unnest((SELECT string_to_array({{keys}}, ' ')), (SELECT string_to_array({{tokens}}, ' ')),
    (SELECT string_to_array({{labels}}, ' '))) AS b (name, token, label)),
"Granted" AS (INSERT INTO "{{t}}" AS t (name, mode, claims, ends, since)
SELECT b.name, 0, b.token || ' ' || lpad((n.now + {{ttl}})::text, 16, '0') || ' '
  || lpad(n.now::text, 16, '0') || ' ' || lpad(nextval('"{{t}}_fence"')::text, 19, '0') || ' '
  || b.label, n.now + {{ttl}}, n.now
FROM "Clock" AS n, "Batch" AS b
WHERE coalesce(
  (SELECT true FROM "{{t}}" AS l WHERE l.name = b.name AND l.ends <= n.now
    FOR NO KEY UPDATE SKIP LOCKED),
  (SELECT false FROM "{{t}}" AS e WHERE e.name = b.name), true)
ON CONFLICT (name) DO UPDATE SET mode = 0, since = EXCLUDED.since, ends = EXCLUDED.ends,
  claims = overlay(EXCLUDED.claims PLACING lpad(nextval('"{{t}}_fence"')::text, 19, '0') FROM 68 FOR 19)
WHERE t.ends <= EXCLUDED.since
RETURNING t.*)
SELECT r.mode, r.claims, r.ends, r.closed, r.waited, n.now, NULL::bigint, encode(r.name, 'hex')
FROM "Clock" AS n, LATERAL (SELECT * FROM "Granted" UNION ALL
  SELECT h.* FROM "Batch" AS b, LATERAL (SELECT * FROM "{{t}}" AS h
    WHERE h.name = b.name AND h.ends > n.now AND strpos(h.claims, b.token) = 0 LIMIT 1) AS h
  WHERE b.name NOT IN (SELECT name FROM "Granted")) AS r"#
    )
}

/// Releases exclusive claims on many keys, skips locked rows, and returns the hex-encoded keys that
/// it has released. Its parameters are those of [`acquire_batch`].
///
/// The insert always conflicts with the row that its condition has locked. An `UPDATE` would need a
/// join, and a plan that was cached while the table was small would keep scanning all of it.
pub(crate) fn release_batch() -> String {
    let async_commit = Dialect::Postgres.async_commit();
    format!(
        r#"INSERT INTO "{{t}}" AS t (name, mode, claims, ends, since)
SELECT decode(b.name, 'hex'), 0, '', 0, 0
FROM unnest((SELECT string_to_array({{keys}}, ' ')), (SELECT string_to_array({{tokens}}, ' ')))
  AS b (name, token)
WHERE (SELECT true FROM "{{t}}" AS l WHERE l.name = decode(b.name, 'hex')
  AND left(l.claims, 32) = b.token FOR NO KEY UPDATE SKIP LOCKED) AND (SELECT true{async_commit})
ON CONFLICT (name) DO UPDATE SET claims = '', ends = 0, {}
RETURNING encode(t.name, 'hex')"#,
        notify_in_assignment()
    )
}

/// Like [`NOTIFY`], without the cost of a `RETURNING` row: an assignment that adds zero.
fn notify_in_assignment() -> String {
    format!(
        r#"waited = t.waited + CASE WHEN t.waited > 0 AND t.waited > {NOW}
    THEN (pg_notify('{{t}}', encode(t.name, 'hex')) IS NULL)::int ELSE 0 END"#
    )
}

pub(crate) fn templates() -> Templates {
    let async_commit = Dialect::Postgres.async_commit();
    let has_record = "strpos(t.claims, {token}) > 0";
    let joined = format!("CASE WHEN t.ends <= EXCLUDED.since THEN '' ELSE {OTHERS} END");
    let later = "greatest(t.ends, EXCLUDED.ends)";
    let count = format!("length({OTHERS}) - length(replace({OTHERS}, ';', ''))");
    let own = "overlay(t.claims PLACING {end} FROM strpos(t.claims, {token}) + 33 FOR 16)";
    let new_end = "lpad((n.now + {ttl})::text, 16, '0')";
    let old_end = "substr(t.claims, strpos(t.claims, {token}) + 33, 16)";
    Templates {
        exclusive: acquire(
            &format!("t.ends <= EXCLUDED.since OR {has_record}"),
            "''",
            "EXCLUDED.ends",
        ),
        shared: acquire(
            &format!(
                "{has_record} OR t.closed <= EXCLUDED.since AND (t.mode = -1 OR t.ends <= EXCLUDED.since)"
            ),
            &joined,
            later,
        ),
        permit: acquire(
            &format!("t.ends <= EXCLUDED.since OR t.mode = {{mode}} AND {count} < {{mode}}"),
            &joined,
            later,
        ),
        acquire_existing: None,
        renew: update_expiry(&format!(
            "ends = greatest(t.ends, n.now + {{ttl}}), claims = {}",
            own.replace("{end}", &format!("greatest({old_end}, {new_end})"))
        )),
        // Waiters sleep until the expiry that they last read, so they must hear of an earlier one.
        linger: update_expiry(&format!(
            "ends = CASE t.mode WHEN 0 THEN n.now + {{ttl}} ELSE greatest(t.ends, n.now + {{ttl}}) END, \
             claims = {}",
            own.replace("{end}", new_end)
        )) + " "
            + NOTIFY,
        resume: resume(),
        release: format!(
            r#"UPDATE "{{t}}" AS t SET claims = {OTHERS},
  ends = CASE {OTHERS} WHEN '' THEN 0 ELSE t.ends END,
  closed = CASE t.closer WHEN {{token}} THEN 0 ELSE t.closed END
FROM {CLOCK} WHERE t.name = {{key}} AND {has_record}{async_commit} {NOTIFY}"#
        ),
        release_exclusive: format!(
            r#"UPDATE "{{t}}" AS t SET claims = '', ends = 0,
  closed = CASE t.closer WHEN {{token}} THEN 0 ELSE t.closed END,
  {}
WHERE t.name = {{key}} AND left(t.claims, 32) = {{token}}{async_commit}"#,
            notify_in_assignment()
        ),
        set_intent: format!(
            r#"UPDATE "{{t}}" AS t SET closed = n.now + {{ttl}}, closer = {{token}} FROM {CLOCK}
WHERE t.name = {{key}} AND t.mode = -1 AND t.ends > n.now"#
        ),
        clear_intent: format!(
            r#"UPDATE "{{t}}" AS t SET closed = 0 FROM {CLOCK}
WHERE t.name = {{key}} AND t.closer = {{token}} AND t.closed > 0 {NOTIFY}"#
        ),
        read: format!(
            r#"SELECT t.mode, t.claims, t.ends, t.closed, t.waited, n.now
FROM "{{t}}" AS t, {CLOCK} WHERE t.name = {{key}}"#
        ),
        watch: format!(
            r#"UPDATE "{{t}}" AS t SET waited = greatest(t.waited, n.now + {{ttl}}) FROM {CLOCK}
WHERE t.name = {{key}} RETURNING t.mode, t.claims, t.ends, t.closed, t.waited, n.now"#
        ),
        rewrite: format!(
            r#"UPDATE "{{t}}" AS t SET claims = {{claims}}, ends = {{ends}} FROM {CLOCK}
WHERE t.name = {{key}} AND t.claims = {{old}} {NOTIFY}"#
        ),
        // With a join, a plan that was made for a small table would take quadratic time.
        sweep: format!(
            r#"DELETE FROM "{{t}}" WHERE name = ANY (ARRAY(SELECT d.name FROM "{{t}}" AS d, {CLOCK}
  WHERE d.ends <= n.now AND d.since <= n.now - {{ttl}} LIMIT 1000 FOR UPDATE OF d SKIP LOCKED))"#
        ),
        probe: r#"UPDATE "{t}" SET mode = 0 WHERE name = ''"#.to_owned(),
    }
}
