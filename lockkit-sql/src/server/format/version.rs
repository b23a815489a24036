//! The statements of the `version` strategy. Each runs as its own transaction.
//!
//! Their meaning is FROZEN: clients of different lockkit versions share one table.

use super::dialect::{Dialect, WRITABLE};
use super::read_many::ReadMany;
use super::statement::Statement;
use crate::common::table::TableName;

/// The statements for one table. The placeholders are `key`, `token`, `label`, `version` (as last
/// read), `ttl` (microseconds) and `from` (the claim token to resume).
#[derive(Debug)]
pub(crate) struct VersionStatements {
    /// Returns the row and the server's time.
    pub(crate) read: Statement,
    /// Returns the columns of `read`, and then the key.
    pub(crate) read_many: ReadMany,
    /// Grants a key that has no row. The version starts at the server's clock, so it exceeds the
    /// versions of a deleted row.
    pub(crate) insert: Statement,
    /// Grants a free key if its version is unchanged, and returns the new version. The server's
    /// clock is its lower bound, so it also exceeds versions lost in a failover or a restore.
    pub(crate) update: Statement,
    /// Extends an unexpired claim. It never shortens the claim, because requests can arrive out of
    /// order. It always changes the row, because MySQL would otherwise not wait for its replica.
    pub(crate) renew: Statement,
    /// Sets an unexpired claim to expire exactly `ttl` from now.
    pub(crate) linger: Statement,
    /// Like `renew`, for the claim whose token is `token` or `from`. Also stores `token` and
    /// `label`, and returns the version. Replacing `from` may shorten the lease.
    pub(crate) resume: Statement,
    pub(crate) release: Statement,
    /// Releases the current claim if the version is unchanged, and `token` is its token or empty.
    pub(crate) force_release: Statement,
    /// Checks the write privilege without changing a row.
    pub(crate) probe: Statement,
}

const PLACEHOLDERS: [&str; 6] = ["key", "token", "label", "version", "ttl", "from"];

/// The SQL fragments that differ between the dialects.
struct Fragments {
    now: &'static str,
    /// The identifier quote.
    quote: &'static str,
    insert: &'static str,
    on_conflict: &'static str,
    /// Evaluates to 1, or fails on a demoted primary.
    guard: &'static str,
    /// The function and the clause that return the new version. Each database uses one of them.
    returning: (&'static str, &'static str),
}

fn fragments(dialect: Dialect) -> Fragments {
    match dialect {
        Dialect::Postgres => Fragments {
            now: "(extract(epoch FROM clock_timestamp()) * 1000000)::bigint",
            quote: "\"",
            insert: "INSERT",
            on_conflict: " ON CONFLICT (name) DO NOTHING",
            guard: "1",
            returning: ("", " RETURNING version"),
        },
        // MySQL's clock is fixed at the start of a statement, even if it waits for a row lock. That
        // is safe: a claim only expires slightly earlier, or is seen as free slightly later.
        Dialect::MySql => Fragments {
            now: "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))",
            quote: "`",
            insert: "INSERT IGNORE",
            on_conflict: "",
            guard: WRITABLE,
            returning: ("LAST_INSERT_ID", ""),
        },
    }
}

impl VersionStatements {
    pub(crate) fn new(dialect: Dialect, table: &TableName) -> Self {
        let Fragments { now, quote, insert, on_conflict, guard, returning: (capture, returning) } =
            fragments(dialect);
        let table = format!("{quote}{}{quote}", table.as_str());
        let columns = format!("version, token, ends, since, label, {now}");
        let new = |text: &str| {
            let text = text.replace("{guard}", guard);
            Statement::new(
                dialect,
                &text.replace("{t}", &table).replace("{now}", now),
                &PLACEHOLDERS,
            )
        };
        let write = |text: &str| new(text).on_row_of_key();
        Self {
            read: new(&format!("SELECT {columns} FROM {{t}} WHERE name = {{key}}")),
            read_many: ReadMany::new(dialect, &columns, &table),
            insert: write(&format!(
                "{insert} INTO {{t}} (name, version, token, label, since, ends) VALUES \
                 ({{key}}, {{now}}, {{token}}, {{label}}, {{now}}, {{now}} + {{ttl}} * {{guard}})\
                 {on_conflict}"
            )).confirmed().not_idempotent(),
            update: write(&format!(
                "UPDATE {{t}} SET version = {capture}(greatest(version + 1, {{now}})), \
                 token = {{token}}, label = {{label}}, since = {{now}}, ends = {{now}} + {{ttl}} \
                 WHERE {{guard}} = 1 AND name = {{key}} \
                 AND version = {{version}} AND ends <= {{now}}{returning}"
            )).confirmed().not_idempotent(),
            renew: write("UPDATE {t} SET ends = greatest(ends + 1, {now} + {ttl}) \
                        WHERE {guard} = 1 AND name = {key} AND token = {token} AND ends > {now}").confirmed(),
            linger: write("UPDATE {t} SET ends = {now} + {ttl} \
                         WHERE {guard} = 1 AND name = {key} AND token = {token} AND ends > {now}").confirmed().not_idempotent(),
            resume: write(&format!(
                "UPDATE {{t}} SET version = {capture}(version), \
                 ends = greatest(CASE token WHEN {{token}} THEN ends + 1 ELSE 0 END, {{now}} + {{ttl}}), \
                 token = {{token}}, label = {{label}} \
                 WHERE {{guard}} = 1 AND name = {{key}} AND token IN ({{token}}, {{from}}) \
                 AND ends > {{now}}{returning}"
            )).confirmed(),
            release: write(&format!(
                "UPDATE {{t}} SET ends = 0, token = '' \
                 WHERE {{guard}} = 1 AND name = {{key}} AND token = {{token}}{}",
                dialect.async_commit()
            )).not_idempotent(),
            force_release: write("UPDATE {t} SET ends = 0, token = '' WHERE {guard} = 1 \
                        AND name = {key} AND version = {version} AND ends > {now} \
                        AND {token} IN ('', token)").not_idempotent(),
            probe: new("UPDATE {t} SET ends = 0 WHERE {guard} = 1 AND name = ''"),
        }
    }
}
