//! Waits in the database's lock queue, in time slices of one request each. Behind a pooler, a slice
//! consists of polls instead.
//!
//! A cancelled waiter stays in the queue until its slice ends. Interrupting it with
//! `pg_cancel_backend` could hit the session's next statement instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lockkit_core::support::{jitter, step_by_step};
use lockkit_core::{Bell, Claim, Deadline, Error, Mode, Result, Wake};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::connection::Session;
use super::pooled::Poller;
use super::statements::barrier::BarrierSql;
use super::statements::{LockTimeout, quiet};
use super::{AcquiredLock, SessionStrategy};
use crate::server::format::dialect::Dialect;

/// A killed waiter stays in the queue until its slice ends, because the server does not detect a
/// closed connection while a statement waits.
const MAX_SLICE: Duration = Duration::from_secs(1);

/// The shortest slice, and the minimum interval between requests if the server responds without
/// waiting.
const MIN_SLICE: Duration = Duration::from_millis(50);

/// The mean interval at which a reader checks whether a waiting writer still keeps it out.
const BLOCKED_POLL: Duration = Duration::from_millis(175);

/// How long after the end of a slice the response may arrive, unless the TTL allows for more.
const RESPONSE_GRACE: Duration = Duration::from_secs(5);

/// How long an attempt waits for the task's outcome. Attempts are usually triggered by a release,
/// so the grant is often imminent.
const OUTCOME_WAIT: Duration = Duration::from_millis(10);

/// How long a permit waits for one slot (a row that represents one permit) before it tries all
/// slots again.
const SLOT_WAIT: Duration = Duration::from_millis(100);

/// A session and the lock that it has acquired.
pub(super) type LockedSession = (Session, AcquiredLock);

/// A task that waits for the lock on its own session.
pub(super) struct WaitTask {
    bell: Arc<Bell>,
    stop: Arc<AtomicBool>,
    outcome: oneshot::Receiver<Result<Option<LockedSession>>>,
}

impl WaitTask {
    /// Starts the task. A slice is shorter than `op_timeout`, so that a release can stop
    /// the task in time.
    pub(super) fn spawn(
        strategy: &Arc<SessionStrategy>,
        claim: &Claim,
        mut session: Session,
        deadline: Deadline,
    ) -> Self {
        let bell = Arc::new(Bell::new());
        let stop = Arc::new(AtomicBool::new(false));
        let (sender, outcome) = oneshot::channel();
        let slice = deadline.one_request().hedge_delay().clamp(MIN_SLICE, MAX_SLICE);
        session.watch(None);
        let strategy = Arc::clone(strategy);
        let claim = claim.clone();
        let task_bell = Arc::clone(&bell);
        let stopped = Arc::clone(&stop);
        // Requests are polled in the background runtime's context, so the task runs there.
        tokio::spawn(async move {
            let outcome = wait(&strategy, &claim, session, slice, &stopped).await;
            // If the receiver is gone, this drops the session, which frees the lock.
            let _ = sender.send(outcome);
            task_bell.ring();
        });
        Self { bell, stop, outcome }
    }

    /// Subscribes to the end of the wait.
    pub(super) fn wake(&self) -> Wake {
        self.bell.listen().for_one_claim()
    }

    /// Returns the outcome, or `None` if the task is still waiting after [`OUTCOME_WAIT`].
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub(super) async fn outcome(&mut self) -> Option<Result<Option<LockedSession>>> {
        let outcome = timeout(OUTCOME_WAIT, &mut self.outcome).await.ok()?;
        Some(outcome.unwrap_or(Ok(None)))
    }

    /// Stops after the current slice. Returns the lock if that slice acquired it.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub(super) async fn stop(&mut self) -> Option<LockedSession> {
        self.stop.store(true, Ordering::Release);
        (&mut self.outcome).await.ok()?.ok()?
    }
}

impl Drop for WaitTask {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
    }
}

