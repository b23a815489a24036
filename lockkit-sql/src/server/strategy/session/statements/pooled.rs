//! Builds the SQL that row locks need behind a transaction pooler, which only PostgreSQL clients
//! detect.

use lockkit_core::{Claim, Key, Result};

use super::batch::{StatementBatch, SuccessCondition};
use super::for_update::ForUpdateSql;
use super::{CLAIM, LockTimeout, millis};

/// Applies the equivalent of [`ForUpdateSql::settings`] to the current transaction, and marks it as
/// the claim's. `DO` keeps the last statement from adding a row to the result.
pub(super) fn local_settings(claim: &Claim) -> String {
    format!(
        "SET LOCAL idle_in_transaction_session_timeout = {}; SET LOCAL {CLAIM} = '{}'; \
         DO $$BEGIN PERFORM set_config('transaction_timeout', '0', true) \
         WHERE current_setting('transaction_timeout', true) <> '0'; END$$",
        millis(claim.ttl),
        claim.token
    )
}

impl ForUpdateSql {
    /// Runs `generate_token` in the lock's transaction, commits, and acquires the lock again. The
    /// three rows of the result are the token, the lock query's row, and the key's last token.
    ///
    /// `FOR SHARE` waits for a token that another client has not committed yet. The savepoint
    /// releases that row lock, which would block renewals and other holders' tokens.
    pub(crate) fn commit_and_relock(
        &self,
        claim: &Claim,
        generate_token: &str,
    ) -> Result<StatementBatch> {
        let relock = self.acquire(claim, LockTimeout::NoWait, true)?.text;
        let last_token = self.last_token(&claim.key).text;
        Ok(StatementBatch::new(
            format!(
                "{generate_token}; COMMIT; {relock}; \
                 SAVEPOINT token; {last_token} FOR SHARE; ROLLBACK TO token; RELEASE token"
            ),
            SuccessCondition::RowCount(3),
        )
        .confirmed())
    }

    /// Reads the key's last fencing token.
    pub(crate) fn last_token(&self, key: &Key) -> StatementBatch {
        let from = self.from();
        let name = self.name(key);
        let text = format!("SELECT fence {from} WHERE name = {name} AND part = 0");
        StatementBatch::new(text, SuccessCondition::Always)
    }
}
