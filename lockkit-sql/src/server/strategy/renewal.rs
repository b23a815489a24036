//! Renews many claims of the `table` or `version` strategy with few statements.
//!
//! A statement can update a row only once, so a batch is split into *groups* of distinct keys. A
//! claim that is alone in its group, or whose row is locked, is left to the individual renewal.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{Outcome, RenewalOps};
use lockkit_core::{Deadline, Lease, Result};

use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::server::client::{Client, Response};
use crate::server::error::SqlError;
use crate::server::format::batch::{BatchStatements, ClaimId};
use crate::server::format::dialect::Dialect;

/// The indexes of a batch's claims, by group.
type Groups = BTreeMap<usize, Vec<usize>>;

pub(super) struct BatchRenewer {
    client: Arc<Client>,
    statements: BatchStatements,
}

impl BatchRenewer {
    pub(super) fn new(client: Arc<Client>, strategy: Strategy, table: &TableName) -> Self {
        Self { client, statements: BatchStatements::new(strategy, table) }
    }

    /// Groups the claims by the offset of their claim token in the row.
    ///
    /// MySQL has no `UPDATE ... RETURNING`, so the update confirms claims only if it matches all of
    /// them. This read excludes those that it would not match, or would have to wait for.
    async fn group_by_offset(
        &self,
        claims: &[ClaimId],
        deadline: Deadline,
    ) -> Result<Groups, SqlError> {
        let found =
            self.client.execute(&self.statements.mysql_find(claims), &[], deadline).await?.result;
        let rows = found.rows.iter().filter_map(|row| row.ascii(0).ok().zip(row.ascii(1).ok()));
        let rows: HashMap<_, _> = rows.collect();
        let mut groups = Groups::new();
        for (index, (key, token)) in claims.iter().enumerate() {
            if let Some(offset) = rows.get(key.as_str()).and_then(|r| r.find(&token.to_string())) {
                groups.entry(offset).or_default().push(index);
            }
        }
        Ok(groups)
    }

    /// Stores the lease of each confirmed claim in `leases`.
    async fn renew_groups(
        &self,
        claims: &[ClaimId],
        ttl: Duration,
        deadline: Deadline,
        leases: &mut [Option<Lease>],
    ) -> Result<(), SqlError> {
        let dialect = self.client.dialect;
        let leave_time = deadline.at_most(deadline.timeout() / 2);
        let micros = i64::try_from(ttl.as_micros()).unwrap_or(i64::MAX);
        let groups = match dialect {
            Dialect::Postgres => group_by_occurrence(claims),
            Dialect::MySql => self.group_by_offset(claims, deadline).await?,
        };
        for (number, mut indexes) in groups {
            // Only a test sends a batch of one claim, in order to run these statements.
            if indexes.len() == 1 && claims.len() > 1 {
                continue;
            }
            let group: Vec<_> = indexes.iter().map(|index| &claims[*index]).collect();
            let statement = match dialect {
                Dialect::Postgres => self.statements.postgres_renew(&group, micros),
                Dialect::MySql => self.statements.mysql_renew(&group, number, micros),
            };
            let Response { result, sent, .. } =
                self.client.execute(&statement, &[], deadline).await?;
            match dialect {
                Dialect::Postgres => {
                    let places = result.rows.iter().filter_map(|row| row.int(0).ok());
                    let index = |place| indexes.get(usize::try_from(place).ok()?).copied();
                    indexes = places.filter_map(index).collect();
                }
                Dialect::MySql if usize::try_from(result.affected) == Ok(indexes.len()) => {}
                Dialect::MySql => indexes.clear(),
            }
            for index in indexes {
                leases[index] = Some(Lease::new(sent, ttl));
            }
            // The confirmed claims are waiting, and the others need time to renew individually.
            if leave_time.has_passed() {
                break;
            }
        }
        Ok(())
    }
}

/// Puts the `n`th claim of each key into group `n`.
fn group_by_occurrence(claims: &[ClaimId]) -> Groups {
    let mut groups = Groups::new();
    let mut counts = HashMap::with_capacity(claims.len());
    for (index, (key, _)) in claims.iter().enumerate() {
        let count = counts.entry(key).or_insert(0);
        groups.entry(*count).or_default().push(index);
        *count += 1;
    }
    groups
}

impl RenewalOps for BatchRenewer {
    type Item = ClaimId;

    async fn renew_all(
        &self,
        claims: &[ClaimId],
        ttl: Duration,
        deadline: Deadline,
    ) -> Result<Vec<Option<Lease>>> {
        let mut leases = vec![None; claims.len()];
        match self.renew_groups(claims, ttl, deadline, &mut leases).await {
            // A server or proxy that rejects these statements may still accept individual renewals.
            Err(error)
                if error.outcome != Outcome::Rejected && leases.iter().all(Option::is_none) =>
            {
                Err(error.into())
            }
            _ => Ok(leases),
        }
    }
}
