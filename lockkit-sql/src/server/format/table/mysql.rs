//! The statements of the `table` strategy for MySQL and MariaDB.
//!
//! An upsert locks the conflicting row and sees its latest version at any isolation level.
//! Assignments take effect from left to right. The clock is fixed at the start of a statement, even
//! if it waits for a row lock. That is safe: a claim only expires slightly earlier, or is seen as
//! free slightly later.
//!
//! The columns `closer` and `closed` are the claim token and the expiry of the intent marker.

use super::Templates;
use crate::server::format::dialect::{Dialect, WRITABLE};
use crate::server::format::long_poll::TABLE_STATE;
use crate::server::format::statement::Statement;

/// Omits the rows that another transaction has locked. MariaDB 10.5 cannot, and reads them without waiting.
const UNLESS_LOCKED: &str =
    "/*!80001 FOR UPDATE SKIP LOCKED */ /*M!100600 FOR UPDATE SKIP LOCKED */";

/// The server's clock in microseconds, independent of the session's time zone.
pub(crate) const NOW: &str = "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))";

/// The `claims` column without this claim's record.
const OTHERS: &str = "IF(LOCATE({token}, claims) = 0, claims, INSERT(claims, \
                      LOCATE({token}, claims), LOCATE(';', claims, LOCATE({token}, claims)) \
                      - LOCATE({token}, claims) + 1, ''))";

/// The new claim's values in an upsert. `VALUES` is cheaper than binding a parameter again. The
/// claim token is read from the `closer` column, which the update never assigns: in MariaDB,
/// assigning a `BLOB` column also changes its `VALUES`.
const TOKEN: &str = "VALUES(closer)";
const SINCE: &str = "VALUES(since)";
const ENDS: &str = "VALUES(ends)";

/// The `claims` column with only the new claim's record, which gets the row's fencing token.
const OWN: &str = "INSERT(VALUES(claims), 68, 19, LPAD(fence, 19, '0'))";

/// Builds the values of a new row. In this list, a column name refers to the value just given to that
/// column.
fn new_row() -> String {
    format!(
        "({{key}}, {{mode}}, {{token}}, {NOW}, since + {{ttl}} * {WRITABLE}, LAST_INSERT_ID(since), \
         CONCAT(closer, ' ', LPAD(ends, 16, '0'), ' ', LPAD(since, 16, '0'), ' ', \
         LPAD(since, 19, '0'), ' ', {{label}}, ';'))"
    )
}

/// Builds the [`upsert`] of exclusive claims.
pub(super) fn exclusive_upsert(table: &str, rows: &str) -> String {
    let free = format!("ends <= {SINCE} OR LOCATE({TOKEN}, claims) > 0");
    upsert(table, rows, &free, OWN, ENDS)
}

/// Builds an upsert of `rows`, each like [`new_row`]. For one row, it returns the fencing token through
/// `LAST_INSERT_ID(expression)`, or zero if the key is busy. The affected-row count cannot show that,
/// because it is nonzero for an unchanged row too.
fn upsert(table: &str, rows: &str, free: &str, claims: &str, ends: &str) -> String {
    let has_record = format!("LOCATE({TOKEN}, claims) > 0");
    format!(
        "INSERT INTO `{table}` (name, mode, closer, since, ends, fence, claims) VALUES {rows} \
         ON DUPLICATE KEY UPDATE \
         fence = IF({free}, LAST_INSERT_ID(GREATEST(fence + 1, {SINCE})), fence + LAST_INSERT_ID(0)), \
         claims = IF({free}, {claims}, claims), \
         since = IF({has_record}, {SINCE}, since), \
         mode = IF({has_record}, VALUES(mode), mode), \
         closed = IF({has_record} AND closer = {TOKEN}, 0, closed), \
         ends = IF({has_record}, {ends}, ends)"
    )
}

/// Builds an update of this claim's expiry that matches only while the claim is unexpired.
fn update_expiry(end: &str, ends: &str) -> String {
    format!(
        "UPDATE `{{t}}` SET ends = {ends}, \
         claims = INSERT(claims, LOCATE({{token}}, claims) + 33, 16, {end}) \
         WHERE {WRITABLE} AND name = {{key}} AND ends > 0 AND LOCATE({{token}}, claims) > 0 \
         AND SUBSTRING(claims, LOCATE({{token}}, claims) + 33, 16) > LPAD({NOW}, 16, '0')"
    )
}

/// Builds [`Templates::resume`]. The assignment to `fence` only returns the record's fencing token,
/// which never exceeds that column. The 38 characters after the expiry are the grant time and the
/// fencing token, with their separators.
fn resume(ends: &str) -> String {
    let start = "COALESCE(NULLIF(LOCATE({token}, claims), 0), \
                 LOCATE(CONCAT(';', {from}, ' '), CONCAT(';', claims)))";
    let end = format!("SUBSTRING(claims, {start} + 33, 16)");
    format!(
        "UPDATE `{{t}}` SET ends = {ends}, \
         fence = GREATEST(fence, LAST_INSERT_ID(CAST(SUBSTRING(claims, {start} + 67, 19) AS SIGNED))), \
         claims = CONCAT(LEFT(claims, {start} - 1), {{token}}, ' ', \
         LPAD({NOW} + {{ttl}}, 16, '0'), SUBSTRING(claims, {start} + 49, 38), \
         {{label}}, SUBSTRING(claims, LOCATE(';', claims, {start}))) \
         WHERE {WRITABLE} AND name = {{key}} AND mode = {{mode}} AND ends > {NOW} \
         AND {start} > 0 AND {end} > LPAD({NOW}, 16, '0')"
    )
}

