//! A connection to one endpoint, opened on first use and replaced when it fails.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use etcd_client::Client;
use lockkit_core::BootInstant;
use lockkit_core::support::{ErrorClass, Mutex, can_drive_connections};
use lockkit_core::url::Address;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::connector::{Connector, Opened};
use crate::error::{
    BackendError, Code, from_driver, from_new_tls_connection, has_driver_task_ended,
    is_transport_failure,
};

/// Manages one driver client, which owns one HTTP/2 connection.
pub(crate) struct Connection {
    source: ClientSource,
    /// The runtime that drives the connection. `None` means the background runtime.
    caller_runtime: Option<Handle>,
    state: Mutex<State>,
    /// Whether the current client has received a response. Until then it may still be connecting.
    responded: AtomicBool,
    /// When the current client becomes [idle](Self::is_idle), in nanoseconds since boot.
    idle_from: AtomicU64,
}

#[derive(Clone)]
pub(crate) enum ClientSource {
    /// Supplied by the application, so it cannot be replaced.
    External(Arc<Client>),
    Managed {
        address: Address,
        connector: Arc<Connector>,
    },
}

#[derive(Default)]
struct State {
    client: Option<Arc<Client>>,
    /// Incremented for each new client, so that the failure of an old client does not discard its
    /// replacement.
    generation: u64,
    /// The latest generation that has credentials but found authentication disabled.
    skipped_login: Option<u64>,
    connected_at: Option<Instant>,
    /// Receives the result of the connection attempt in progress.
    connecting: Option<watch::Receiver<Option<ConnectResult>>>,
    /// Set if the caller's runtime has no I/O or timers, or has shut down.
    runtime_unusable: bool,
    /// If set, a new client is passed to the calls that are waiting for it but is not cached.
    closed: bool,
}

type ConnectResult = Result<Connected, BackendError>;

#[derive(Clone)]
pub(crate) struct Connected {
    pub(crate) client: Arc<Client>,
    pub(crate) generation: u64,
}

/// For how long after a response a connection is assumed to be alive.
const ASSUME_ALIVE_FOR: Duration = Duration::from_secs(1);

/// A client younger than this is not discarded after a timeout, because the server may just be
/// slow. It also limits how often an outage makes the client read its TLS files.
const MIN_CLIENT_AGE: Duration = Duration::from_millis(500);

impl Connection {
    pub(crate) fn new(source: ClientSource, caller_runtime: Option<Handle>) -> Arc<Self> {
        let runtime_unusable = !caller_runtime.as_ref().is_none_or(can_drive_connections);
        Arc::new(Self {
            source,
            caller_runtime,
            state: Mutex::new(State { runtime_unusable, ..State::default() }),
            responded: AtomicBool::new(false),
            idle_from: AtomicU64::new(u64::MAX),
        })
    }

