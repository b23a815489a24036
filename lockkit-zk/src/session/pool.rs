//! The session pool. It opens one session per TTL on demand, and replaces terminated sessions.
//! Claims that exceed a session's path quota overflow into further sessions.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use lockkit_core::support::Mutex;
use lockkit_core::{Deadline, Error, Result};
use tokio::sync::watch;

use super::path_quota::{PathQuota, Reservation};
use super::{Session, login, orphans, takeover};
use crate::client::SessionSource;
use crate::error::{RequestError, RequestResult};

/// The sessions of one client.
pub(crate) struct SessionPool {
    pub(crate) source: SessionSource,
    /// The first session for this TTL stays open when idle.
    default_ttl: Duration,
    slots: Mutex<HashMap<SlotId, Slot>>,
    /// Once set, the slots do not keep their sessions open. Written with `slots` locked.
    closed: AtomicBool,
    /// The path quota of an external session, which backs the slots of all TTLs.
    external_quota: PathQuota,
    /// Signals the sessions to check their connections.
    overdue: watch::Sender<()>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct SlotId {
    ttl: Duration,
    /// Above zero for overflow sessions.
    index: usize,
}

enum Slot {
    Opening(watch::Receiver<Option<OpenResult>>),
    Open(Arc<Session>),
    /// After the client was closed. The claims of a call that continues still share the session.
    Closing(Weak<Session>),
}

impl Slot {
    /// Moves an open slot to its session's latest driver client.
    fn follow(&mut self) -> &Self {
        if let Self::Open(session) = self {
            Session::follow(session);
        }
        self
    }

    fn session(&self) -> Option<Arc<Session>> {
        let mut session = match self {
            Self::Opening(_) => return None,
            Self::Open(session) => Arc::clone(session),
            Self::Closing(session) => session.upgrade()?,
        };
        Session::follow(&mut session);
        Some(session)
    }
}

type OpenResult = RequestResult<Arc<Session>>;

impl SessionPool {
    pub(crate) fn new(source: SessionSource, default_ttl: Duration) -> Arc<Self> {
        let slots = Default::default();
        let closed = Default::default();
        let external_quota = Default::default();
        let overdue = Default::default();
        Arc::new(Self { source, default_ttl, slots, closed, external_quota, overdue })
    }

    /// Awaits `operation` until the deadline. While it is overdue, the sessions check whether their
    /// connections are dead.
    pub(crate) async fn limit<T>(
        &self,
        deadline: Deadline,
        operation: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut operation = pin!(operation);
        loop {
            if let Ok(result) = deadline.at_most(deadline.short_delay()).limit(&mut operation).await
            {
                return result;
            }
            if deadline.has_passed() {
                let timeout = deadline.timeout();
                let message = format!("ZooKeeper request timed out after {timeout:.1?}");
                return Err(Error::unavailable(message));
            }
            self.overdue.send_replace(());
        }
    }

    /// Returns the session for `ttl`, opening it if necessary. The server may grant a different
    /// timeout. Must be polled in the context of the background runtime.
    ///
    /// # Cancel safety
    /// The connection attempt continues if this future is dropped.
    pub(crate) async fn for_ttl(self: &Arc<Self>, ttl: Duration) -> RequestResult<Arc<Session>> {
        self.get(SlotId { ttl, index: 0 }).await
    }

    /// Like [`Self::for_ttl`], but returns the first session with space for a node at `path`.
    pub(crate) async fn reserve(
        self: &Arc<Self>,
        ttl: Duration,
        path: &str,
    ) -> RequestResult<(Arc<Session>, Reservation)> {
        let mut id = SlotId { ttl, index: 0 };
        loop {
            let session = self.get(id).await?;
            if let Some(reservation) = session.reserve(path) {
                return Ok((session, reservation));
            }
            if self.is_external() {
                return Err(RequestError::not_sent(
                    "too many claims for one ZooKeeper session; release some, or use \
                     `ZkLock::from_url`, which opens further sessions",
                ));
            }
            id.index += 1;
        }
    }

    async fn get(self: &Arc<Self>, id: SlotId) -> RequestResult<Arc<Session>> {
        let mut opening = {
            let mut slots = self.slots.lock();
            let slot = slots.get_mut(&id).map(Slot::follow);
            if let Some(session) = slot.and_then(Slot::session)
                && session.accepts_claims()
            {
                return Ok(session);
            }
            match slot {
                // `has_changed` fails if the task that was opening the session has ended.
                Some(Slot::Opening(opening)) if opening.has_changed().is_ok() => opening.clone(),
                _ => {
                    let (sender, opening) = watch::channel(None);
                    slots.insert(id, Slot::Opening(opening.clone()));
                    tokio::spawn(Arc::clone(self).open(id, sender));
                    opening
                }
            }
        };
        let opened = opening.wait_for(Option::is_some).await.map(|opened| opened.clone());
        match opened {
            Ok(Some(result)) => result,
            _ => Err(RequestError::not_sent("cannot connect to ZooKeeper: the client was closed")),
        }
    }

