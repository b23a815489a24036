//! Detects that the server has closed the connection of a held lock.
//!
//! The key is then free at once, and the next renewal can be TTL/3 away. sqlx does not expose its
//! socket, so the session is pinged between renewals. A statement that blocks until the connection ends
//! would be quicker, but the server would then never find a paused holder's session idle.
//!
//! A lost ping starts TCP's exponential backoff, and the next renewal waits behind it. A holder is
//! therefore sure to survive packet loss for only half of its remaining lease. Without pings, the worst
//! case would be the same, but only for an outage that begins just before a renewal. Pinging from
//! another session would avoid that, at the cost of a connection that a full pooler cannot provide.
//!
//! A ping proves neither the lock nor the server's authority, so it does not extend the lease.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use lockkit_core::support::Mutex;
use lockkit_core::{
    Attempt, BootInstant, Claim, ClaimOps, Deadline, Lease, Released, Renewal, Result, SharedLease,
    Stage,
};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tokio::task::JoinSet;

use super::contender::SessionContender;

const INTERVAL: Duration = Duration::from_secs(1);

/// Starts the pings of one client's claims. It has one task for all of them, because a task for each
/// grant would slow down short holds.
#[derive(Clone, Default)]
pub(super) struct Pinger(Arc<Mutex<Vec<Weak<Pinged>>>>);

impl Pinger {
    /// The task runs for as long as the list is not empty.
    fn add(&self, claim: &Arc<Pinged>) {
        let mut claims = self.0.lock();
        if claims.is_empty() {
            // Requests are polled in the background runtime's context, so the task runs there.
            tokio::spawn(self.clone().run());
        }
        claims.retain(|claim| claim.strong_count() > 0);
        claims.push(Arc::downgrade(claim));
    }

    async fn run(self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let claims = self.alive();
            if claims.is_empty() {
                return;
            }
            claims.iter().for_each(|claim| claim.start_ping());
        }
    }

    /// Returns the claims that still exist, and forgets the others.
    fn alive(&self) -> Vec<Arc<Pinged>> {
        let mut claims = self.0.lock();
        let alive: Vec<_> = claims.iter().filter_map(Weak::upgrade).collect();
        *claims = alive.iter().map(Arc::downgrade).collect();
        alive
    }
}

struct Pinged {
    /// Locked during each request.
    state: Arc<AsyncMutex<State>>,
    /// The latest ping. It ends when the claim is dropped, so that the connection is closed.
    task: Mutex<JoinSet<()>>,
}

impl Pinged {
    fn start_ping(&self) {
        // A request in flight finds a closed connection too.
        let Ok(state) = Arc::clone(&self.state).try_lock_owned() else { return };
        let mut task = JoinSet::new();
        task.spawn(ping(state));
        *self.task.lock() = task;
    }
}

struct State {
    contender: SessionContender,
    /// A ping that starts in this period would delay the next renewal, which needs all its time on a
    /// slow server.
    quiet: Range<BootInstant>,
}

impl State {
    /// Records a lease that has just arrived, and attaches it to the session.
    fn accept(&mut self, lease: Lease) -> Lease {
        let renewal_due = lease.sent + lease.ttl / 3;
        let round_trip = BootInstant::now().since(lease.sent).min(lease.ttl / 10);
        self.quiet = renewal_due - round_trip..renewal_due;
        lease.on(self.contender.session_lease.clone())
    }
}

async fn ping(mut state: OwnedMutexGuard<State>) {
    if !state.quiet.contains(&BootInstant::now()) {
        state.contender.ping().await;
    }
}

/// A [`SessionContender`] whose session is pinged while it holds the lock.
pub(super) struct PingedContender {
    claim: Claim,
    pinged: Arc<Pinged>,
    pinger: Pinger,
}

impl PingedContender {
    pub(super) fn new(contender: SessionContender, pinger: Pinger) -> Self {
        let claim = contender.claim().clone();
        let now = BootInstant::now();
        let state = State { contender, quiet: now..now };
        let pinged = Pinged { state: Arc::new(AsyncMutex::new(state)), task: Mutex::default() };
        Self { claim, pinged: Arc::new(pinged), pinger }
    }
}

impl ClaimOps for PingedContender {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        let mut state = self.pinged.state.lock().await;
        let attempt = state.contender.attempt(stage, deadline).await?;
        let Attempt::Granted { fence, lease } = attempt else { return Ok(attempt) };
        state.contender.session_lease = SharedLease::new();
        self.pinger.add(&self.pinged);
        Ok(Attempt::Granted { fence, lease: state.accept(lease) })
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        let mut state = self.pinged.state.lock().await;
        Ok(match state.contender.renew(deadline).await? {
            Renewal::Extended(lease) => Renewal::Extended(state.accept(lease)),
            Renewal::Gone => Renewal::Gone,
        })
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        self.pinged.state.lock().await.contender.release(deadline).await
    }
}
