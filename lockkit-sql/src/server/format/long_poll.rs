//! The MySQL request that waits until one of several rows changes.
//!
//! A row's *state* is a number that changes with each grant and release, but not with a renewal.

use std::time::Duration;

use lockkit_core::Key;

use super::hex::mysql_list;
use crate::common::table::TableName;

/// The state of a row of the `table` strategy.
pub(crate) const TABLE_STATE: &str =
    "CAST(CRC32(CONCAT_WS(' ', fence, LENGTH(claims), ends > 0, closed > 0)) AS SIGNED)";

/// The state of a row of the `version` strategy. [`version_state`] computes the same number.
pub(crate) const VERSION_STATE: &str = "version * 2 + (ends > 0)";

pub(crate) fn version_state(version: i64, is_held: bool) -> i64 {
    version.saturating_mul(2).saturating_add(is_held.into())
}

/// Builds a request that reads the `state` of `rows` every `interval`, until one differs from the
/// expected state or about `duration` has elapsed. It then returns the keys whose committed state
/// is still the expected one, and an empty key if the wait ended early.
///
/// Within one statement, only `READ UNCOMMITTED` sees new changes without locking rows. The
/// isolation level applies to that statement alone, so the session keeps no setting.
///
/// A sleeping statement keeps its slot of MySQL's `innodb_thread_concurrency`, which the
/// application's queries need. If the server has that limit, the wait therefore ends at once.
pub(crate) fn wait_for_change(
    table: &TableName,
    state: &str,
    rows: &[(Key, i64)],
    interval: Duration,
    duration: Duration,
) -> String {
    let keys = mysql_list(rows.iter().map(|(key, _)| key.as_str()));
    let pairs = mysql_list(rows.iter().map(|(key, state)| format!("{state} {}", key.as_str())));
    // The optimizer would read a single row only once. The empty name, which is not a valid key,
    // makes the lookup a range scan, and the reference to the tick `n` prevents caching its result.
    let unchanged = format!(
        "FROM `{}` FORCE INDEX (PRIMARY) \
         WHERE name IN ('', {keys}) AND CONCAT({state}, ' ', name) IN ({pairs})",
        table.as_str()
    );
    let ticks = duration.div_duration_f64(interval).ceil();
    let seconds = interval.as_secs_f64();
    format!(
        "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; \
         WITH RECURSIVE `lockkit ticks` (n) AS \
         (SELECT 1 UNION ALL SELECT n + 1 FROM `lockkit ticks` WHERE n < {ticks}) \
         SELECT x'' FROM `lockkit ticks` \
         WHERE IF((SELECT COUNT(*) {unchanged} AND n > 0) < {} \
         /*!80000 OR @@global.innodb_thread_concurrency > 0 */, 1, SLEEP({seconds:.4})) \
         LIMIT 1; \
         SELECT name {unchanged}",
        rows.len()
    )
}