    async fn open(self: Arc<Self>, id: SlotId, sender: watch::Sender<Option<OpenResult>>) {
        // The driver spawns its task on the current runtime, which is the background runtime.
        let opened = self.source.open(id.ttl).await.map(|opened| {
            // A client that the application supplied may have reconnected already, so its current
            // session id is unknown.
            let (session_id, quota) = match self.source {
                SessionSource::External(_) => (None, self.external_quota.clone()),
                SessionSource::Servers(_) => (Some(opened.zk.session_id().0), PathQuota::default()),
            };
            Arc::new(Session::new(opened, session_id, quota))
        });
        let mut slots = self.slots.lock();
        if let Ok(session) = &opened {
            let default_slot = SlotId { ttl: self.default_ttl, index: 0 };
            let evictable = (id != default_slot).then(|| (Arc::downgrade(&self), id));
            let interval = session.timeout();
            if let SessionSource::Servers(connector) = &self.source {
                session.spawn(session.report_termination());
                // An external session may own nodes of the application or of another `ZkLock`.
                session.spawn(orphans::sweep_periodically(session, false));
                let connector = Arc::clone(connector);
                let overdue = self.overdue.subscribe();
                let lifetime = takeover::supervise(Arc::downgrade(session), connector, overdue);
                session.spawn(monitor(lifetime, interval, evictable));
            } else {
                session.spawn(monitor(session.report_termination(), interval, evictable));
            }
        }
        match &opened {
            Ok(session) if self.closed.load(Ordering::Relaxed) => {
                slots.insert(id, Slot::Closing(Arc::downgrade(session)))
            }
            Ok(session) => slots.insert(id, Slot::Open(Arc::clone(session))),
            Err(_) => slots.remove(&id),
        };
        drop(slots);
        sender.send_replace(Some(opened));
    }

    /// Presents the current credentials on all open sessions. Returns whether they can have changed.
    pub(crate) async fn refresh_credentials(&self) -> bool {
        let SessionSource::Servers(connector) = &self.source else { return false };
        if !connector.has_rotating_credentials() {
            return false;
        }
        if let Ok(Some(credentials)) = connector.credentials(self.default_ttl).await {
            for slot in self.slots.lock().values_mut() {
                if let Slot::Open(session) = slot.follow() {
                    login::update_digest(session, connector, &credentials);
                }
            }
        }
        true
    }

    /// Closes the session in slot `id` if no claim uses it.
    fn close_if_idle(&self, id: SlotId) {
        let mut slots = self.slots.lock();
        if let Some(Slot::Open(session)) = slots.get_mut(&id).map(Slot::follow)
            && Arc::strong_count(session) == 1
        {
            slots.remove(&id);
        }
    }

    /// Whether the application supplied the session.
    pub(crate) fn is_external(&self) -> bool {
        matches!(self.source, SessionSource::External(_))
    }

    /// Closes each session once its last claim ends, including later ones: a leaked acquire
    /// future would keep the pool, and so its sessions, alive forever.
    ///
    /// The returned future resolves when the idle sessions have closed.
    pub(crate) fn close(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut slots = self.slots.lock();
        self.closed.store(true, Ordering::Relaxed);
        // An application closes its own session itself.
        let owned = !self.is_external();
        let idle = |slot: &Slot| match slot {
            Slot::Open(session) if owned && Arc::strong_count(session) == 1 => {
                Some(session.terminated())
            }
            _ => None,
        };
        let closing: Vec<_> = slots.values_mut().map(Slot::follow).filter_map(idle).collect();
        for slot in slots.values_mut() {
            if let Slot::Open(session) = slot {
                *slot = Slot::Closing(Arc::downgrade(session));
            }
        }
        async move {
            for terminated in closing {
                terminated.await;
            }
        }
    }
}

/// Runs `termination` to completion. While waiting, checks every `timeout` whether the session in
/// the `evictable` slot is idle, and closes it if so.
async fn monitor(
    termination: impl Future<Output = ()>,
    timeout: Duration,
    evictable: Option<(Weak<SessionPool>, SlotId)>,
) {
    let mut termination = std::pin::pin!(termination);
    loop {
        tokio::select! {
            () = &mut termination => return,
            () = tokio::time::sleep(timeout), if evictable.is_some() => {}
        }
        if let Some((sessions, id)) = &evictable
            && let Some(sessions) = sessions.upgrade()
        {
            sessions.close_if_idle(*id);
        }
    }
}