pub(crate) fn templates() -> Templates {
    let has_record = "LOCATE({token}, claims) > 0";
    let already_held = format!("LOCATE({TOKEN}, claims) > 0");
    let others = OTHERS.replace("{token}", TOKEN);
    let row = new_row();
    let acquire = |free: &str, claims: &str, ends: &str| upsert("{t}", &row, free, claims, ends);
    let joined = format!("CONCAT(IF(ends <= {SINCE}, '', {others}), {OWN})");
    // `ends + 1` forces a change, because an update that changes nothing does not
    // wait for a semi-synchronous replica.
    let later = format!("GREATEST(ends + 1, {NOW} + {{ttl}})");
    let count = format!("LENGTH({others}) - LENGTH(REPLACE({others}, ';', ''))");
    let new_end = format!("LPAD({NOW} + {{ttl}}, 16, '0')");
    let old_end = "SUBSTRING(claims, LOCATE({token}, claims) + 33, 16)";
    Templates {
        exclusive: exclusive_upsert("{t}", &row),
        shared: acquire(
            &format!("{already_held} OR closed <= {SINCE} AND (mode = -1 OR ends <= {SINCE})"),
            &joined,
            &format!("GREATEST(ends, {ENDS})"),
        ),
        permit: acquire(
            &format!("ends <= {SINCE} OR mode = VALUES(mode) AND {count} < VALUES(mode)"),
            &joined,
            &format!("GREATEST(ends, {ENDS})"),
        ),
        acquire_existing: Some(format!(
            "UPDATE `{{t}}` SET since = {NOW}, fence = LAST_INSERT_ID(GREATEST(fence + 1, since)), \
             ends = since + {{ttl}}, mode = 0, claims = CONCAT({{token}}, ' ', LPAD(ends, 16, '0'), ' ', \
             LPAD(since, 16, '0'), ' ', LPAD(fence, 19, '0'), ' ', {{label}}, ';') \
             WHERE {WRITABLE} AND name = {{key}} AND ends <= {NOW}"
        )),
        renew: update_expiry(&format!("GREATEST({old_end}, {new_end})"), &later),
        linger: update_expiry(&new_end, &format!("IF(mode = 0, {NOW} + {{ttl}}, {later})")),
        resume: resume(&format!("IF(mode = 0 AND NOT {has_record}, {NOW} + {{ttl}}, {later})")),
        release: format!(
            "UPDATE `{{t}}` SET ends = IF({OTHERS} = '', 0, ends), claims = {OTHERS}, \
             closed = IF(closer = {{token}}, 0, closed) WHERE {WRITABLE} AND name = {{key}} AND {has_record}"
        ),
        // Changes only `ends`, because each changed column is logged twice and the commit waits for
        // the log. The claim's record remains but is ignored while `ends` is 0. `LEFT` then returns
        // an empty string, which matches no claim token and so saves a second condition.
        release_exclusive: format!(
            "UPDATE `{{t}}` SET ends = 0 \
             WHERE {WRITABLE} AND name = {{key}} AND LEFT(claims, LEAST(ends, 32)) = {{token}}"
        ),
        set_intent: format!(
            "UPDATE `{{t}}` SET closed = {NOW} + {{ttl}}, closer = {{token}} \
             WHERE {WRITABLE} AND name = {{key}} AND mode = -1 AND ends > {NOW}"
        ),
        clear_intent: format!(
            "UPDATE `{{t}}` SET closed = 0 \
             WHERE {WRITABLE} AND name = {{key}} AND closer = {{token}} AND closed > 0"
        ),
        read: format!(
            "SELECT mode, claims, ends, closed, 0, {NOW}, {TABLE_STATE} \
             FROM `{{t}}` WHERE name = {{key}}"
        ),
        // The long poll needs no mark in the row.
        watch: String::new(),
        rewrite: format!(
            "UPDATE `{{t}}` SET claims = {{claims}}, ends = {{ends}} \
             WHERE {WRITABLE} AND name = {{key}} AND claims = {{old}} AND ends > 0"
        ),
        // A `DELETE` locks every row that it scans, so the names are selected first. The join omits
        // locked rows, for which the `DELETE` would wait while it keeps the others locked.
        sweep: format!(
            "SELECT HEX(l.name) FROM (SELECT name FROM `{{t}}` \
             WHERE {WRITABLE} AND ends <= {NOW} AND since <= {NOW} - {{ttl}} LIMIT 1000) AS d \
             STRAIGHT_JOIN `{{t}}` AS l FORCE INDEX (PRIMARY) ON l.name = d.name \
             WHERE l.ends <= {NOW} {UNLESS_LOCKED}"
        ),
        probe: format!("UPDATE `{{t}}` SET mode = 0 WHERE {WRITABLE} AND name = ''"),
    }
}

/// Deletes the rows with these hex-encoded `names`, if they are still expired and their last grant
/// is at least `time` microseconds old. The forced index keeps it from locking other rows.
pub(crate) fn delete_expired(table: &str, names: &[String], time: i64) -> Statement {
    let names: Vec<_> = names.iter().map(|name| format!("x'{name}'")).collect();
    let text = format!(
        "DELETE `{table}` FROM `{table}` FORCE INDEX (PRIMARY) \
         WHERE {WRITABLE} AND name IN ({}) AND ends <= {NOW} AND since <= {NOW} - {time}",
        names.join(",")
    );
    Statement::unprepared(Dialect::MySql, &text)
}
