//! Acquires or releases many exclusive claims on PostgreSQL with one statement.

use std::sync::Arc;

use lockkit_core::internal::{Batch, BatchKind, Batched, BatchedBy};
use lockkit_core::support::Outcome;
use lockkit_core::{BootInstant, Deadline};

use crate::common::table::TableName;
use crate::server::client::{Client, Response};
use crate::server::error::{Code, SqlError, malformed};
use crate::server::format::statement::Value;
use crate::server::format::table::ExclusiveBatchStatements;
use crate::server::pool::OrderGuard;

/// One claim, in the form that the statements take.
#[derive(Debug)]
pub(super) struct BatchMember {
    /// Hex-encoded.
    pub(super) key: String,
    pub(super) token: String,
    /// Hex-encoded, and followed by the `;` that ends a record.
    pub(super) label: String,
    /// Keeps the claim's release from overtaking the batch if its attempt times out.
    pub(super) _order: OrderGuard,
}

pub(super) struct ExclusiveBatch {
    client: Arc<Client>,
    statements: ExclusiveBatchStatements,
}

impl ExclusiveBatch {
    pub(super) fn new(client: Arc<Client>, table: &TableName) -> Self {
        Self { client, statements: ExclusiveBatchStatements::new(table) }
    }
}

impl Batch for ExclusiveBatch {
    type Item = BatchMember;
    /// The fencing token of a grant, and the send time.
    type Confirmation = (u64, BootInstant);
    type Code = Code;

    const MAX_LEN: usize = 64;
    /// Most of a batch's cost is per statement, so a few large batches are faster than many small ones.
    const MAX_IN_FLIGHT: usize = 4;

    async fn send(
        &self,
        kind: BatchKind,
        members: Vec<BatchMember>,
        deadline: Deadline,
    ) -> Result<Vec<BatchedBy<Self>>, SqlError> {
        let (statement, ttl) = match kind {
            BatchKind::Acquire(ttl) => (&self.statements.acquire, ttl.as_micros()),
            BatchKind::Release => (&self.statements.release, 0),
            BatchKind::Renew(_) => return Err(SqlError::not_sent("not an acquire or a release")),
        };
        let mut sorted: Vec<_> = members.iter().enumerate().collect();
        sorted.sort_unstable_by_key(|(_, member)| &member.key);
        let list = |field: fn(&BatchMember) -> &str| {
            sorted.iter().map(|(_, member)| field(member)).collect::<Vec<_>>().join(" ")
        };
        let keys = list(|member| &member.key);
        let tokens = list(|member| &member.token);
        let labels = list(|member| &member.label);
        let args = [
            ("keys", Value::Ascii(&keys)),
            ("tokens", Value::Ascii(&tokens)),
            ("labels", Value::Ascii(&labels)),
            ("ttl", Value::Int(i64::try_from(ttl).unwrap_or(i64::MAX))),
        ];
        // A conflict concerns one key, so the others must not wait for a retry.
        let Response { result, sent } =
            self.client.execute_once(statement, &args, deadline).await?;

        let unknown = |error| SqlError::from_error(&malformed(error), Outcome::Unknown);
        let mut results: Vec<_> = members.iter().map(|_| Batched::Unsettled).collect();
        for row in &result.rows {
            let key = row.ascii(0).map_err(unknown)?;
            let fence = u64::try_from(row.int(1).map_err(unknown)?).unwrap_or(0);
            if let Ok(place) = sorted.binary_search_by_key(&&key, |(_, member)| &member.key) {
                results[sorted[place].0] = Batched::Confirmed((fence, sent));
            }
        }
        Ok(results)
    }
}
