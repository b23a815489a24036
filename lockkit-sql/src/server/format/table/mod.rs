//! The statements of the `table` strategy. Each runs as its own transaction.
//!
//! Their meaning is FROZEN: clients of different lockkit versions share one table. `claims` holds
//! one record per claim, `token ends since fence label;` (claim token, expiry, grant time, fencing
//! token, label), with `ends` at offset 33 and `fence` at offset 67. A row whose `ends` column is 0
//! is free, regardless of its records.
//!
//! Labels are hex-encoded. In MySQL, a released row can keep its last claim. Clients delete a free row only
//! once its last grant is 10 s old. A waiting writer blocks new readers with an *intent marker*, which
//! expires 2 s after the writer last refreshed it.

pub(crate) mod mysql;
pub(crate) mod mysql_batch;
pub(crate) mod postgres;

use lockkit_core::{Key, Mode};

use super::dialect::Dialect;
use super::read_many::ReadMany;
use super::statement::{Statement, WriteEvidence};
use crate::common::table::TableName;

/// The SQL of one dialect, in which `{t}` is the table name.
pub(crate) type Templates = TableStatements<String>;

/// The statements for one table. The placeholders are `key`, `token`, `mode`, `label` and `ttl`
/// (microseconds), for `resume` also `from`, and for `rewrite` also `old`, `claims` and `ends`.
#[derive(Debug)]
pub(crate) struct TableStatements<S = Statement> {
    /// These three grant the claim unless another one blocks it. A claim that is already held is
    /// granted again with a new lease.
    exclusive: S,
    shared: S,
    permit: S,
    /// Grants a new exclusive claim if the row exists. `None` if that is no faster than the upsert.
    acquire_existing: Option<S>,
    /// Extends an unexpired claim. It never shortens the claim, because requests can arrive out of
    /// order.
    pub(crate) renew: S,
    /// Sets an unexpired claim to expire exactly `ttl` from now.
    pub(crate) linger: S,
    /// Like `renew`, for the claim of this mode whose token is `token` or else `from`. Also stores
    /// `token` and `label` in its record, and returns its fencing token. `from` comes from a ticket,
    /// so it must match only at the start of a record and never inside a label. Replacing it may shorten
    /// the lease.
    pub(crate) resume: S,
    /// Removes a claim's record.
    release: S,
    /// A cheaper release for an exclusive claim, which is the row's only record.
    release_exclusive: S,
    /// Stores the intent marker of a writer that waits for readers.
    pub(crate) set_intent: S,
    pub(crate) clear_intent: S,
    /// Returns `mode`, `claims`, `ends`, `closed`, `waited` and the server's time, and in MySQL
    /// the row's [state](super::long_poll).
    pub(crate) read: S,
    /// Like `read`, and requests release notifications for `ttl`.
    pub(crate) watch: S,
    /// Replaces `claims` and `ends` if `claims` still equals `old`.
    pub(crate) rewrite: S,
    /// Deletes (in MySQL, selects) expired rows whose last grant is older than `ttl`.
    pub(crate) sweep: S,
    /// Checks the write privilege without changing a row.
    pub(crate) probe: S,
}

const PLACEHOLDERS: [&str; 9] =
    ["key", "token", "mode", "label", "ttl", "from", "old", "claims", "ends"];

impl TableStatements {
    pub(crate) fn new(dialect: Dialect, table: &TableName) -> Self {
        let new = |text: String| {
            Statement::new(dialect, &text.replace("{t}", table.as_str()), &PLACEHOLDERS)
        };
        let write = |text| new(text).on_row_of_key();
        let (templates, evidence) = match dialect {
            Dialect::Postgres => (postgres::templates(), WriteEvidence::AffectedRows),
            Dialect::MySql => (mysql::templates(), WriteEvidence::InsertId),
        };
        let upsert = |text| write(text).confirmed().with_evidence(evidence);
        Self {
            exclusive: upsert(templates.exclusive),
            shared: upsert(templates.shared),
            permit: upsert(templates.permit),
            acquire_existing: templates
                .acquire_existing
                .map(|text| write(text).confirmed().not_idempotent()),
            renew: write(templates.renew).confirmed(),
            linger: write(templates.linger).confirmed().not_idempotent(),
            resume: write(templates.resume).confirmed(),
            release: write(templates.release).not_idempotent(),
            release_exclusive: write(templates.release_exclusive).not_idempotent(),
            set_intent: write(templates.set_intent),
            clear_intent: write(templates.clear_intent),
            read: new(templates.read),
            watch: write(templates.watch),
            rewrite: write(templates.rewrite).not_idempotent(),
            sweep: new(templates.sweep),
            probe: new(templates.probe),
        }
    }

    /// The statement that grants a claim of this mode.
    pub(crate) fn acquire(&self, mode: Mode) -> &Statement {
        match mode {
            Mode::Shared => &self.shared,
            Mode::Permit { .. } => &self.permit,
            _ => &self.exclusive,
        }
    }

    /// The faster statement for a key whose row exists, if there is one for this mode.
    pub(crate) fn acquire_existing(&self, mode: Mode) -> Option<&Statement> {
        if mode == Mode::Exclusive { self.acquire_existing.as_ref() } else { None }
    }

    /// The statement that releases a claim of this mode.
    pub(crate) fn release(&self, mode: Mode) -> &Statement {
        if mode == Mode::Exclusive { &self.release_exclusive } else { &self.release }
    }
}

/// Returns the columns of [`TableStatements::read`] with a null state, and then the key.
pub(crate) fn read_many(dialect: Dialect, table: &TableName) -> ReadMany {
    let table = table.as_str();
    let (rest, from) = match dialect {
        Dialect::Postgres => (
            "waited, n.now, NULL::bigint".to_owned(),
            format!(r#""{table}" AS t, {}"#, postgres::CLOCK),
        ),
        Dialect::MySql => (format!("0, {}, NULL", mysql::NOW), format!("`{table}`")),
    };
    ReadMany::new(dialect, &format!("mode, claims, ends, closed, {rest}"), &from)
}

/// An exclusive claim in a batch. Its token and label are hex-encoded, so they need no escaping.
#[derive(Debug)]
pub(crate) struct BatchClaim {
    pub(crate) key: Key,
    pub(crate) token: String,
    pub(crate) label: String,
}
