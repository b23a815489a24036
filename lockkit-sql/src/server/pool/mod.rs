//! A connection pool that serves requests by their priority. [`state`] makes its decisions, and this
//! module carries them out.
//!
//! `sqlx::Pool` does not fit, for four reasons:
//!
//! - It pings every returned connection, without a timeout. That adds a round trip, and a half-open
//!   connection keeps its slot.
//! - Cancelling its `acquire` discards the connection being opened, so a handshake slower than
//!   `op_timeout` would never complete.
//! - It connects to one host, so it cannot fail over.
//! - It reuses a connection whose query was cancelled. A cancelled advisory-lock query can then
//!   acquire its lock inside the pool, where nothing releases it.

mod check;
mod checkout;
mod claim_pool;
mod groups;
mod in_flight;
mod state;

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use lockkit_core::support::{Mutex, Outcome, Rank};
use lockkit_core::{BootInstant, Deadline};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::checkout::Slot;
pub(crate) use self::checkout::{PinnedConnection, PooledConnection};
pub(crate) use self::in_flight::OrderGuard;
use self::state::{Action, Idle, State};
pub(crate) use self::state::{Limits, Reservation};
use crate::server::driver::connection::Connection;
use crate::server::error::{Code, SqlError, response_timeout};
use crate::server::hosts::connector::Connector;

/// How often a pool without requests closes the connections that have been idle for too long.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

/// A server is *near* if a handshake has taken less than this.
const NEAR_HANDSHAKE: Duration = Duration::from_millis(250);

/// The longest wait for the connections of a closed pool.
const MAX_DRAIN: Duration = Duration::from_millis(500);

struct Waiter {
    /// The hash of its key, if it has one.
    key: Option<u64>,
    reply: oneshot::Sender<Result<Slot, SqlError>>,
}

/// Which connection a statement needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Via {
    AnyConnection,
    /// One that is opened now, and therefore leads to the current primary. It is only for holders.
    NewConnection,
}

/// A bounded pool that opens connections on demand. Dropping it closes it.
pub(crate) struct Pool(Arc<Shared>);

struct Shared {
    connector: Arc<Connector>,
    limits: Limits,
    inner: Mutex<Inner>,
    /// Notified when a connection opens, and while the pool is closed or [short](State::is_short).
    changed: Notify,
}

struct Inner {
    state: State<Box<Connection>, Waiter>,
    /// When the newest successful handshake began.
    newest: BootInstant,
    fastest_handshake: Duration,
    /// Why the last connection was refused, unless one has opened since.
    refusal: Option<SqlError>,
    /// How long the last successful check took.
    round_trip: Duration,
    /// Runs [`Shared::expire_idle`] from the first connection until the pool is closed.
    expiry: JoinSet<()>,
}

/// Removes a waiter when dropped.
struct Waiting<'a>(&'a Arc<Shared>, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.update(|inner| inner.state.cancel(self.1));
    }
}

impl Pool {
    pub(crate) fn new(connector: Arc<Connector>, limits: Limits) -> Self {
        let inner = Mutex::new(Inner {
            state: State::new(limits),
            newest: BootInstant::from_nanos(0),
            fastest_handshake: Duration::MAX,
            refusal: None,
            round_trip: Duration::ZERO,
            expiry: JoinSet::new(),
        });
        Self(Arc::new(Shared { connector, limits, inner, changed: Notify::new() }))
    }

    pub(crate) fn reserve(&self) -> Reservation {
        self.0.inner.lock().state.reserve()
    }

    /// Returns a connection for an operation with this `deadline` and its priority.
    ///
    /// # Cancel safety
    /// Cancel-safe. A connection that is being opened or checked is left to the next caller.
    pub(crate) async fn acquire(&self, deadline: Deadline) -> Result<PooledConnection, SqlError> {
        self.acquire_via(Via::AnyConnection, deadline.timeout(), deadline).await
    }

    /// Like [`acquire`](Self::acquire), but waits behind other requests only for `patience`.
    ///
    /// # Cancel safety
    /// As [`acquire`](Self::acquire).
    pub(crate) async fn acquire_via(
        &self,
        via: Via,
        patience: Duration,
        deadline: Deadline,
    ) -> Result<PooledConnection, SqlError> {
        let shared = &self.0;
        let rank = (via == Via::AnyConnection).then(|| deadline.rank());
        let (reply, mut lent) = oneshot::channel();
        let waiter = Waiter { key: rank.and_then(|rank| rank.key), reply };
        let id = shared.update(|inner| {
            inner.state.wait(BootInstant::now(), rank, deadline.remaining(), waiter)
        });
        // Setting a timer wakes the thread that drives timers, so try without one first.
        if let Ok(slot) = lent.try_recv() {
            let mut slot = slot?;
            // The connection was idle, so the server may have closed it, even before its first use.
            slot.conn.iter_mut().for_each(|conn| conn.is_reused = true);
            return Ok(PooledConnection::new(slot, deadline));
        }
        let _waiting = Waiting(shared, id);
        let is_behind_others = || shared.inner.lock().state.is_behind_others(id);
        let queued = is_behind_others().then(|| shared.connector.core.queued_request());
        // The reserve lets the caller report the cause.
        let limit = deadline.with_reserve();
        let mut result = limit.at_most(patience).limit(&mut lent).await;
        if result.is_err() && !is_behind_others() {
            result = limit.limit(&mut lent).await;
        }
        let Ok(Ok(slot)) = result else { return Err(shared.timeout_error(id, deadline)) };
        let slot = slot?;
        if let Some(queued) = queued {
            queued.sent();
        }
        Ok(PooledConnection::new(slot, deadline))
    }

