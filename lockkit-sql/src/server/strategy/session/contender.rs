//! Acquires, renews and releases one lock that a database session holds.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use lockkit_core::{
    Attempt, BootInstant, Claim, ClaimOps, Deadline, Error, Lease, Mode, Priority, Released,
    Renewal, Result, SharedLease, Stage, Wake,
};

use super::connection::{Session, SessionResponse};
use super::statements::batch::StatementBatch;
use super::statements::for_update::LockOwner;
use super::statements::{LockTimeout, NOT_HELD};
use super::wait::WaitTask;
use super::{AcquiredLock, POOL_WAIT, SessionStrategy, authority};
use crate::server::client::RequestOrder;
use crate::server::error::{Code, SqlError};
use crate::server::format::dialect::Dialect;
use crate::server::pool::Reservation;

pub(super) struct SessionContender {
    strategy: Arc<SessionStrategy>,
    claim: Claim,
    state: State,
    /// Ends if the session of the latest grant loses the lock.
    pub(super) session_lease: SharedLease,
    fence: Option<u64>,
    /// Orders the claim's requests on connections other than its session.
    order: RequestOrder,
    release_sent: bool,
    /// Whether the session's pending request is a check of the lock, rather than a write.
    checking: bool,
    owner: LockOwner,
    /// Whether the claim has closed or lost a session that may have held the lock. Until the server
    /// ends that session, the key is busy because of the claim itself.
    abandoned_session: bool,
    /// Set if the server has ended a session during an attempt. The request has most likely not run. If it
    /// has, the server frees its lock by this time.
    ended_session_gone_by: Option<Instant>,
    /// Whether the first try has yet to get a response, so that the key is not known to be busy.
    is_untried: bool,
    _reservation: Reservation,
}

enum State {
    /// The claim has no session.
    None,
    /// An acquire request was sent, and its response has not been processed.
    Acquiring(Session),
    /// A task is waiting for the lock.
    Waiting(WaitTask),
    Held(Session),
    Releasing(Session),
}

/// How long the cleanup after a cancelled attempt may take. After that, the connection is closed,
/// which frees its lock.
const CLEANUP_TIMEOUT: Duration = Duration::from_millis(500);

/// How often a `try_acquire` checks whether the server has ended an abandoned session.
const ABANDONED_POLL: Duration = Duration::from_millis(20);

impl SessionContender {
    pub(super) fn new(strategy: Arc<SessionStrategy>, claim: Claim) -> Self {
        Self {
            _reservation: strategy.client.pool.reserve(),
            strategy,
            claim,
            state: State::None,
            session_lease: SharedLease::new(),
            fence: None,
            order: RequestOrder::new(),
            release_sent: false,
            checking: false,
            owner: LockOwner::default(),
            abandoned_session: false,
            ended_session_gone_by: None,
            is_untried: false,
        }
    }

    /// Completes a grant once the session holds the lock, generating a fencing token if needed.
    async fn granted(&mut self, acquired: AcquiredLock, deadline: Deadline) -> Result<Attempt> {
        self.owner = acquired.owner;
        self.complete_grant(acquired, deadline).await.inspect_err(|_| self.disconnect())
    }

    /// Closes the session, which frees its lock. A session that failed is not reused, because it
    /// may be connected to a former primary.
    fn disconnect(&mut self) {
        self.state = State::None;
        self.fence = None;
        self.abandoned_session = true;
    }

    /// Reports the loss of the lock with its cause. `error` is that of the request that detected it.
    fn report_loss(&self, error: Option<&SqlError>) {
        self.session_lease.end(&match error {
            Some(error) if has_aborted(error) => {
                format!("the transaction was rolled back: {error}")
            }
            Some(error) => format!("the database connection was lost: {error}"),
            None => "the database connection no longer holds the lock on the primary".to_owned(),
        });
    }

