//! ZooKeeper sessions, which own the claims' nodes: pooling, liveness, limits and cleanup.

mod id;
pub(crate) mod listings;
mod login;
mod orphans;
pub(crate) mod path_quota;
pub(crate) mod pool;
pub(crate) mod quorum;
pub(crate) mod renewal;
mod takeover;
pub(crate) mod uncontended;
mod version;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{Mutex, RenewalBatcher};
use lockkit_core::{BootInstant, Credentials, Lease, SharedLease, Token};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SetOnce};
use zookeeper_client::{Client, SessionState};

use self::listings::Listings;
use self::path_quota::{PathQuota, Reservation};
use self::quorum::QuorumWrites;
use self::renewal::BatchRenewer;
use self::takeover::Takeover;
use self::uncontended::UncontendedCache;
use self::version::ServerVersion;
use crate::client::{DriverTask, Opened};
use crate::error::{RequestResult, session_ended, session_resumed, termination_reason};

/// A session shared by claims. It closes when the pool and the last claim have dropped it.
pub(crate) struct Session {
    pub(crate) zk: Client,
    pub(crate) driver: DriverTask,
    lease: SharedLease,
    runtime: Handle,
    /// The claim tokens of registered claims. A node with any other token is an orphan: its claim
    /// has ended.
    claims: Claims,
    pub(crate) uncontended: UncontendedCache,
    pub(crate) listings: Listings,
    pub(crate) writes: QuorumWrites,
    pub(crate) renewals: RenewalBatcher<BatchRenewer>,
    pub(crate) version: ServerVersion,
    path_quota: PathQuota,
    /// The remaining bytes of [`MAX_WATCHED_BYTES`].
    watch_quota: Arc<Semaphore>,
    /// The `digest` credentials that the session has presented.
    digests: Mutex<Vec<Credentials>>,
    /// Whether a takeover tries to resume the session if the driver's reconnect is rejected.
    is_resumable: bool,
    /// Set when a takeover has finished.
    takeover: SetOnce<Takeover>,
}

type Claims = Arc<Mutex<HashSet<Token>>>;

/// One waiter's share of the session's watch quota.
pub(crate) type WatchPermit = OwnedSemaphorePermit;

/// While this value exists, the periodic cleanup in `orphans` does not delete the claim's nodes.
#[derive(Debug)]
pub(crate) struct Registration {
    claims: Claims,
    token: Token,
}

impl Registration {
    pub(crate) fn belongs_to(&self, session: &Session) -> bool {
        Arc::ptr_eq(&self.claims, &session.claims)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.claims.lock().remove(&self.token);
    }
}

/// The limit on the total length of the paths that waiters watch.
///
/// The driver restores all watches on reconnect. Above 128 KiB it splits the request, treats the
/// second response as an error, and reconnects until the session expires. The remaining 32 KiB are
/// reserved for [`UncontendedCache`].
const MAX_WATCHED_BYTES: usize = 96 * 1024;

impl Session {
    /// Must be called on the background runtime, which never shuts down. `id` is the session id of
    /// the current connection, if known.
    pub(crate) fn new(opened: Opened, id: Option<i64>, path_quota: PathQuota) -> Self {
        Self::with_claims(opened, id, path_quota, SharedLease::new(), Claims::default())
    }

    /// Continues this session and its claims on a new driver client. Watches and cached state
    /// belong to the old client and are not carried over.
    fn continue_on(&self, opened: Opened) -> Self {
        let id = Some(opened.zk.session_id().0);
        let quota = self.path_quota.clone();
        Self::with_claims(opened, id, quota, self.lease.clone(), Arc::clone(&self.claims))
    }

    fn with_claims(
        Opened { zk, driver, digest, is_resumable }: Opened,
        id: Option<i64>,
        path_quota: PathQuota,
        lease: SharedLease,
        claims: Claims,
    ) -> Self {
        let runtime = Handle::current();
        let uncontended = UncontendedCache::default();
        let watch_quota = Arc::new(Semaphore::new(MAX_WATCHED_BYTES));
        let writes = QuorumWrites::new(zk.clone(), id);
        let version = ServerVersion::default();
        let renewer =
            BatchRenewer { zk: zk.clone(), lease: lease.clone(), version: version.clone() };
        let renewals = RenewalBatcher::new(renewer);
        Self {
            zk,
            driver,
            lease,
            runtime,
            claims,
            uncontended,
            listings: Listings::default(),
            writes,
            renewals,
            version,
            path_quota,
            watch_quota,
            digests: Mutex::new(Vec::from_iter(digest)),
            is_resumable,
            takeover: SetOnce::new(),
        }
    }

