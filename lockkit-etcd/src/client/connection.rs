//! A connection to one endpoint, opened on first use and replaced when it fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use etcd_client::Client;
use lockkit_core::support::{ConnectionSlot, ErrorClass, Liveness};
use lockkit_core::url::Address;
use lockkit_core::{BootInstant, Deadline};
use tokio::time::timeout;

use super::connector::{Connector, Opened, responds};
use crate::error::{
    BackendError, Code, from_driver, from_new_tls_connection, has_driver_task_ended,
    is_transport_failure,
};

/// Manages one driver client, which owns one HTTP/2 connection.
pub(crate) struct Connection {
    source: ClientSource,
    slot: ConnectionSlot<Open, BackendError>,
    /// The latest generation that has credentials but found authentication disabled, or zero.
    skipped_login: AtomicU64,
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

#[derive(Clone)]
struct Open {
    client: Arc<Client>,
    created: Instant,
    liveness: Arc<Liveness>,
}

pub(crate) struct Connected {
    pub(crate) client: Arc<Client>,
    pub(crate) generation: u64,
    /// `None` for the application's client.
    liveness: Option<Arc<Liveness>>,
}

impl Connected {
    /// Records a response, which spares the requests behind it a probe.
    pub(super) fn confirm(&self) {
        if let Some(liveness) = &self.liveness {
            liveness.confirm();
        }
    }
}

/// For how long after a response a connection is assumed to be alive.
const ASSUME_ALIVE_FOR: Duration = Duration::from_secs(1);

/// A client younger than this is not discarded after a failure. That limits how often an outage makes the client read its TLS files.
const MIN_CLIENT_AGE: Duration = Duration::from_millis(500);

impl Connection {
    pub(crate) fn new(source: ClientSource) -> Arc<Self> {
        Arc::new(Self {
            source,
            slot: ConnectionSlot::default(),
            skipped_login: AtomicU64::new(0),
            responded: AtomicBool::new(false),
            idle_from: AtomicU64::new(u64::MAX),
        })
    }

    /// Returns the driver client, connecting if necessary. Must be polled in the context of the
    /// background runtime.
    pub(crate) async fn client(self: &Arc<Self>) -> Result<Connected, BackendError> {
        let (address, connector) = match &self.source {
            ClientSource::External(client) => {
                return Ok(Connected { client: Arc::clone(client), generation: 0, liveness: None });
            }
            ClientSource::Managed { address, connector } => (address, connector),
        };
        let (Open { client, liveness, .. }, generation) = match self.slot.current() {
            Some(current) => current,
            None => {
                let open = Arc::clone(self).open(address.clone(), Arc::clone(connector));
                // Boxed to keep the future small when the connection is already open.
                let opened = Box::pin(self.slot.connect(None, open)).await;
                opened.ok_or_else(|| {
                    BackendError::not_sent("the connection attempt was cancelled")
                })??
            }
        };
        Ok(Connected { client, generation, liveness: Some(liveness) })
    }

    async fn open(
        self: Arc<Self>,
        address: Address,
        connector: Arc<Connector>,
    ) -> Result<Open, BackendError> {
        let Opened { client, skipped_login } = connector.connect(&address).await?;
        if skipped_login {
            self.skipped_login.store(self.slot.generation() + 1, Ordering::Relaxed);
        }
        self.responded.store(false, Ordering::Relaxed);
        self.assume_alive_for(connector.timeout().max(ASSUME_ALIVE_FOR));
        Ok(Open { client: Arc::new(client), created: Instant::now(), liveness: Arc::default() })
    }

    /// Awaits a `request` on `connected`. Fails and discards that client if it proves dead: a new
    /// connection gets a response, while this one has none even for a status request.
    pub(crate) async fn unless_dead<T>(
        &self,
        connected: &Connected,
        deadline: Deadline,
        request: impl Future<Output = T>,
    ) -> Result<T, BackendError> {
        let (ClientSource::Managed { address, connector }, Some(liveness)) =
            (&self.source, &connected.liveness)
        else {
            return Ok(request.await);
        };
        let delay = if self.is_idle() { deadline.short_delay() } else { deadline.hedge_delay() };
        let probe = || async {
            let client = Arc::clone(&connected.client);
            let liveness = Arc::clone(liveness);
            let confirm = timeout(deadline.timeout(), async move {
                if responds(&client).await {
                    liveness.confirm();
                }
            });
            // A prompt response shows that only the request is slow, and saves the new connection.
            timeout(delay / 8, tokio::spawn(confirm)).await.is_err()
                && connector.responds_on_new_connection(address).await
        };
        tokio::select! {
            biased;
            response = request => Ok(response),
            () = liveness.found_dead(delay, deadline.op_timeout(), probe) => {
                self.discard_if_older(connected.generation, Duration::ZERO);
                Err(BackendError::unknown(format!(
                    "a connection to {address} stopped responding, although the server responds on \
                     a new connection"
                )))
            }
        }
    }

    /// Makes the next request suspect the connection early, because one has timed out on it.
    pub(crate) fn record_timeout(&self) {
        self.idle_from.store(0, Ordering::Relaxed);
    }

    pub(crate) fn record_response(&self) {
        self.responded.store(true, Ordering::Relaxed);
        self.assume_alive_for(ASSUME_ALIVE_FOR);
    }

    fn assume_alive_for(&self, duration: Duration) {
        self.idle_from.store((BootInstant::now() + duration).as_nanos(), Ordering::Relaxed);
    }

    fn has_responded(&self) -> bool {
        self.responded.load(Ordering::Relaxed)
    }

    /// Whether the connection has had no recent response, and could be replaced. It may be dead:
    /// networks drop idle connections without notice.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_external()
            && BootInstant::now().as_nanos() >= self.idle_from.load(Ordering::Relaxed)
    }

    pub(crate) fn is_external(&self) -> bool {
        matches!(self.source, ClientSource::External(_))
    }

    /// Returns `false` for the application's client, whose settings are unknown.
    fn uses_tls(&self) -> bool {
        matches!(&self.source, ClientSource::Managed { connector, .. } if connector.uses_tls())
    }

    /// Discards the client of this generation, so that the next call reconnects. A
    /// client that may still be connecting is kept until `connect_timeout` has elapsed.
    pub(crate) fn discard(&self, generation: u64) {
        let ClientSource::Managed { connector, .. } = &self.source else { return };
        let connecting = if self.has_responded() { Duration::ZERO } else { connector.timeout() };
        self.discard_if_older(generation, MIN_CLIENT_AGE.max(connecting));
    }

    /// Like [`discard`](Self::discard), for the current client.
    pub(crate) fn discard_current(&self) {
        self.discard(self.slot.generation());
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
        let broke = is_transport_failure(&error);
        let task_ended = has_driver_task_ended(&error);
        let mut error = if self.uses_tls() && !self.has_responded() {
            from_new_tls_connection(endpoint, error)
        } else {
            from_driver(endpoint, error)
        };
        let skipped_login = (1..=self.skipped_login.load(Ordering::Relaxed)).contains(&generation);
        if skipped_login && error.class == ErrorClass::Permission {
            // Authentication has been enabled since the client connected.
            error.code = Some(Code::StaleAuthToken);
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
        self.slot.discard_if(|open, current| {
            let discards = current == generation && open.created.elapsed() >= min_age;
            if discards {
                self.idle_from.store(u64::MAX, Ordering::Relaxed);
            }
            discards
        });
    }

    /// Drops the client and stops caching new ones. Clean-up may still need to connect, and a
    /// leaked acquire future would keep a cached client open indefinitely.
    pub(crate) fn close(&self) {
        self.slot.close();
    }
}