    async fn complete_grant(
        &mut self,
        acquired: AcquiredLock,
        deadline: Deadline,
    ) -> Result<Attempt> {
        let State::Held(session) = &mut self.state else { return Ok(busy(Wake::never())) };
        session.watch(Some(deadline));
        self.strategy.sweep_if_due();
        let mut verified = true;
        self.fence = self.fence.or(acquired.fence);
        if self.strategy.has_tokens && self.fence.is_none() {
            let token = self.strategy.generate_token(
                session,
                &self.claim,
                &acquired,
                &self.order,
                deadline,
            );
            let Some(token) = token.await? else {
                self.disconnect();
                return Ok(busy(Wake::never()));
            };
            self.fence = Some(token.fence);
            verified = token.verified;
        }
        // The lease counts from when the request was sent. After a long wait, restart it with a new
        // request, which also resets the server's idle timeout.
        let late = BootInstant::now().since(acquired.sent) > self.claim.ttl / 20;
        // The first grant of a client is always checked, so that it fails if renewals would.
        let lease = if verified && !late && self.strategy.checks_arrive.load(Ordering::Relaxed) {
            Lease::new(acquired.sent, self.claim.ttl)
        } else {
            // The acquire or its fencing token has already shown that the server is the primary.
            let Some((response, _)) = self.check(false).await? else {
                return Ok(busy(Wake::never()));
            };
            Lease::new(response.sent, self.claim.ttl)
        };
        if let State::Held(session) = &mut self.state {
            // The lock cannot move to another connection, so waiting is all that can save it.
            session.watch(None);
        }
        Ok(Attempt::Granted { fence: self.fence, lease })
    }

    /// Checks that the session still holds the lock. If so, returns the response and whether a
    /// commit must confirm that the server is still the primary. If the previous request is still
    /// in flight, its response and send time are used instead of sending a new check.
    async fn check(&mut self, is_renewal: bool) -> Result<Option<(SessionResponse, bool)>> {
        let State::Held(session) = &mut self.state else { return Ok(None) };
        let response = if session.is_in_flight() {
            session.receive().await
        } else {
            self.checking = true;
            let mut batch = self.strategy.sql.check(&self.claim, self.owner);
            if is_renewal && self.strategy.client.dialect == Dialect::MySql {
                batch.text.push_str(authority::MYSQL_REPLICATION);
            }
            session.send(batch).await
        };
        let was_check = std::mem::take(&mut self.checking);
        let is_superseded = session.is_superseded(&self.strategy.client.connector);
        match response {
            Ok(response) if response.succeeded && !is_superseded => {
                let needs_commit = was_check && authority::needs_commit(&response.result);
                self.strategy.checks_arrive.fetch_or(was_check, Ordering::Relaxed);
                Ok(Some((response, needs_commit)))
            }
            Ok(response)
                if response.result.number() == NOT_HELD
                    && !self.strategy.checks_arrive.load(Ordering::Relaxed) =>
            {
                Err(Error::configuration(
                    "cannot hold the lock: its check ran in another session, as behind a proxy that \
                     splits reads and writes; route all of this user's statements to the primary, \
                     or use the strategy `table`",
                ))
            }
            Err(error) if !(session.is_closed() || was_check && has_aborted(&error)) => {
                Err(error.into())
            }
            // The session has ended or no longer excludes anyone, and the lock is lost.
            response => {
                self.report_loss(response.as_ref().err());
                self.disconnect();
                Ok(None)
            }
        }
    }

    /// Sends the cheapest request on the session, unless it is awaiting a response. Reports the loss
    /// if that shows that the session has ended.
    pub(super) async fn ping(&mut self) {
        let State::Held(session) = &mut self.state else { return };
        if session.is_in_flight() {
            return;
        }
        // Unlike the protocols' own pings, a statement is never answered by a proxy.
        let response = session.send(StatementBatch::unconditional("SELECT 1")).await;
        if let Err(error) = response
            && (session.is_closed() || has_aborted(&error))
        {
            self.report_loss(Some(&error));
            self.disconnect();
        }
    }