async fn wait(
    strategy: &Arc<SessionStrategy>,
    claim: &Claim,
    mut session: Session,
    slice: Duration,
    stopped: &AtomicBool,
) -> Result<Option<LockedSession>> {
    // A server that dies during a request never responds.
    let limit = slice + RESPONSE_GRACE.max(claim.ttl / 6);
    let barrier = BarrierSql::new(&strategy.client, &strategy.sql, claim);
    if claim.mode == Mode::Shared
        && let Some(barrier) = &barrier
    {
        while !stopped.load(Ordering::Acquire)
            && !within(limit, session.send(barrier.check())).await?.succeeded
        {
            tokio::time::sleep(jitter(BLOCKED_POLL)).await;
        }
    }

    let mut poller = session.is_pooled().then(Poller::new);
    let mut has_closed_barrier = false;
    let mut acquired = None;
    while !stopped.load(Ordering::Acquire) {
        let start = Instant::now();
        // With equal slices, the same waiter could be last in the queue at every release.
        let slice = slice.mul_f64(1.0 - fastrand::f64() / 3.0).max(MIN_SLICE);
        let acquire = async {
            match &mut poller {
                Some(poller) => poller.poll(strategy, &mut session, claim, slice, stopped).await,
                None => acquire(strategy, &mut session, claim, slice).await,
            }
        };
        acquired = within(limit, acquire).await?;
        if acquired.is_some() || stopped.load(Ordering::Acquire) {
            break;
        }

        strategy.set_intent(claim).await;
        if claim.mode == Mode::Exclusive
            && !has_closed_barrier
            && let Some(barrier) = &barrier
        {
            has_closed_barrier = within(limit, close(barrier, &mut session)).await?;
        }
        let took = start.elapsed();
        // An intent marker makes a reader's query return immediately, so poll less often.
        let blocked = claim.mode == Mode::Shared && took < MIN_SLICE;
        let min = if blocked { jitter(BLOCKED_POLL) } else { MIN_SLICE };
        tokio::time::sleep(min.saturating_sub(took)).await;
    }

    if has_closed_barrier && let Some(barrier) = &barrier {
        within(limit, session.send(barrier.reopen(acquired.is_some()))).await?;
    }
    let Some(acquired) = acquired else {
        session.return_to_pool();
        return Ok(None);
    };
    Ok(Some((session, acquired)))
}

/// Awaits `requests`, and fails if the server sends no response for `limit`.
async fn within<T, E: Into<Error>>(
    limit: Duration,
    requests: impl Future<Output = Result<T, E>>,
) -> Result<T> {
    let Some(result) = step_by_step(requests, limit, || ()).await else {
        return Err(Error::unavailable("the server stopped responding during a lock wait"));
    };
    result.map_err(Into::into)
}

/// Returns whether the session has closed the `barrier`. Some clusters forbid advisory locks, and a
/// writer then only waits longer.
async fn close(barrier: &BarrierSql, session: &mut Session) -> Result<bool> {
    match session.send(barrier.close()).await {
        Ok(response) => Ok(response.succeeded),
        Err(error) if session.is_closed() => Err(error.into()),
        Err(_) => {
            // An advisory lock outlasts a statement that is cancelled.
            let _ = session.send(barrier.reopen(false)).await;
            Ok(false)
        }
    }
}

/// Waits for one slice. A permit can wait for only one slot, so it first tries all of them.
async fn acquire(
    strategy: &SessionStrategy,
    session: &mut Session,
    claim: &Claim,
    slice: Duration,
) -> Result<Option<AcquiredLock>> {
    let quiet = waits_quietly(strategy, session).await?;
    let wait = |length| LockTimeout::Slice { length, quiet };
    if !matches!(claim.mode, Mode::Permit { .. }) {
        return strategy.acquire(session, claim, wait(slice)).await;
    }
    match strategy.acquire(session, claim, LockTimeout::NoWait).await? {
        None => strategy.acquire(session, claim, wait(slice.min(SLOT_WAIT))).await,
        acquired => Ok(acquired),
    }
}

/// Whether waits can keep their timeouts out of the server's log. Checked once per client.
async fn waits_quietly(strategy: &SessionStrategy, session: &mut Session) -> Result<bool> {
    if let Some(known) = strategy.waits_quietly.get() {
        return Ok(*known);
    }
    let permitted = strategy.client.dialect == Dialect::Postgres
        && session.send(quiet::is_permitted()).await?.succeeded;
    Ok(*strategy.waits_quietly.get_or_init(|| permitted))
}
