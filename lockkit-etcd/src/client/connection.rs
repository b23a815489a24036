//! A connection to one endpoint, opened on first use and replaced when it stops responding.

use std::error::Error as _;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use etcd_client::Client;
use lockkit_core::BootInstant;
use lockkit_core::support::Mutex;
use lockkit_core::url::Address;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::connector::Connector;
use crate::error::BackendError;

/// Manages one driver client, which owns one HTTP/2 connection.
pub(crate) struct Connection {
    source: ClientSource,
    /// The runtime that drives the connection. `None` means the background runtime.
    caller_runtime: Option<Handle>,
    state: Mutex<State>,
    /// In nanoseconds since boot.
    last_response: AtomicU64,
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
    connected_at: Option<Instant>,
    /// Receives the result of the connection attempt in progress.
    connecting: Option<watch::Receiver<Option<ConnectResult>>>,
    /// Set if the caller's runtime dropped a connection attempt, because that runtime shut down or
    /// has no I/O driver.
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
const ASSUME_ALIVE_FOR: Duration = Duration::from_secs(15);

/// A client younger than this is not discarded after a timeout, because the server may just be
/// slow.
const MIN_CLIENT_AGE: Duration = Duration::from_millis(500);

impl Connection {
    pub(crate) fn new(source: ClientSource, caller_runtime: Option<Handle>) -> Arc<Self> {
        Arc::new(Self {
            source,
            caller_runtime,
            state: Mutex::default(),
            last_response: AtomicU64::new(0),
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
        self.last_response.store(BootInstant::now().as_nanos(), Ordering::Relaxed);
    }

    /// Whether a response arrived within `ASSUME_ALIVE_FOR`. If not, the connection may be dead:
    /// networks drop idle connections without notice.
    pub(crate) fn responded_recently(&self) -> bool {
        BootInstant::now()
            < BootInstant::from_nanos(self.last_response.load(Ordering::Relaxed)) + ASSUME_ALIVE_FOR
    }

    pub(crate) fn is_runtime_unusable(&self) -> bool {
        self.state.lock().runtime_unusable
    }

    /// Discards the client of this generation, so that the next call reconnects.
    pub(crate) fn discard(&self, generation: u64) {
        let mut state = self.state.lock();
        let old =
            state.connected_at.is_none_or(|connected_at| connected_at.elapsed() >= MIN_CLIENT_AGE);
        if state.generation == generation && old {
            state.client = None;
        }
    }

    /// Replaces a TLS client after a transport error. The driver would keep reconnecting with the
    /// certificates that it was created with, even after they have been rotated.
    pub(crate) fn reload_tls_after(&self, error: &etcd_client::Error, generation: u64) {
        // A status that the server sent has no source.
        if matches!(error, etcd_client::Error::GRpcStatus(status) if status.source().is_some())
            && let ClientSource::Managed { connector, .. } = &self.source
            && connector.uses_tls()
        {
            self.discard(generation);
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
        let result = connected.map(|client| {
            let client = Arc::new(client);
            let mut state = self.connection.state.lock();
            state.generation += 1;
            state.connected_at = Some(Instant::now());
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
