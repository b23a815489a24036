//! The statements that renew many claims at once, for the `table` and `version` strategies.
//!
//! They have the conditions and assignments of each strategy's `renew` statement.

use lockkit_core::{Key, Token};

use super::dialect::{Dialect, WRITABLE};
use super::hex::mysql_list;
use super::statement::Statement;
use super::table::{mysql::NOW, postgres::CLOCK};
use crate::common::strategy::Strategy;
use crate::common::table::TableName;

/// MariaDB 10.5 has no `SKIP LOCKED`, and waits for the row instead.
pub(super) const SKIP_LOCKED: &str = "/*!80001 SKIP LOCKED */ /*M!100600 SKIP LOCKED */";

/// Identifies a claim in a batch.
pub(crate) type ClaimId = (Key, Token);

/// Builds the statements for one table. Each `ttl` is in microseconds.
#[derive(Debug)]
pub(crate) struct BatchStatements {
    table: TableName,
    strategy: Strategy,
}

impl BatchStatements {
    pub(crate) fn new(strategy: Strategy, table: &TableName) -> Self {
        Self { table: table.clone(), strategy }
    }

    /// Renews `claims`, whose keys must be distinct, and returns the index of each renewed claim.
    /// It skips locked rows, so it neither waits nor deadlocks.
    pub(crate) fn postgres_renew(&self, claims: &[&ClaimId], ttl: i64) -> Statement {
        let (set, is_held) = if self.strategy == Strategy::Version {
            let set = format!("ends = greatest(t.ends + 1, n.now + {ttl})");
            (set, "t.token = b.token AND t.ends > n.now".to_owned())
        } else {
            let start = "strpos(t.claims, b.token)";
            let end = format!("substr(t.claims, {start} + 33, 16)");
            let set = format!(
                "ends = greatest(t.ends, n.now + {ttl}), claims = overlay(t.claims PLACING \
                 greatest({end}, lpad((n.now + {ttl})::text, 16, '0')) FROM {start} + 33 FOR 16)"
            );
            (set, format!("{start} > 0 AND {end} > lpad(n.now::text, 16, '0')"))
        };
        let keys: Vec<_> = claims.iter().map(|(key, _)| hex::encode(key.as_str())).collect();
        let tokens: Vec<_> = claims.iter().map(|(_, token)| token.to_string()).collect();
        let table = self.table.as_str();
        let keys = keys.join(" ");
        let tokens = tokens.join(" ");
        // The subqueries hide the arrays' length. If the planner knew it, it would prefer a scan of
        // the whole table to the index.
        let text = format!(
            r#"UPDATE "{table}" AS t SET {set}
FROM unnest((SELECT string_to_array('{keys}', ' ')), (SELECT string_to_array('{tokens}', ' ')))
    WITH ORDINALITY AS b (name, token, place),
  LATERAL (SELECT FROM "{table}" AS l WHERE l.name = decode(b.name, 'hex')
    FOR NO KEY UPDATE SKIP LOCKED) AS l, {CLOCK}
WHERE t.name = decode(b.name, 'hex') AND {is_held} RETURNING b.place - 1"#
        );
        Statement::unprepared(Dialect::Postgres, &text).confirmed()
    }

    /// Returns the key and the column with the claim tokens, for each row of `claims` that is
    /// unexpired and not locked.
    pub(crate) fn mysql_find(&self, claims: &[ClaimId]) -> Statement {
        let column = if self.strategy == Strategy::Version { "token" } else { "claims" };
        let keys = mysql_list(claims.iter().map(|(key, _)| key.as_str()));
        let text = format!(
            "SELECT name, {column} FROM `{}` FORCE INDEX (PRIMARY) \
             WHERE name IN ({keys}) AND ends > {NOW} FOR UPDATE {SKIP_LOCKED}",
            self.table.as_str()
        );
        Statement::unprepared(Dialect::MySql, &text)
    }

    /// Renews those `claims` whose claim token is at `offset` in the column that
    /// [`mysql_find`](Self::mysql_find) returns. A common offset lets the server use a binary search
    /// in the list; looking up each row's claim token takes quadratic time.
    ///
    /// The forced index locks only these rows, and in key order, so batches cannot deadlock. Every
    /// matched row changes, so the counts of matched and changed rows are equal.
    pub(crate) fn mysql_renew(&self, claims: &[&ClaimId], offset: usize, ttl: i64) -> Statement {
        let (token, set_record, is_held) = if self.strategy == Strategy::Version {
            ("token".to_owned(), String::new(), format!("ends > {NOW}"))
        } else {
            let start = offset + 1;
            let end = format!("SUBSTRING(claims, {start} + 33, 16)");
            let set = format!(
                ", claims = INSERT(claims, {start} + 33, 16, \
                 GREATEST({end}, LPAD({NOW} + {ttl}, 16, '0')))"
            );
            let is_held = format!("ends > 0 AND {end} > LPAD({NOW}, 16, '0')");
            (format!("SUBSTRING(claims, {start}, 32)"), set, is_held)
        };
        let keys = mysql_list(claims.iter().map(|(key, _)| key.as_str()));
        let pairs =
            mysql_list(claims.iter().map(|(key, token)| format!("{token}{}", key.as_str())));
        let text = format!(
            "UPDATE `{}` FORCE INDEX (PRIMARY) \
             SET ends = GREATEST(ends + 1, {NOW} + {ttl}){set_record} \
             WHERE {WRITABLE} AND name IN ({keys}) AND CONCAT({token}, name) IN ({pairs}) \
             AND {is_held}",
            self.table.as_str()
        );
        Statement::unprepared(Dialect::MySql, &text).confirmed()
    }
}