    /// Runs the attempt of a `try_acquire`. It does not report a busy key if the claim itself may be
    /// the cause, because the caller would conclude that another client is doing the work.
    async fn attempt_without_waiting(&mut self, deadline: Deadline) -> Result<Attempt> {
        // Other tries free their connections quickly. A third leaves time for the caller's retry to
        // end with a "pool exhausted" error rather than a response timeout.
        // With that retry, a `try_acquire` waits for up to two thirds of `op_timeout`.
        let wait = deadline.timeout() / 3;
        let give_up_at = Instant::now() + wait;
        loop {
            let attempt = match self.try_acquire(wait, deadline).await? {
                Some(acquired) => self.granted(acquired, deadline).await?,
                None => busy(Wake::never()),
            };
            let next_poll = Instant::now() + ABANDONED_POLL;
            let is_ending =
                self.ended_session_gone_by.is_some_and(|at| next_poll <= at.min(give_up_at));
            let may_be_own_lock = self.abandoned_session || is_ending;
            if !(may_be_own_lock && matches!(attempt, Attempt::Busy { .. })) {
                return Ok(attempt);
            }
            if next_poll > give_up_at {
                return Err(Error::unavailable(
                    "cannot determine whether another client holds the key: the connection of an \
                     earlier attempt failed, and its database session may still hold the lock",
                ));
            }
            tokio::time::sleep(ABANDONED_POLL).await;
        }
    }

    /// Tries to acquire the lock, waiting only for a free connection.
    async fn try_acquire(
        &mut self,
        pool_wait: Duration,
        deadline: Deadline,
    ) -> Result<Option<AcquiredLock>> {
        let session = self.strategy.session_within(pool_wait, deadline).await?;
        let reused = session.is_reused();
        let acquired = self.acquire(session).await;
        if matches!(acquired, Err((_, true))) {
            self.ended_session_gone_by = Some(Instant::now() + deadline.short_delay());
        }
        match acquired {
            // Most likely the server closed the session while it was idle.
            Err((_, true)) if reused => {
                let session = self.strategy.session_within(pool_wait, deadline).await?;
                self.acquire(session).await.map_err(|(error, _)| error)
            }
            acquired => acquired.map_err(|(error, _)| error),
        }
    }

    /// Tries once to acquire the lock on `session`. The `bool` in an error is `true` if the session
    /// has ended.
    async fn acquire(&mut self, session: Session) -> Result<Option<AcquiredLock>, (Error, bool)> {
        self.state = State::Acquiring(session);
        let State::Acquiring(session) = &mut self.state else { return Ok(None) };
        let acquired = self.strategy.acquire(session, &self.claim, LockTimeout::NoWait).await;
        let State::Acquiring(session) = std::mem::replace(&mut self.state, State::None) else {
            return Ok(None);
        };
        // An error drops and so closes the session, because it may hold the lock.
        self.abandoned_session |= acquired.is_err() && session.may_hold_lock();
        let acquired = acquired.map_err(|error| (error, session.is_closed()))?;
        match acquired {
            Some(_) => self.state = State::Held(session),
            None => session.return_to_pool(),
        }
        Ok(acquired)
    }

    /// Completes the grant if the wait task has acquired the lock.
    async fn poll_wait(&mut self, deadline: Deadline) -> Result<Attempt> {
        let State::Waiting(waiting) = &mut self.state else { return Ok(busy(Wake::never())) };
        let wake = waiting.wake();
        let Some(outcome) = waiting.outcome().await else { return Ok(busy(wake)) };
        self.state = State::None;
        let Some((session, acquired)) = outcome? else { return Ok(busy(Wake::never())) };
        self.state = State::Held(session);
        self.granted(acquired, deadline).await
    }

    /// Releases any lock that a cancelled attempt may have acquired.
    async fn undo_cancelled_attempt(&mut self) {
        if let State::Acquiring(session) = &mut self.state {
            let undo = session.send(self.strategy.sql.undo(&self.claim));
            let clean = tokio::time::timeout(CLEANUP_TIMEOUT, undo)
                .await
                .is_ok_and(|response| response.is_ok());
            self.abandoned_session |= !clean;
            if let State::Acquiring(session) = std::mem::replace(&mut self.state, State::None)
                && clean
            {
                session.return_to_pool();
            }
        }
    }
}

