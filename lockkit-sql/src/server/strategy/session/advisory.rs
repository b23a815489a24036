//! Acquires an advisory lock.

use lockkit_core::{Claim, Error, Names, Result};

use super::connection::Session;
use super::statements::advisory::AdvisorySql;
use super::statements::for_update::LockOwner;
use super::statements::{LockTimeout, millis};
use super::{AcquiredLock, MAX_ROUNDS, SessionStrategy, read_fence};
use crate::server::error::{Code, SqlErrorExt};
use crate::server::format::dialect::Dialect;
use crate::server::format::raw_name;
use crate::server::format::session::variant;
use crate::server::format::statement::Value;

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
                    session.send(sql.wait(claim, length, quiet)).await
                }
                LockTimeout::NoWait if session.statement_replication() => {
                    session.send(sql.acquire(claim)).await
                }
                LockTimeout::NoWait if self.client.dialect == Dialect::MySql => {
                    let name = sql.name(claim);
                    let args = [
                        ("key", Value::Bytes(claim.key.as_str().as_bytes())),
                        ("name", Value::Bytes(name.as_bytes())),
                    ];
                    session.run(&self.statements.acquire[0][0], &args).await
                }
                LockTimeout::NoWait => {
                    let (id, limit) = (sql.id(claim), millis(claim.ttl).to_string());
                    let args = [
                        ("key", Value::Bytes(claim.key.as_str().as_bytes())),
                        ("number", Value::Int(id.number)),
                        ("limit", Value::Ascii(&limit)),
                    ];
                    session.run(variant(&self.statements.acquire, claim.mode, id), &args).await
                }
            };
            let table_is_missing = match response {
                Ok(response) if !response.succeeded => return Ok(None),
                Ok(response) => {
                    let fence = (wait == LockTimeout::NoWait).then(|| response.result.number());
                    let fence = fence.map(read_fence).transpose()?;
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
            session.send(sql.undo()).await?;
            if table_is_missing {
                self.probe(self.client.background_deadline()).await?;
            } else if wait != LockTimeout::NoWait {
                return Ok(None);
            }
        }
        Err(Error::unavailable(
            "cannot generate a fencing token: the statement keeps conflicting with other \
             transactions",
        ))
    }
}
