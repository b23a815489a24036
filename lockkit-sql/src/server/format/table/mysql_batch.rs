//! The requests that acquire or release the exclusive claims of many keys in MySQL and MariaDB. The
//! keys must be distinct and sorted.
//!
//! Each statement of a request commits by itself, so an error leaves no transaction open. The first
//! one fails if a row is locked, and the server then skips the others. Its gap locks end before the
//! write begins, so concurrent batches can insert into the same gap without a deadlock. The forced
//! index keeps a statement from locking the rows of other keys.
//!
//! That check cannot see another transaction's gap lock. An insert into such a gap waits for up to a
//! second, and meanwhile keeps the rows of the members before it locked.

use super::BatchClaim;
use super::mysql::{NOW, exclusive_upsert};
use crate::common::table::TableName;
use crate::server::format::batch::SKIP_LOCKED;
use crate::server::format::dialect::{Dialect, WRITABLE};
use crate::server::format::hex::{literal, mysql_list};
use crate::server::format::statement::{Statement, WriteEvidence};

/// The column of [`acquire`] that shows whether the request may have granted the row's claim.
const GRANTED_COLUMN: usize = 8;

/// Grants the `claims` whose keys are free for `ttl` microseconds. Returns the rows of the held keys,
/// including those of the `skipped` claims, like [`acquire_batch`](super::postgres::acquire_batch).
///
/// An upsert cannot return rows, so they are read after its commit. Every grant that the read shows has
/// waited for the replicas: the upsert rewrites a record that an earlier request has stored, and the
/// read omits that of a skipped claim.
pub(crate) fn acquire(
    table: &TableName,
    claims: &[&BatchClaim],
    skipped: &[&BatchClaim],
    ttl: i64,
) -> Statement {
    let mut text = grant(table, claims, ttl).unwrap_or_default();
    text += &format!(
        "SELECT mode, claims, ends, closed, 0, {NOW}, NULL, HEX(name), \
         CAST(since <=> @n AS SIGNED) FROM {} WHERE {} AND ends > {NOW}",
        from(table),
        is_member(&[claims, skipped].concat())
    );
    if !skipped.is_empty() {
        text += &format!(" AND LEFT(claims, 32) NOT IN ({})", tokens(skipped));
    }
    let evidence = WriteEvidence::Column(GRANTED_COLUMN);
    Statement::unprepared(Dialect::MySql, &text).confirmed().with_evidence(evidence)
}

/// The statements that write `claims`, or `None` if there are none.
///
/// A request of several statements cannot be prepared, so variables keep its text short: `@n` is the
/// time, `@e` the expiry, `@r` the part of a record between the token and the label, and `@l` the label
/// that most claims of a client share.
fn grant(table: &TableName, claims: &[&BatchClaim], ttl: i64) -> Option<String> {
    let usual_label = &claims.first()?.label;
    let guarded_expiry = format!("@e*{WRITABLE}");
    let row = |(index, claim): (usize, &&BatchClaim)| {
        let key = literal(Dialect::MySql, claim.key.as_str().as_bytes());
        let BatchClaim { token, label, .. } = claim;
        let label = if label == usual_label { "@l".to_owned() } else { format!("'{label};'") };
        // The upsert itself must have the guard, or a refusal would be logged.
        let ends = if index == 0 { &guarded_expiry } else { "@e" };
        format!("({key},0,'{token}',@n,{ends},@n,CONCAT(closer,@r,{label}))")
    };
    let rows: Vec<_> = claims.iter().enumerate().map(row).collect();
    let upsert = exclusive_upsert(table.as_str(), &rows.join(","));

    // The aggregate locks every row, and has a result even if there is none.
    Some(format!(
        "SELECT MAX(mode), {NOW}, {NOW} + {ttl}, CONCAT(' ', LPAD({NOW} + {ttl}, 16, '0'), \
         ' ', LPAD({NOW}, 16, '0'), ' ', LPAD({NOW}, 19, '0'), ' '), '{usual_label};' \
         INTO @unused, @n, @e, @r, @l FROM {} WHERE {} FOR UPDATE NOWAIT; {upsert}; ",
        from(table),
        is_member(claims)
    ))
}

/// Releases `claims`, and returns the hex-encoded key of each that was still stored.
pub(crate) fn release(table: &TableName, claims: &[&BatchClaim]) -> Statement {
    let from = from(table);
    let is_member = is_member(claims);
    // A claim token is unique, so it need not be paired with its key.
    let is_stored =
        format!("{is_member} AND LEFT(claims, LEAST(ends, 32)) IN ({})", tokens(claims));
    let text = format!(
        "SELECT HEX(name) FROM {from} WHERE {is_stored} FOR UPDATE NOWAIT; \
         UPDATE {from} SET ends = 0 WHERE {WRITABLE} AND {is_stored}"
    );
    Statement::unprepared(Dialect::MySql, &text).not_idempotent()
}

/// Returns the hex-encoded key of a locked row once, and that of any other row twice. It does not see
/// an uncommitted insert.
pub(crate) fn find_locked(table: &TableName, claims: &[&BatchClaim]) -> Statement {
    let select = format!("SELECT HEX(name), mode FROM {} WHERE {}", from(table), is_member(claims));
    Statement::unprepared(Dialect::MySql, &format!("{select} FOR UPDATE {SKIP_LOCKED}; {select}"))
}

fn from(table: &TableName) -> String {
    format!("`{}` FORCE INDEX (PRIMARY)", table.as_str())
}

fn is_member(claims: &[&BatchClaim]) -> String {
    format!("name IN ({})", mysql_list(claims.iter().map(|claim| claim.key.as_str())))
}

fn tokens(claims: &[&BatchClaim]) -> String {
    let tokens: Vec<_> = claims.iter().map(|claim| format!("'{}'", claim.token)).collect();
    tokens.join(",")
}
