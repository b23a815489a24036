//! Deletes unlocked rows that are more than a day old.

use std::sync::Arc;

use lockkit_core::Result;

use super::SessionStrategy;
use crate::server::format::hex::decode_hex;
use crate::server::format::statement::Value;

/// One grant in this many may start a sweep. A sweep is never urgent and may need another
/// connection, which short-lived clients should not all open.
const SWEEP_CHANCE: u8 = 8;

impl SessionStrategy {
    /// Deletes one batch of old rows, and returns their number. It deletes row by row, because
    /// MySQL locks every row that a statement scans, which would block claims.
    async fn sweep(&self) -> Result<u64> {
        let client = &self.client;
        let statements = &self.statements;
        let old_rows =
            client.execute(&statements.find_old, &[], client.background_deadline()).await?;
        let mut deleted = 0;
        for row in old_rows.result.rows {
            let (Ok(name), Ok(part)) = (row.ascii(0), row.int(1)) else { continue };
            // A locked row is in use.
            if self.is_locked(decode_hex(&name).unwrap_or_default().as_bytes(), part).await? {
                continue;
            }
            let args = [("name", Value::Ascii(&name)), ("part", Value::Int(part))];
            let swept =
                client.execute_once(&statements.sweep, &args, client.background_deadline()).await;
            deleted += swept.map_or(0, |swept| swept.result.affected);
        }
        Ok(deleted)
    }

    /// Occasionally starts a sweep in the background.
    pub(super) fn sweep_if_due(self: &Arc<Self>) {
        if !self.has_tokens || fastrand::u8(..SWEEP_CHANCE) != 0 || !self.client.sweep_is_due() {
            return;
        }
        let strategy = Arc::clone(self);
        tokio::spawn(async move {
            let all = async { while matches!(strategy.sweep().await, Ok(1..)) {} };
            // After a failure, a later sweep deletes the remaining rows.
            let _ = strategy.client.background_deadline().limit(all).await;
        });
    }
}
