//! Acquires a row lock, and creates or reconfigures the key's rows when that fails.
//!
//! Every claim locks its key's *gate* row, and a permit also locks one *slot* row. See
//! [`statements::for_update`](super::statements::for_update).

use std::time::{Duration, Instant};

use lockkit_core::{Claim, Error, Mode, Result};

use super::connection::{Session, SessionResponse};
use super::pooled::relocked;
use super::statements::LockTimeout;
use super::statements::for_update::failure::LockFailure;
use super::statements::for_update::{
    ForUpdateSql, LockOwner, check_mode, is_prepared, permit_limit,
};
use super::{AcquiredLock, MAX_ROUNDS, SessionStrategy};
use crate::common::strategy::Strategy;
use crate::server::error::{Code, SqlError, SqlErrorExt};
use crate::server::format::dialect::Dialect;
use crate::server::format::statement::{Bindings, Statement, Value, bind_key};

const MAX_SETUP_WAIT: Duration = Duration::from_millis(500);

/// How long an attempt retries while another transaction creates or deletes the key's rows. Both
/// servers' lock wait timeouts have the same length.
const MAX_BLOCKED: Duration = Duration::from_secs(1);

const SETUP_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl SessionStrategy {
    pub(super) async fn acquire_row_lock(
        &self,
        sql: &dyn ForUpdateSql,
        session: &mut Session,
        claim: &Claim,
        wait: LockTimeout,
    ) -> Result<Option<AcquiredLock>> {
        check_mode(claim.mode)?;

        let mut rounds = 0;
        let mut since = None;
        let mut was_held = false;
        while rounds < MAX_ROUNDS {
            rounds += 1;
            let mut response = self.send_lock_query(sql, session, claim, wait).await;
            if let Ok(locked @ SessionResponse { succeeded: true, .. }) = &response {
                // In MySQL, only the prepared query reads the previous token.
                let has_mark = self.client.dialect == Dialect::Postgres || is_prepared(claim, wait);
                let mark = if has_mark { locked.result.number() } else { 0 };
                let owner = LockOwner::read(locked.result.rows.first())?;
                let acquired = AcquiredLock { sent: locked.sent, fence: None, mark, owner };
                if !session.is_pooled() {
                    return Ok(Some(acquired));
                }
                response = self.commit_and_relock(session, claim, &acquired).await;
            }
            let failure = match response {
                Ok(response) if response.succeeded => return relocked(&response).map(Some),
                Err(error) if error.code == Some(Code::MissingTable) => {
                    session.roll_back().await?;
                    // Creates the table, or the sequence if only that is missing.
                    self.probe(self.client.background_deadline()).await?;
                    LockFailure::MissingGate
                }
                Err(error) if !error.is_transient() => return Err(error.into()),
                _ => LockFailure::read(claim.mode, &session.send(sql.undo(claim)).await?.result)?,
            };
            let elapsed = since.get_or_insert_with(Instant::now).elapsed();
            let may_retry = elapsed < self.setup_wait(claim);
            let held_twice = std::mem::take(&mut was_held);
            match failure {
                LockFailure::Held if claim.mode == Mode::Exclusive => return Ok(None),
                // A waiter tries again in any case.
                LockFailure::Held | LockFailure::NeverGranted | LockFailure::Sweepable
                    if wait != LockTimeout::NoWait =>
                {
                    return Ok(None);
                }
                LockFailure::NeverGranted if may_retry => {}
                LockFailure::Sweepable
                    if session.send(sql.detect_sweep(claim)).await?.succeeded =>
                {
                    check_blocked(elapsed)?;
                }
                LockFailure::Held | LockFailure::NeverGranted | LockFailure::Sweepable => {
                    if held_twice {
                        return Ok(None);
                    }
                    // The rows may have been created, or a sweep may have unlocked them, between the
                    // lock query and the diagnosis.
                    was_held = true;
                    continue;
                }
                LockFailure::MissingGate if self.create_gate(claim).await? => continue,
                LockFailure::MissingSlots if self.create_slots(sql, session, claim).await? => {
                    continue;
                }
                LockFailure::MissingGate | LockFailure::MissingSlots => check_blocked(elapsed)?,
                LockFailure::IncompatibleMode(_) if self.set_permit_limit(claim).await? => continue,
                LockFailure::IncompatibleMode(other) if !may_retry => {
                    return Err(Error::incompatible_modes(&claim.key, other, claim.mode));
                }
                LockFailure::IncompatibleMode(_) => {}
            }
            tokio::time::sleep(SETUP_POLL_INTERVAL).await;
            rounds -= 1;
        }
        Err(Error::unavailable("cannot lock the key: other clients keep changing its rows"))
    }

    /// How long to retry when the key's rows may be locked only because another client is creating
    /// or reconfiguring them, which takes longer on a slow disk. The retries end before the acquire
    /// attempt times out.
    fn setup_wait(&self, claim: &Claim) -> Duration {
        (claim.ttl / 12).min(MAX_SETUP_WAIT).min(self.client.connector.op_timeout() / 2)
    }

    async fn send_lock_query(
        &self,
        sql: &dyn ForUpdateSql,
        session: &mut Session,
        claim: &Claim,
        wait: LockTimeout,
    ) -> Result<SessionResponse, SqlError> {
        // Session settings cannot be used behind a pooler.
        let pooled = session.is_pooled();
        if !pooled {
            session.configure(&sql.settings(claim)).await?;
        }
        if self.client.dialect == Dialect::MySql && is_prepared(claim, wait) {
            return session.run(&self.statements.lock_gate, &[bind_key(&claim.key)]).await;
        }
        session.send(sql.acquire(claim, wait, pooled)).await
    }

    /// Blocks new readers with an intent marker, if they could otherwise starve `claim`.
    pub(super) async fn set_intent(&self, claim: &Claim) {
        if self.client.dialect == Dialect::Postgres
            && self.strategy == Strategy::ForUpdate
            && claim.mode == Mode::Exclusive
        {
            let args = [bind_key(&claim.key)];
            let deadline = self.client.background_deadline();
            // Best effort: without the marker, the writer only waits longer.
            let _ = self.client.execute(&self.statements.set_intent, &args, deadline).await;
        }
    }

    /// Creates the gate row. Returns `false` if another client has created and locked it first.
    /// The row starts with the claim's permit limit, because concurrent permits would conflict if
    /// each tried to set it afterwards.
    async fn create_gate(&self, claim: &Claim) -> Result<bool> {
        let args = [bind_key(&claim.key), ("permit_limit", Value::Int(permit_limit(claim.mode)))];
        Ok(self.execute_once(&self.statements.create_gate, &args).await?.is_some())
    }

    /// Creates the missing slots. Returns `false` if another transaction prevents that.
    async fn create_slots(
        &self,
        sql: &dyn ForUpdateSql,
        session: &mut Session,
        claim: &Claim,
    ) -> Result<bool> {
        match session.send(sql.create_slots(claim)).await {
            Ok(_) => return Ok(true),
            Err(error) if error.is_transient() => {}
            Err(error) => return Err(error.into()),
        }
        if self.client.dialect == Dialect::MySql {
            session.roll_back().await?;
        }
        Ok(false)
    }

    /// Stores the claim's permit limit in the gate row. Returns `false` if the row is locked.
    async fn set_permit_limit(&self, claim: &Claim) -> Result<bool> {
        let args = [bind_key(&claim.key), ("permit_limit", Value::Int(permit_limit(claim.mode)))];
        if self.is_locked(claim.key.as_str().as_bytes(), 1).await? {
            return Ok(false);
        }
        let changed = self.execute_once(&self.statements.set_permit_limit, &args).await?;
        Ok(changed.is_some_and(|rows| rows > 0))
    }

    /// Whether a MySQL row is locked; a write would wait a full second for it. Always `false` in
    /// PostgreSQL, whose statements skip locked rows.
    pub(super) async fn is_locked(&self, key: &[u8], part: i64) -> Result<bool> {
        let args = [("key", Value::Bytes(key)), ("part", Value::Int(part))];
        Ok(self.client.dialect == Dialect::MySql
            && self.execute_once(&self.statements.try_lock_row, &args).await?.is_none())
    }

    /// Returns the number of affected rows, or `None` if the statement conflicts with a lock.
    async fn execute_once(&self, statement: &Statement, args: Bindings<'_>) -> Result<Option<u64>> {
        let client = &self.client;
        match client.execute_once(statement, args, client.background_deadline()).await {
            Ok(response) => Ok(Some(response.result.affected)),
            Err(error) if error.code == Some(Code::Conflict) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Ends the retries with an error rather than with "busy", because no claim holds the key.
fn check_blocked(elapsed: Duration) -> Result<()> {
    if elapsed < MAX_BLOCKED {
        return Ok(());
    }
    Err(Error::unavailable(format!(
        "cannot lock the key: another transaction has been creating or deleting its rows for more \
         than {MAX_BLOCKED:?}"
    )))
}
