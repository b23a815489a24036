//! Detects that the server has closed the connection of a held lock.
//!
//! The key is then free at once, and the next renewal can be TTL/3 away. sqlx does not expose its
//! socket, so a task pings the session between renewals. A statement that blocks until the connection
//! ends would be quicker, but the server would then never find a paused holder's session idle.
//!
//! A ping proves neither the lock nor the server's authority, so it does not extend the lease.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::{
    Attempt, BootInstant, Contender, Lease, LossReason, Released, Renewal, Result, SharedLease,
    Stage,
};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::contender::SessionContender;

/// The time from the response to one ping until the next.
const INTERVAL: Duration = Duration::from_secs(1);

/// A [`SessionContender`] whose session is pinged while it holds the lock.
#[derive(Debug)]
pub(super) struct PingingContender {
    state: Arc<Mutex<State>>,
    /// The task of the current grant, which ends when this is dropped.
    task: JoinSet<()>,
    /// Ends with the session of the current grant.
    session: SharedLease,
}

#[derive(Debug)]
struct State {
    contender: SessionContender,
    /// When the current lease began.
    renewed: BootInstant,
}

impl PingingContender {
    pub(super) fn new(contender: SessionContender) -> Self {
        let state = Arc::new(Mutex::new(State { contender, renewed: BootInstant::now() }));
        Self { state, task: JoinSet::new(), session: SharedLease::new() }
    }

    fn attach(&self, lease: Lease) -> Lease {
        lease.on(self.session.clone())
    }
}

#[async_trait]
impl Contender for PingingContender {
    async fn attempt(&mut self, stage: Stage, timeout: Duration) -> Result<Attempt> {
        let mut state = self.state.lock().await;
        self.task = JoinSet::new();
        let attempt = state.contender.attempt(stage, timeout).await?;
        let Attempt::Granted { fence, lease } = attempt else { return Ok(attempt) };
        state.renewed = lease.sent;
        self.session = SharedLease::new();
        // Requests are polled in the background runtime's context, so the task runs there.
        self.task.spawn(ping(Arc::clone(&self.state), lease.ttl, self.session.clone()));
        Ok(Attempt::Granted { fence, lease: self.attach(lease) })
    }

    async fn renew(&mut self, timeout: Duration) -> Result<Renewal> {
        let mut state = self.state.lock().await;
        let Renewal::Extended(lease) = state.contender.renew(timeout).await? else {
            return Ok(Renewal::Gone);
        };
        state.renewed = lease.sent;
        Ok(Renewal::Extended(self.attach(lease)))
    }

    async fn release(&mut self, timeout: Duration) -> Result<Released> {
        let mut state = self.state.lock().await;
        self.task = JoinSet::new();
        state.contender.release(timeout).await
    }
}

/// Pings the session until it is lost, and then ends `session`.
async fn ping(state: Arc<Mutex<State>>, ttl: Duration, session: SharedLease) {
    let mut round_trip = Duration::ZERO;
    loop {
        sleep(INTERVAL).await;
        let mut state = state.lock().await;
        let sent = BootInstant::now();
        // A renewal would have to wait for the ping, and on a slow server it needs all its time.
        let renewal_due = state.renewed + ttl / 3;
        if (sent..sent + round_trip).contains(&renewal_due) {
            continue;
        }
        if state.contender.ping().await.is_err() {
            drop(state);
            // A renewal that finds the connection closed reports the same reason.
            return session.end_with(LossReason::Gone);
        }
        // The limit keeps one stalled ping from suppressing all later ones.
        round_trip = BootInstant::now().since(sent).min(ttl / 10);
    }
}
