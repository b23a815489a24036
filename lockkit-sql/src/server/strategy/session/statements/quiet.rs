//! Keeps the timeouts of lock waits out of PostgreSQL's log.
//!
//! The server logs every error that reaches the client, and only a superuser can change that. An
//! anonymous PL/pgSQL block catches the error instead. The block is a subtransaction: if it
//! succeeds, its row locks last until the enclosing transaction ends.

use super::batch::{StatementBatch, SuccessCondition};

/// Succeeds if the user may run [`catch_timeout`], as all users may by default.
pub(crate) fn is_permitted() -> StatementBatch {
    StatementBatch::new(
        "SELECT count(*) FROM pg_language \
         WHERE lanname = 'plpgsql' AND has_language_privilege(oid, 'USAGE')",
        SuccessCondition::Positive,
    )
}

/// Runs the PL/pgSQL statement `wait`. If it times out, rolls it back and runs `on_timeout`.
///
/// A timeout that fires just outside the block still fails the request.
pub(super) fn catch_timeout(wait: &str, on_timeout: &str) -> String {
    format!(
        "DO $$BEGIN {wait}; \
         EXCEPTION WHEN lock_not_available OR query_canceled THEN {on_timeout}; END$$"
    )
}