impl ClaimOps for SessionContender {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        let for_renewal = deadline.with_priority(Priority::Renewal);
        if let State::Held(_) = self.state
            && let Renewal::Extended(lease) =
                self.renew(for_renewal).await.inspect_err(|_| self.disconnect())?
        {
            let acquired =
                AcquiredLock { sent: lease.sent, fence: None, mark: 0, owner: self.owner };
            let attempt = self.granted(acquired, deadline).await?;
            if stage != Stage::Try || !matches!(attempt, Attempt::Busy { .. }) {
                return Ok(attempt);
            }
        }
        if let State::Waiting(_) = self.state {
            return self.poll_wait(deadline).await;
        }
        self.undo_cancelled_attempt().await;
        self.strategy.warm_up();
        if stage == Stage::Try {
            return self.attempt_without_waiting(deadline).await;
        }
        // A permit always tries without waiting first. That checks all slots, and detects an
        // incompatible mode.
        let permit = matches!(self.claim.mode, Mode::Permit { .. });
        self.is_untried |= stage != Stage::Wait;
        if self.is_untried || permit {
            // The first wait is short, so that a caller that times out knows the cause. Under
            // overload, further short waits would only cause more retries.
            let is_retry = self.is_untried && stage == Stage::Wait;
            let pool_wait = if is_retry { deadline.op_timeout() / 2 } else { POOL_WAIT };
            let acquired = self.try_acquire(pool_wait, deadline).await?;
            self.is_untried = false;
            if let Some(acquired) = acquired {
                return self.granted(acquired, deadline).await;
            }
            if stage != Stage::Wait {
                return Ok(busy(Wake::never()));
            }
        }
        let session = self.strategy.session(deadline).await?;
        self.state =
            State::Waiting(WaitTask::spawn(&self.strategy, &self.claim, session, deadline));
        self.poll_wait(deadline).await
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        let Some((response, needs_commit)) = self.check(true).await? else {
            return Ok(Renewal::Gone);
        };
        if needs_commit
            && self.strategy.has_tokens
            && let State::Held(session) = &mut self.state
        {
            self.strategy
                .prove_authority(session, (&self.claim, self.owner.server), &self.order, deadline)
                .await?;
        }
        Ok(Renewal::Extended(Lease::new(response.sent, self.claim.ttl)))
    }

    async fn release(&mut self, _: Deadline) -> Result<Released> {
        if let State::Waiting(waiting) = &mut self.state {
            let acquired = waiting.stop().await;
            self.state = acquired.map_or(State::None, |(session, _)| State::Acquiring(session));
        }
        self.undo_cancelled_attempt().await;
        self.fence = None;
        self.checking = false;
        self.state = match std::mem::replace(&mut self.state, State::None) {
            State::Held(session) => State::Releasing(session),
            other => other,
        };
        let State::Releasing(session) = &mut self.state else { return Ok(Released::NotFound) };
        if !self.release_sent && session.is_in_flight() {
            let _ = session.receive().await;
        }
        // If an earlier release was cancelled, wait for its response instead of sending another.
        let response = if std::mem::replace(&mut self.release_sent, true) {
            session.receive().await
        } else {
            self.strategy.release(session, &self.claim).await
        };
        self.release_sent = false;
        let session = std::mem::replace(&mut self.state, State::None);
        match (response, session) {
            (Ok(response), State::Releasing(session)) if response.succeeded => {
                session.return_to_pool();
            }
            (Err(_), State::Releasing(session)) if !session.is_closed() => drop(session),
            (response, _) => {
                self.report_loss(response.as_ref().err());
                return Ok(Released::NotFound);
            }
        }
        Ok(Released::Freed)
    }
}

/// Whether the `error` of a statement that locks nothing means that a cluster node has aborted the
/// transaction.
fn has_aborted(error: &SqlError) -> bool {
    error.code == Some(Code::Conflict)
}

fn busy(wake: Wake) -> Attempt {
    Attempt::Busy { wake, holder: None, free_in: None }
}
