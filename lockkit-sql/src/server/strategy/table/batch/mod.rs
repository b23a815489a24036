//! Acquires or releases many exclusive claims with one request.
//!
//! The members are sorted by key, so that batches lock their rows in the same order and do not
//! deadlock. A member whose row is locked is skipped, and does not delay the others.
//!
//! Only the first member of each key is sent. The row that its acquire returns also refuses the others,
//! so that the tries on a popular key need no requests of their own.

mod mysql;
mod postgres;

use std::sync::Arc;

use lockkit_core::support::{Batch, BatchKind, Batched, BatchedBy, Outcome};
use lockkit_core::{BootInstant, Deadline};

use self::postgres::PostgresBatch;
use super::row::{KEY_COLUMN, KeyRow};
use crate::common::table::TableName;
use crate::server::client::{Client, Response};
use crate::server::driver::connection::Row;
use crate::server::error::{Code, SqlError, malformed, repeat_changed_nothing};
use crate::server::format::dialect::Dialect;
use crate::server::format::hex::decode_hex;
use crate::server::format::table::BatchClaim;
use crate::server::pool::OrderGuard;

#[derive(Debug)]
pub(super) struct BatchMember {
    pub(super) claim: BatchClaim,
    /// Keeps the claim's release from overtaking the batch if its attempt times out.
    pub(super) _order: OrderGuard,
}

/// The result of a member of a batch that has succeeded.
#[derive(Debug)]
pub(super) enum Settled {
    Granted {
        fence: u64,
        sent: BootInstant,
    },
    /// The claim was not granted, and this row shows why.
    Refused(KeyRow),
    /// The claim was not granted, because another transaction had locked the row of its free key.
    Skipped,
    Released,
}

/// The write that a batch applies to each of its claims.
#[derive(Debug, Clone, Copy)]
enum Write {
    /// `ttl` is in microseconds.
    Acquire {
        ttl: i64,
    },
    Release,
}

pub(super) struct ExclusiveBatch {
    client: Arc<Client>,
    sender: Sender,
}

enum Sender {
    Postgres(Box<PostgresBatch>),
    MySql,
}

impl ExclusiveBatch {
    pub(super) fn new(client: Arc<Client>, table: &TableName) -> Self {
        let sender = match client.dialect {
            Dialect::Postgres => Sender::Postgres(Box::new(PostgresBatch::new(table))),
            Dialect::MySql => Sender::MySql,
        };
        Self { client, sender }
    }
}

impl Batch for ExclusiveBatch {
    type Item = BatchMember;
    type Confirmation = Settled;
    type Code = Code;

    const MAX_LEN: usize = 64;
    /// Most of a batch's cost is per statement, so a few large batches are faster than many small ones.
    const MAX_IN_FLIGHT: usize = 4;
    const ACCEPTS_REPEATED_KEYS: bool = true;

    async fn send(
        &self,
        kind: BatchKind,
        members: Vec<BatchMember>,
        deadline: Deadline,
    ) -> Result<Vec<BatchedBy<Self>>, SqlError> {
        let write = match kind {
            BatchKind::Acquire(ttl) => {
                Write::Acquire { ttl: i64::try_from(ttl.as_micros()).unwrap_or(i64::MAX) }
            }
            BatchKind::Release => Write::Release,
            BatchKind::Renew(_) => return Err(SqlError::not_sent("not an acquire or a release")),
        };
        let mut claims: Vec<_> = members.iter().map(|member| &member.claim).collect();
        claims.sort_by_key(|claim| claim.key.as_str());
        claims.dedup_by_key(|claim| claim.key.as_str());
        let Response { result, sent, is_repeat } = match &self.sender {
            Sender::Postgres(batch) => batch.send(&self.client, write, &claims, deadline).await?,
            Sender::MySql => mysql::send(&self.client, write, &claims, deadline).await?,
        };

        let unknown = |error| SqlError::from_error(&malformed(error), Outcome::Unknown);
        let without_row = |_| match write {
            Write::Acquire { .. } => Batched::Confirmed(Settled::Skipped),
            // The first copy of the batch may have released the claim.
            Write::Release if is_repeat => {
                Batched::Unknown(repeat_changed_nothing(self.client.connector.address()))
            }
            Write::Release => Batched::Unsettled,
        };
        let mut results: Vec<_> = members.iter().map(without_row).collect();
        for row in &result.rows {
            settle(row, write, sent, &members, &mut results).map_err(unknown)?;
        }
        Ok(results)
    }
}

/// Stores the `results` of the `members` that have the key of `row`.
fn settle(
    row: &Row,
    write: Write,
    sent: BootInstant,
    members: &[BatchMember],
    results: &mut [BatchedBy<ExclusiveBatch>],
) -> Result<(), sqlx::Error> {
    let is_release = matches!(write, Write::Release);
    let key = decode_hex(&row.ascii(if is_release { 0 } else { KEY_COLUMN })?).unwrap_or_default();
    let mut of_key =
        members.iter().zip(results).filter(|(member, _)| member.claim.key.as_str() == key);
    if is_release {
        if let Some((_, result)) = of_key.next() {
            *result = Batched::Confirmed(Settled::Released);
        }
        return Ok(());
    }

    let row = KeyRow::read(row)?;
    for (index, (member, result)) in of_key.enumerate() {
        *result = match row.fence_of(&member.claim.token) {
            Some(fence) if index == 0 => Batched::Confirmed(Settled::Granted { fence, sent }),
            // This member was not sent, so an earlier request has stored its record.
            Some(_) => Batched::Unsettled,
            None => Batched::Confirmed(Settled::Refused(row.clone())),
        };
    }
    Ok(())
}