    /// See [`State::warm_up`].
    pub(crate) fn warm_up(&self) {
        self.0.update(|inner| inner.state.warm_up());
    }

    /// Stops reusing the connections that were opened before `time`, as they lead to another server.
    pub(crate) fn invalidate(&self, time: BootInstant) {
        self.0.update(|inner| inner.state.invalidate(time));
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.inner.lock().state.is_closed()
    }

    /// Closes the unused connections. Later requests still work, but their connections are not kept.
    pub(crate) fn close(&self) {
        self.0.update(|inner| {
            inner.state.close();
            inner.expiry.abort_all();
        });
    }

    /// Waits briefly until a closed pool has no connection left, if the server is near. A first grant
    /// starts a handshake and a sweep, which a short process would otherwise abort by exiting.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub(crate) async fn drain(&self) {
        let shared = &self.0;
        if shared.inner.lock().fastest_handshake >= NEAR_HANDSHAKE {
            return;
        }
        let emptied = shared.until(|inner| inner.state.total() == 0);
        let _ = timeout(MAX_DRAIN, emptied).await;
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    /// Applies `change`, and carries out the decisions that follow.
    fn update<R>(self: &Arc<Self>, change: impl FnOnce(&mut Inner) -> R) -> R {
        let mut inner = self.inner.lock();
        let result = change(&mut inner);
        self.carry_out(inner);
        result
    }

    fn carry_out(self: &Arc<Self>, mut inner: MutexGuard<'_, Inner>) {
        let now = BootInstant::now();
        let condition = |idle: &Idle<_>, priority| self.condition(idle, priority, now);
        let actions: Vec<_> =
            std::iter::from_fn(|| inner.state.next_action(now, condition)).collect();
        let has_news = inner.state.is_short() || inner.state.is_closed();
        drop(inner);
        if has_news {
            self.changed.notify_waiters();
        }
        for action in actions {
            let shared = Arc::clone(self);
            match action {
                // If the waiter has just been cancelled, dropping the slot passes the connection on.
                Action::Lend(waiter, conn, priority) => {
                    let rank = Rank { priority, key: waiter.key };
                    drop(waiter.reply.send(Ok(Slot { pool: shared, conn: Some(conn), rank })));
                }
                Action::Check(conn) => spawn(shared.check(conn, None)),
                Action::Close(conn) => drop(conn),
                Action::Open => spawn(shared.open(now)),
                Action::WakeAt(at) => spawn(async move {
                    while BootInstant::now() < at {
                        sleep(at.since(BootInstant::now())).await;
                    }
                    shared.update(|_| ());
                }),
            }
        }
    }

    /// Runs as a task of its own. Otherwise a handshake slower than `op_timeout` would never complete.
    async fn open(self: Arc<Self>, started: BootInstant) {
        match self.connector.open().await {
            Ok(conn) => {
                self.update(|inner| {
                    inner.newest = inner.newest.max(started);
                    let took = BootInstant::now().since(started);
                    inner.fastest_handshake = inner.fastest_handshake.min(took);
                    inner.refusal = None;
                    inner.state.on_opened(idle(conn));
                    if inner.expiry.is_empty() && !inner.state.is_closed() {
                        inner.expiry.spawn(Arc::clone(&self).expire_idle());
                    }
                });
                self.changed.notify_waiters();
            }
            Err(error) => {
                let failed = self.update(|inner| {
                    inner.refusal = Some(error.clone());
                    inner.state.on_refused(BootInstant::now(), started)
                });
                for waiter in failed {
                    drop(waiter.reply.send(Err(error.clone())));
                }
            }
        }
    }

    /// Lets idle connections expire even if no request updates the pool.
    async fn expire_idle(self: Arc<Self>) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            self.update(|_| ());
        }
    }

    /// Handles a connection that was closed, dead or read-only. The remaining ones get a check.
    fn on_failure(self: &Arc<Self>) {
        self.connector.record_failure();
        self.update(|inner| inner.state.on_failure(BootInstant::now()));
        self.verify_claims();
    }

    /// A failed connection can mean a restart or a failover. A pinned one concerns only its own claim,
    /// because each holder watches its connection.
    fn verify_claims(&self) {
        if !self.limits.pins {
            self.connector.core.verify_claims();
        }
    }

    /// Waits until `is_met`, which may depend only on the changes that `changed` reports.
    async fn until(&self, is_met: impl Fn(&Inner) -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_met(&self.inner.lock()) {
                return;
            }
            changed.await;
        }
    }

    fn timeout_error(&self, waiter: u64, deadline: Deadline) -> SqlError {
        let inner = self.inner.lock();
        let address = self.connector.address();
        if inner.state.is_behind_others(waiter) {
            return SqlError::rejected(format!(
                "all {} connections of this client to {address} were busy; `pool` sets their number. \
                 If writes hang, check the server's synchronous replicas, its disk and locks on the table",
                self.limits.shared
            ))
            .with_code(Code::PoolBusy);
        }
        let no_response =
            || response_timeout(address, deadline.timeout()).with_outcome(Outcome::NotSent);
        inner.refusal.clone().unwrap_or_else(no_response)
    }
}

fn idle(conn: Box<Connection>) -> Idle<Box<Connection>> {
    Idle { opened: conn.opened, since: BootInstant::now(), conn }
}

/// Requests are polled and dropped in the background runtime's context, so the task runs there.
fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(task);
    }
}
