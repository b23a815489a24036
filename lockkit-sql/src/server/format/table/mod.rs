//! The statements of the `table` strategy. Each runs as its own transaction.
//!
//! Their meaning is FROZEN: clients of different lockkit versions share one table. `claims` holds
//! one record per claim, `token ends since fence label;` (claim token, expiry, grant time, fencing
//! token, label), with `ends` at offset 33 and `fence` at offset 67. A row whose `ends` column is 0
//! is free, regardless of its records.

pub(crate) mod mysql;
pub(crate) mod mysql_batch;
pub(crate) mod postgres;

use lockkit_core::{Key, Mode};

use super::dialect::Dialect;
use super::statement::{Statement, WriteEvidence};
use crate::common::table::TableName;

/// The SQL of one dialect. The placeholders are `key`, `token`, `mode`, `label` and `ttl`
/// (microseconds), for `resume` also `from`, and for `rewrite` also `old`, `claims` and `ends`.
/// `{t}` is the table name.
pub(crate) struct Templates {
    /// These three grant the claim unless another one blocks it. A claim that is already held is
    /// granted again with a new lease.
    pub(crate) exclusive: String,
    pub(crate) shared: String,
    pub(crate) permit: String,
    /// Grants a new exclusive claim if the row exists. Empty if that is no faster than the upsert.
    pub(crate) acquire_existing: String,
    /// Extends an unexpired claim. It never shortens the claim, because requests can arrive out of
    /// order.
    pub(crate) renew: String,
    /// Sets an unexpired claim to expire exactly `ttl` from now.
    pub(crate) linger: String,
    /// Like `renew`, for the claim of this mode whose token is `token` or else `from`. Also stores
    /// `token` and `label` in its record, and returns its fencing token. `from` comes from a ticket,
    /// so it must match only at the start of a record and never inside a label. Replacing it may shorten
    /// the lease.
    pub(crate) resume: String,
    /// Removes a claim's record.
    pub(crate) release: String,
    /// A cheaper release for an exclusive claim, which is the row's only record.
    pub(crate) release_exclusive: String,
    /// Stores the intent marker of a writer that waits for readers.
    pub(crate) set_intent: String,
    pub(crate) clear_intent: String,
    /// Returns `mode`, `claims`, `ends`, `closed`, `waited` and the server's time, and in MySQL
    /// the row's [state](super::long_poll).
    pub(crate) read: String,
    /// Like `read`, and requests release notifications for `ttl`.
    pub(crate) watch: String,
    /// Replaces `claims` and `ends` if `claims` still equals `old`.
    pub(crate) rewrite: String,
    /// Deletes (in MySQL, selects) expired rows whose last grant is older than `ttl`.
    pub(crate) sweep: String,
    /// Checks the write privilege without changing a row.
    pub(crate) probe: String,
}

/// The parsed [`Templates`] for one table.
#[derive(Debug)]
pub(crate) struct TableStatements {
    exclusive: Statement,
    shared: Statement,
    permit: Statement,
    acquire_existing: Option<Statement>,
    pub(crate) renew: Statement,
    pub(crate) linger: Statement,
    pub(crate) resume: Statement,
    release: Statement,
    release_exclusive: Statement,
    pub(crate) set_intent: Statement,
    pub(crate) clear_intent: Statement,
    pub(crate) read: Statement,
    pub(crate) watch: Statement,
    pub(crate) rewrite: Statement,
    pub(crate) sweep: Statement,
    pub(crate) probe: Statement,
}

const PLACEHOLDERS: [&str; 9] =
    ["key", "token", "mode", "label", "ttl", "from", "old", "claims", "ends"];

impl TableStatements {
    pub(crate) fn new(dialect: Dialect, table: &TableName) -> Self {
        let templates = templates(dialect);
        let new = |text: String| {
            Statement::new(dialect, &text.replace("{t}", table.as_str()), &PLACEHOLDERS)
        };
        let write = |text| new(text).on_row_of_key();
        let evidence = match dialect {
            Dialect::Postgres => WriteEvidence::AffectedRows,
            Dialect::MySql => WriteEvidence::InsertId,
        };
        let upsert = |text| write(text).confirmed().with_evidence(evidence);
        Self {
            exclusive: upsert(templates.exclusive),
            shared: upsert(templates.shared),
            permit: upsert(templates.permit),
            acquire_existing: (!templates.acquire_existing.is_empty())
                .then(|| write(templates.acquire_existing).confirmed().not_idempotent()),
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
        self.acquire_existing.as_ref().filter(|_| mode == Mode::Exclusive)
    }

    /// The statement that releases a claim of this mode.
    pub(crate) fn release(&self, mode: Mode) -> &Statement {
        if mode == Mode::Exclusive { &self.release_exclusive } else { &self.release }
    }
}

/// An exclusive claim in a batch. Its token and label are hex-encoded, so they need no escaping.
#[derive(Debug)]
pub(crate) struct BatchClaim {
    pub(crate) key: Key,
    pub(crate) token: String,
    pub(crate) label: String,
}

fn templates(dialect: Dialect) -> Templates {
    match dialect {
        Dialect::Postgres => postgres::templates(),
        Dialect::MySql => mysql::templates(),
    }
}