    /// Returns the driver client, connecting if necessary. Concurrent callers share one connection
    /// attempt, which runs in a separate task because a handshake may outlast a call's timeout.
    pub(crate) async fn client(self: &Arc<Self>) -> Result<Connected, BackendError> {
        let (address, connector) = match &self.source {
            ClientSource::External(client) => {
                return Ok(Connected { client: Arc::clone(client), generation: 0 });
            }
            ClientSource::Managed { address, connector } => (address, connector),
        };
        let (mut connecting, attempt) = {
            let mut state = self.state.lock();
            if let Some(client) = &state.client {
                return Ok(Connected { client: Arc::clone(client), generation: state.generation });
            }
            match &state.connecting {
                Some(connecting) => (connecting.clone(), None),
                None => {
                    let (result_tx, connecting) = watch::channel(None);
                    state.connecting = Some(connecting.clone());
                    let attempt = ConnectAttempt { connection: Arc::clone(self), result_tx };
                    (connecting, Some(attempt.run(address.clone(), Arc::clone(connector))))
                }
            }
        };
        // Spawn after unlocking: a runtime that has shut down drops the task immediately, and
        // `ConnectAttempt::drop` takes the mutex.
        if let Some(attempt) = attempt {
            match &self.caller_runtime {
                Some(caller_runtime) => drop(caller_runtime.spawn(attempt)),
                // Calls are always polled in the context of the background runtime.
                None => drop(tokio::spawn(attempt)),
            }
        }
        match connecting.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(result)) => result.clone(),
            Ok(None) | Err(_) => {
                Err(BackendError::not_sent("the connection attempt was cancelled"))
            }
        }
    }

    pub(crate) fn caller_runtime(&self) -> Option<&Handle> {
        self.caller_runtime.as_ref()
    }

    pub(crate) fn record_response(&self) {
        self.responded.store(true, Ordering::Relaxed);
        self.assume_alive_for(ASSUME_ALIVE_FOR);
    }

    fn assume_alive_for(&self, duration: Duration) {
        self.idle_from.store((BootInstant::now() + duration).as_nanos(), Ordering::Relaxed);
    }

    pub(crate) fn has_responded(&self) -> bool {
        self.responded.load(Ordering::Relaxed)
    }

    /// Whether the connection has had no recent response, and could be replaced. It may be dead:
    /// networks drop idle connections without notice.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_external()
            && BootInstant::now().as_nanos() >= self.idle_from.load(Ordering::Relaxed)
    }

    /// Whether the client of this generation is still in use and is not idle.
    pub(crate) fn is_alive(&self, generation: u64) -> bool {
        let state = self.state.lock();
        state.generation == generation && state.client.is_some() && !self.is_idle()
    }

    pub(crate) fn is_external(&self) -> bool {
        matches!(self.source, ClientSource::External(_))
    }

    /// Returns `false` for the application's client, whose settings are unknown.
    fn uses_tls(&self) -> bool {
        matches!(&self.source, ClientSource::Managed { connector, .. } if connector.uses_tls())
    }

    pub(crate) fn is_runtime_unusable(&self) -> bool {
        self.state.lock().runtime_unusable
    }

    /// Discards the client of this generation after a timeout, so that the next call reconnects. A
    /// client that may still be connecting is kept until `connect_timeout` has elapsed.
    pub(crate) fn discard(&self, generation: u64) {
        let ClientSource::Managed { connector, .. } = &self.source else { return };
        let connecting = if self.has_responded() { Duration::ZERO } else { connector.timeout() };
        self.discard_if_older(generation, MIN_CLIENT_AGE.max(connecting));
    }

    /// Like [`discard`](Self::discard), for the current client.
    pub(crate) fn discard_current(&self) {
        let generation = self.state.lock().generation;
        self.discard(generation);
    }

    /// Converts the error of a request, and discards its client if the login or the transport
    /// failed. The driver would keep using the password and the certificates that it was created
    /// with, even after they have been rotated.
    pub(crate) fn on_error(
        &self,
        endpoint: &str,
        error: etcd_client::Error,
        generation: u64,
    ) -> BackendError {
        let (broke, task_ended) = (is_transport_failure(&error), has_driver_task_ended(&error));
        let mut error = if self.uses_tls() && !self.has_responded() {
            from_new_tls_connection(endpoint, error)
        } else {
            from_driver(endpoint, error)
        };
        let skipped_login = self.state.lock().skipped_login >= Some(generation);
        if skipped_login && error.class == ErrorClass::Permission {
            // Authentication has been enabled since the client connected.
            error.code = Some(Code::StaleAuthToken);
        }
        if task_ended && self.caller_runtime.is_some() {
            self.state.lock().runtime_unusable = true;
        }
        if task_ended || error.code.is_some_and(Code::needs_login) {
            self.discard_if_older(generation, Duration::ZERO);
        } else if broke {
            let min_age = if self.has_responded() { Duration::ZERO } else { MIN_CLIENT_AGE };
            self.discard_if_older(generation, min_age);
        }
        error
    }

    fn discard_if_older(&self, generation: u64, min_age: Duration) {
        let mut state = self.state.lock();
        let old = state.connected_at.is_none_or(|connected_at| connected_at.elapsed() >= min_age);
        if state.generation == generation && old {
            state.client = None;
            self.idle_from.store(u64::MAX, Ordering::Relaxed);
        }
    }

    /// Drops the client and stops caching new ones. Clean-up may still need to connect, and a
    /// leaked acquire future would keep a cached client open indefinitely.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.client = None;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }
}

/// A connection attempt. Dropping it unfinished allows the next call to start another.
struct ConnectAttempt {
    connection: Arc<Connection>,
    result_tx: watch::Sender<Option<ConnectResult>>,
}

impl ConnectAttempt {
    async fn run(self, address: Address, connector: Arc<Connector>) {
        let connected = connector.connect(&address).await;
        let result = connected.map(|Opened { client, skipped_login }| {
            let client = Arc::new(client);
            let mut state = self.connection.state.lock();
            state.generation += 1;
            if skipped_login {
                state.skipped_login = Some(state.generation);
            }
            state.connected_at = Some(Instant::now());
            self.connection.responded.store(false, Ordering::Relaxed);
            self.connection.assume_alive_for(connector.timeout().max(ASSUME_ALIVE_FOR));
            state.client = (!state.closed).then(|| Arc::clone(&client));
            Connected { client, generation: state.generation }
        });
        self.connection.state.lock().connecting = None;
        self.result_tx.send_replace(Some(result));
    }
}

impl Drop for ConnectAttempt {
    fn drop(&mut self) {
        if self.result_tx.borrow().is_none() {
            let mut state = self.connection.state.lock();
            state.connecting = None;
            state.runtime_unusable = self.connection.caller_runtime.is_some();
        }
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}
