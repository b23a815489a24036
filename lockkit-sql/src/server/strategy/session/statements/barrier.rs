//! Builds the requests with which a waiter uses the [`Barrier`] of its key.

use std::time::Duration;

use lockkit_core::Claim;

use super::LockStatements;
use super::advisory::limit_idle_time_if;
use super::batch::{StatementBatch, SuccessCondition};
use crate::server::client::Client;
use crate::server::format::advisory_key;
use crate::server::format::barrier::Barrier;
use crate::server::format::dialect::Dialect;

#[derive(Debug)]
pub(crate) struct BarrierSql {
    barrier: Barrier,
    ttl: Duration,
}

impl BarrierSql {
    /// Returns `None` if the strategy needs no barrier.
    pub(crate) fn new(client: &Client, sql: &LockStatements, claim: &Claim) -> Option<Self> {
        let barrier = match (sql, client.dialect) {
            (LockStatements::Advisory(sql), Dialect::Postgres) => sql.barrier(claim),
            (LockStatements::ForUpdate(_), Dialect::MySql) => {
                Barrier::mysql(advisory_key::number(client.connector.table(), &claim.key))
            }
            _ => return None,
        };
        Some(Self { barrier, ttl: claim.ttl })
    }

    /// Succeeds if the barrier is open.
    pub(crate) fn check(&self) -> StatementBatch {
        let text = match self.barrier.dialect {
            Dialect::Postgres => format!("SELECT ({})::int::bigint", self.barrier.is_open),
            Dialect::MySql => format!("SELECT {}", self.barrier.is_open),
        };
        StatementBatch::new(text, SuccessCondition::Positive)
    }

    /// Succeeds if it has closed the barrier. The server opens it if the client is silent for the TTL,
    /// which in MySQL is a setting of the session.
    pub(crate) fn close(&self) -> StatementBatch {
        let text = match self.barrier.dialect {
            Dialect::Postgres => limit_idle_time_if(&self.barrier.close, self.ttl),
            Dialect::MySql => format!("SELECT {}", self.barrier.close),
        };
        StatementBatch::new(text, SuccessCondition::Positive)
    }

    /// Undoes [`close`](Self::close). A session that `holds_key` keeps its idle timeout.
    pub(crate) fn reopen(&self, holds_key: bool) -> StatementBatch {
        let mut text = format!("SELECT {}", self.barrier.reopen);
        if self.barrier.dialect == Dialect::Postgres && !holds_key {
            text += ", set_config('idle_session_timeout', '0', false)";
        }
        StatementBatch::unconditional(text)
    }
}