    /// Replaces `session` with its latest successor, if it has been resumed.
    pub(crate) fn follow(session: &mut Arc<Self>) {
        while let Some(Takeover::Resumed(successor)) = session.takeover.get() {
            *session = Arc::clone(successor);
        }
    }

    /// Reserves space for a claim's node at `path`, unless the session is full.
    pub(crate) fn reserve(&self, path: &str) -> Option<Reservation> {
        self.path_quota.reserve(self.zk.path(), path)
    }

    /// Registers a claim. Call this before creating the claim's node.
    pub(crate) fn register(&self, token: Token) -> Registration {
        self.claims.lock().insert(token);
        Registration { claims: Arc::clone(&self.claims), token }
    }

    pub(crate) fn is_registered(&self, token: Token) -> bool {
        self.claims.lock().contains(&token)
    }

    /// Whether the session has ended. One that may still be resumed has not.
    pub(crate) fn is_terminated(&self) -> bool {
        self.lease.has_ended() || is_final(self.zk.state(), self.is_resumable)
    }

    /// Whether new claims can use this driver client.
    pub(crate) fn accepts_claims(&self) -> bool {
        !self.lease.has_ended() && !self.zk.state().is_terminated()
    }

    /// Waits until the session is connected. The driver queues requests while disconnected, and
    /// sends them later even if the caller has cancelled them.
    pub(crate) async fn ready(&self) -> RequestResult<()> {
        if self.zk.state() == SessionState::SyncConnected && !self.driver.is_stopped() {
            return Ok(());
        }
        let mut states = self.zk.state_watcher();
        while !self.driver.is_stopped() {
            match states.state() {
                SessionState::SyncConnected => return Ok(()),
                state if is_final(state, self.is_resumable) => return Err(session_ended(state)),
                state if state.is_terminated() => break,
                _ => tokio::select! {
                    _ = states.changed() => {}
                    () = self.driver.stopped() => {}
                },
            }
        }
        match self.takeover.wait().await {
            Takeover::Resumed(_) => Err(session_resumed()),
            Takeover::Failed(state) => Err(session_ended(*state)),
        }
    }

    /// Reserves a watch on `path`. Returns `None` if the quota is exhausted.
    pub(crate) fn reserve_watch(&self, path: &str) -> Option<WatchPermit> {
        let bytes = u32::try_from(path.len()).ok()?;
        Arc::clone(&self.watch_quota).try_acquire_many_owned(bytes).ok()
    }

    /// The session timeout that the server granted.
    pub(crate) fn timeout(&self) -> Duration {
        self.zk.session_timeout()
    }

    /// The lease of a claim whose node existed after a quorum write sent at `sent`.
    pub(crate) fn lease(&self, sent: BootInstant) -> Lease {
        renewal::lease(&self.zk, &self.lease, sent)
    }

    /// Resolves to the driver client's final state, which is `Disconnected` if it was stopped. The
    /// future does not keep the session open.
    pub(crate) fn terminated(&self) -> impl Future<Output = SessionState> + Send + use<> {
        let mut states = self.zk.state_watcher();
        let driver = self.driver.clone();
        async move {
            let mut state = states.state();
            while !state.is_terminated() {
                tokio::select! {
                    changed = states.changed() => state = changed,
                    () = driver.stopped() => return SessionState::Disconnected,
                }
            }
            state
        }
    }

    /// Waits for the session to terminate, and then marks its claims as lost. The future does not
    /// keep the session open.
    pub(crate) fn report_termination(&self) -> impl Future<Output = ()> + Send + use<> {
        let terminated = self.terminated();
        let lease = self.lease.clone();
        let is_resumable = self.is_resumable;
        async move {
            let state = terminated.await;
            if is_final(state, is_resumable) {
                lease.end(termination_reason(state));
            }
        }
    }

    /// Marks the claims as lost if the session has already terminated.
    pub(crate) fn report_if_terminated(&self) {
        let state = self.zk.state();
        if is_final(state, self.is_resumable) {
            self.lease.end(termination_reason(state));
        }
    }

    /// Spawns a detached task on the background runtime.
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(future);
    }
}

/// Whether the driver's `state` ends the session. A server that rejects a SASL login closes only
/// the connection.
fn is_final(state: SessionState, is_resumable: bool) -> bool {
    state.is_terminated() && !(is_resumable && state == SessionState::AuthFailed)
}
