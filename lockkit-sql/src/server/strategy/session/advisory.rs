//! Acquires an advisory lock.

use lockkit_core::{BootInstant, Claim, Error, Names, Result};

use super::connection::{Session, SessionResponse};
use super::statements::advisory::AdvisorySql;
use super::statements::batch::StatementBatch;
use super::statements::for_update::LockOwner;
use super::statements::{LockTimeout, millis};
use super::{AcquiredLock, MAX_ROUNDS, SessionStrategy, read_fence};
use crate::server::error::{Code, SqlError, SqlErrorExt, read_only};
use crate::server::format::dialect::{Dialect, postgres_is_primary};
use crate::server::format::raw_name;
use crate::server::format::session::variant;
use crate::server::format::statement::{Value, bind_key};

impl SessionStrategy {
    pub(super) async fn acquire_advisory_lock(
        &self,
        sql: &AdvisorySql,
        session: &mut Session,
        claim: &Claim,
        wait: LockTimeout,
    ) -> Result<Option<AcquiredLock>> {
        for _ in 0..MAX_ROUNDS {
            session.configure(&sql.settings(claim)).await?;
            if (sql.dialect, sql.names) == (Dialect::MySql, Names::Raw) {
                raw_name::check_mysql(&claim.key, session.is_mariadb())?;
            }
            let response = match wait {
                LockTimeout::Slice { length, quiet } => {
                    self.lock_without_token(session, sql.wait(claim, length, quiet)).await
                }
                LockTimeout::NoWait if !self.has_tokens => {
                    self.lock_without_token(session, sql.try_lock(claim)).await
                }
                LockTimeout::NoWait if session.statement_replication() => {
                    session.send(sql.acquire(claim)).await
                }
                LockTimeout::NoWait if self.client.dialect == Dialect::MySql => {
                    let name = sql.name(claim);
                    let args = [bind_key(&claim.key), ("name", Value::Bytes(name.as_bytes()))];
                    session.run(&self.statements.acquire[0][0], &args).await
                }
                LockTimeout::NoWait => {
                    let id = sql.id(claim);
                    let limit = millis(claim.ttl).to_string();
                    let args = [
                        bind_key(&claim.key),
                        ("number", Value::Int(id.number)),
                        ("limit", Value::Ascii(&limit)),
                    ];
                    session.run(variant(&self.statements.acquire, claim.mode, id), &args).await
                }
            };
            let table_is_missing = match response {
                Ok(response) if !response.succeeded => return Ok(None),
                Ok(response) => {
                    let mut fence = None;
                    if self.has_tokens && wait == LockTimeout::NoWait {
                        fence = Some(read_fence(response.result.number())?);
                    }
                    return Ok(Some(AcquiredLock {
                        sent: response.sent,
                        fence,
                        mark: 0,
                        owner: LockOwner::default(),
                    }));
                }
                Err(error) if error.code == Some(Code::MissingTable) => true,
                Err(error) if error.is_transient() => false,
                Err(error) => return Err(error.into()),
            };
            // The session may have acquired the lock despite the error.
            session.send(sql.undo_failure(claim)).await?;
            if table_is_missing {
                self.probe(self.client.background_deadline()).await?;
            } else if wait != LockTimeout::NoWait {
                return Ok(None);
            }
        }
        Err(Error::unavailable(
            "cannot acquire the lock: the statement keeps conflicting with other transactions",
        ))
    }

    /// Sends a `batch` that only locks. PostgreSQL allows that on a read-only server. If no fencing
    /// token follows, whose write would fail there, the request therefore also checks the server.
    async fn lock_without_token(
        &self,
        session: &mut Session,
        mut batch: StatementBatch,
    ) -> Result<SessionResponse, SqlError> {
        if self.has_tokens || self.client.dialect == Dialect::MySql {
            return session.send(batch).await;
        }
        batch.text += &format!("; SELECT {}::int::bigint", postgres_is_primary(false));
        let response = session.send(batch).await?;
        if response.result.rows.last().and_then(|row| row.int(0).ok()) != Some(1) {
            self.sessions.invalidate(BootInstant::now());
            return Err(read_only(self.client.connector.address()));
        }
        Ok(response)
    }
}
