//! Resumes a detached claim of either strategy.

use std::time::Duration;

use lockkit_core::{Claim, Lease, Result, Resumption, Token};
use sqlx::Row;

use crate::common::table::encode_mode;
use crate::sqlite::client::Client;
use crate::sqlite::client::file::FileId;

pub(super) struct ResumedClaim {
    pub(super) fence: i64,
    pub(super) lease: Lease,
    /// The file that contains the claim.
    pub(super) file: Option<FileId>,
}

impl From<ResumedClaim> for Resumption {
    fn from(resumed: ResumedClaim) -> Self {
        Self::Resumed { fence: u64::try_from(resumed.fence).ok(), lease: resumed.lease }
    }
}

/// Transfers the claim with the token `from` to `claim`. Returns `None` if neither holds the key.
///
/// # Cancel safety
/// Once polled, the statement may take effect. A later release runs after it.
pub(super) async fn resume(
    client: &Client,
    claim: &Claim,
    from: Token,
    timeout: Duration,
) -> Result<Option<ResumedClaim>> {
    let (db, mode) = (&client.db, encode_mode(claim.mode)?);
    let statement = if db.uses_versions() { &db.versions.resume } else { &db.statements.resume };
    let mut conn = client.writer.acquire(db, timeout).await?;
    loop {
        let now = db.boot.now();
        let query = sqlx::query(statement.sql())
            .bind(claim.key.as_str().as_bytes())
            .bind(claim.token.as_bytes().as_slice())
            .bind(&db.boot.id[..])
            .bind(now.timestamp)
            .bind(now.after(claim.ttl))
            .bind(claim.label.as_deref())
            .bind(from.as_bytes().as_slice())
            .bind(mode);
        let rows = conn.rows(query).await;
        match rows.and_then(|rows| rows.first().map(|row| row.try_get(0)).transpose()) {
            // The file was deleted or replaced, and only a claim in the new file counts.
            Ok(_) if !conn.is_current().await? => conn.refresh().await?,
            Ok(fence) => {
                let (lease, file) = (Lease::new(now.sent, claim.ttl), conn.file());
                return Ok(fence.map(|fence| ResumedClaim { fence, lease, file }));
            }
            Err(error) => conn.prepare_retry(error).await?,
        }
    }
}
