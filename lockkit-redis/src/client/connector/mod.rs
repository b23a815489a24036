//! Opens connections: the socket, TLS, authentication and database selection.

mod greeting;
mod refusal;
mod socket;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use lockkit_core::support::tls::{Tls, install_provider};
use lockkit_core::support::{ErrorClass, Liveness, Outcome, race, rounded};
use lockkit_core::url::Address;
use lockkit_core::{Core, on_background_runtime};
use redis::aio::{MultiplexedConnection, PubSub};
use redis::{
    AsyncConnectionConfig, ConnectionAddr, ErrorKind, ProtocolVersion, PushInfo,
    RedisConnectionInfo, RedisError, RedisResult, Value,
};
use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use self::greeting::{Greeting, requires_password};
use self::refusal::{Refusal, Watched};
use self::socket::{Stream, connect_tcp, connect_unix, speaks_plain_text};
use super::gate::ConnectionGate;
use super::request::command;
use super::role::is_replica;
use super::task::AbortOnDrop;
use super::tls;
use crate::config::{ConnectOptions, Transport};
use crate::error::{BackendError, driver_error};

/// How many requests can wait for a connection's I/O task before their senders are suspended.
const MAX_UNSENT_REQUESTS: usize = 4096;

/// Opens connections to any server with one client's settings.
pub(crate) struct Connector {
    core: Core,
    options: ConnectOptions,
    tls: Option<Tls>,
    timeout: Duration,
    /// Whether a connection has been opened. Later failures are then not blamed on the URL's TLS
    /// settings.
    has_connected: AtomicBool,
}

/// The kind of server to connect to, which determines the credentials and checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Peer {
    /// A server that stores locks.
    Server,
    /// A server that stores locks and must not report that it is a replica.
    Primary,
    Sentinel,
}

/// An established connection. It closes when its last clone is dropped.
#[derive(Debug, Clone)]
pub(crate) struct OpenConnection {
    /// Dropped first. Otherwise the I/O task could end by itself, as if the server had closed the socket.
    pub(super) state: Arc<ConnectionState>,
    pub(crate) multiplexed: MultiplexedConnection,
}

#[derive(Debug, Default)]
pub(super) struct ConnectionState {
    /// The I/O task. `None` if the `redis` crate opened the socket and owns the task.
    io_task: Option<AbortOnDrop>,
    /// Whose holders verify their claims when the I/O task ends.
    holders: Arc<OnceLock<Core>>,
    /// Replaces the I/O task for that purpose, if there is none.
    witness: OnceLock<AbortOnDrop>,
    pub(super) gate: ConnectionGate,
    pub(super) liveness: Liveness,
    /// Whether a request has timed out since the last response.
    pub(super) is_suspect: AtomicBool,
}

impl OpenConnection {
    async fn handshake(
        login: &RedisConnectionInfo,
        stream: Watched,
        config: AsyncConnectionConfig,
    ) -> RedisResult<Self> {
        let (multiplexed, io) =
            MultiplexedConnection::new_with_config(login, stream, config).await?;
        let mut state = ConnectionState::default();
        let holders = Arc::clone(&state.holders);
        state.io_task = Some(AbortOnDrop::spawn(async move {
            io.await;
            holders.get().inspect(|core| core.verify_claims());
        }));
        Ok(Self { multiplexed, state: Arc::new(state) })
    }
}

impl ConnectionState {
    /// Whether the I/O task has ended, so that no new request can reach the server. `None` if that
    /// is unknown.
    pub(super) fn is_closed(&self) -> Option<bool> {
        self.io_task.as_ref().map(|task| !task.is_running())
    }
}

impl Connector {
    /// Blocks while it reads the TLS files.
    pub(crate) fn new(options: ConnectOptions, core: &Core) -> lockkit_core::Result<Self> {
        let tls = match &options.transport {
            Transport::Tls { files, verify } => Some(Tls::new(files.clone(), *verify, core)?),
            _ => None,
        };
        Ok(Self {
            core: core.clone(),
            timeout: options.connect_timeout.unwrap_or_else(|| core.op_timeout()),
            options,
            tls,
            has_connected: AtomicBool::new(false),
        })
    }

    /// A connector for plain TCP without credentials.
    #[cfg(test)]
    pub(crate) fn for_tests(timeout: Duration) -> Self {
        use crate::config::{Servers, capabilities::capabilities};

        let capabilities = capabilities(&Servers::Cluster(Vec::new()), &Default::default());
        let options = ConnectOptions { connect_timeout: Some(timeout), ..Default::default() };
        Self::new(options, &Core::new(capabilities, Default::default())).unwrap()
    }

    pub(super) fn core(&self) -> &Core {
        &self.core
    }

    /// Makes the client's holders verify their claims when the server closes `connection`.
    pub(super) fn verify_claims_after(&self, connection: &OpenConnection) {
        connection.state.holders.get_or_init(|| self.core.clone());
    }

    /// Does the same for a `connection` whose end the `redis` crate does not report, with an idle pub/sub
    /// connection beside it. `on_end` runs first.
    pub(super) fn witness_end_of(
        self: &Arc<Self>,
        connection: &OpenConnection,
        address: &Address,
        on_end: impl FnOnce() + Send + 'static,
    ) {
        if connection.state.io_task.is_some() {
            return;
        }
        let connector = Arc::clone(self);
        let address = address.clone();
        let watch = async move {
            let Ok(subscriber) = connector.subscriber(&address, Peer::Server).await else { return };
            let _ = subscriber.into_on_message().next().await;
            on_end();
            connector.core.verify_claims();
        };
        connection.state.witness.get_or_init(|| AbortOnDrop::spawn(watch));
    }

    /// The connect timeout.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Opens a connection that is driven by the current runtime.
    pub(crate) async fn connect(
        &self,
        address: &Address,
        peer: Peer,
    ) -> Result<OpenConnection, BackendError> {
        let start = Instant::now();
        let login = self.login(peer).await?;
        let open = || async {
            let mut connection = self.open(address, peer, &login, self.config()).await?;
            if lacks_password(&login) {
                self.warn_about_default_user();
            }
            if peer == Peer::Primary {
                check_role(address, &mut connection).await?;
            }
            Ok(connection)
        };
        // Erasing the type keeps the futures of requests within the compiler's recursion limit.
        self.establish(address, start, || open().boxed()).await
    }

    fn config(&self) -> AsyncConnectionConfig {
        // Callers enforce their own deadlines, so a timer per request would only add overhead.
        AsyncConnectionConfig::new()
            .set_response_timeout(None)
            .set_pipeline_buffer_size(MAX_UNSENT_REQUESTS)
            .set_connection_timeout(None)
    }

    async fn open(
        &self,
        address: &Address,
        peer: Peer,
        login: &RedisConnectionInfo,
        config: AsyncConnectionConfig,
    ) -> Result<OpenConnection, BackendError> {
        let (settings, greeting) = Greeting::split(login);
        if let Some(client) = self.driver_client(address, &settings)? {
            let open = async move {
                let multiplexed =
                    client.get_multiplexed_async_connection_with_config(&config).await?;
                greeting.send(&multiplexed).await?;
                Ok(OpenConnection { multiplexed, state: Arc::default() })
            };
            let opened = self.without_blocking_renewals(open).await;
            return opened.map_err(|error| self.login_error(address, peer, login, error));
        }
        let handshake = |stream| async move {
            let connection = OpenConnection::handshake(&settings, stream, config).await?;
            greeting.send(&connection.multiplexed).await?;
            Ok(connection)
        };
        self.log_in(address, peer, login, handshake).await
    }

    /// Opens a socket and runs the Redis `handshake` on it.
    async fn log_in<T, F: Future<Output = RedisResult<T>>>(
        &self,
        address: &Address,
        peer: Peer,
        login: &RedisConnectionInfo,
        handshake: impl FnOnce(Watched) -> F,
    ) -> Result<T, BackendError> {
        let refusal = Refusal::default();
        let stream = refusal.watch(self.stream(address).await?);
        let opened = handshake(stream).await;
        match refusal.get() {
            Some(refusal) => Err(driver_error(address, refusal)),
            None => opened.map_err(|error| self.login_error(address, peer, login, error)),
        }
    }

    /// Opens a pub/sub connection.
    pub(crate) async fn subscriber(
        &self,
        address: &Address,
        peer: Peer,
    ) -> Result<PubSub, BackendError> {
        let start = Instant::now();
        let login = self.login(peer).await?;
        let open = || async {
            if let Some(client) = self.driver_client(address, &login)? {
                let open = async move { client.get_async_pubsub().await };
                let opened = self.without_blocking_renewals(open).await;
                return opened.map_err(|error| driver_error(address, error));
            }
            self.log_in(address, peer, &login, |stream| PubSub::new(&login, stream)).await
        };
        self.establish(address, start, open).await
    }

    /// Opens a RESP3 connection that forwards the server's pushes to `pushes`.
    pub(crate) async fn push_subscriber(
        &self,
        address: &Address,
        pushes: UnboundedSender<PushInfo>,
    ) -> Result<OpenConnection, BackendError> {
        let start = Instant::now();
        let login = self.login(Peer::Server).await?.set_protocol(ProtocolVersion::RESP3);
        let config = self.config().set_push_sender(pushes);
        self.establish(address, start, || self.open(address, Peer::Server, &login, config.clone()))
            .await
    }

    /// Runs the handshake that `open` starts. Without a `connect_timeout`, it continues for as long
    /// as the server responds, and another one is started after each `op_timeout`.
    async fn establish<T, F: Future<Output = Result<T, BackendError>>>(
        &self,
        address: &Address,
        start: Instant,
        open: impl Fn() -> F,
    ) -> Result<T, BackendError> {
        let limit = self.options.connect_timeout.map(|limit| limit.saturating_sub(start.elapsed()));
        let attempt = |_| async {
            let opened = self.core.handshake(limit, self.core.silence_limit(), open()).await;
            opened.map_err(|step_limit| {
                let limit = rounded(self.options.connect_timeout.unwrap_or(step_limit));
                BackendError::not_sent(format!("connection to {address} timed out after {limit:?}"))
            })?
        };
        let opened = match limit {
            Some(_) => attempt(0).await?,
            None => race(self.timeout, self.timeout, attempt).await?,
        };
        self.has_connected.store(true, Ordering::Relaxed);
        Ok(opened)
    }

    async fn stream(&self, address: &Address) -> Result<Box<dyn Stream>, BackendError> {
        let convert = |error| driver_error(address, error);
        if let Transport::Unix(path) = &self.options.transport {
            let path = path.clone();
            let open = async move { connect_unix(&path).await };
            return self.without_blocking_renewals(open).await.map_err(convert);
        }
        let stream = connect_tcp(address).await.map_err(convert)?;
        let Some(tls) = &self.tls else {
            return Ok(Box::new(stream));
        };
        let handshake = tls::handshake(tls, address, stream, self.timeout);
        tokio::select! {
            biased;
            stream = handshake => Ok(Box::new(stream?)),
            true = self.lacks_tls(address) => Err(tls::not_supported(address)),
        }
    }

    /// Probes a server whose TLS handshake is slow. A server without TLS never responds to the
    /// handshake, so the request would otherwise time out without naming the cause.
    async fn lacks_tls(&self, address: &Address) -> bool {
        if self.has_connected.load(Ordering::Relaxed) {
            return false;
        }
        let delay = self.core.deadline(self.timeout).short_delay();
        let address = address.clone();
        let (found, result) = oneshot::channel();
        // In a separate task, because any wake-up of the handshake counts as progress.
        let _probe = AbortOnDrop::spawn(async move {
            sleep(delay).await;
            if speaks_plain_text(&address).await {
                let _ = found.send(());
            } else {
                std::future::pending::<()>().await;
            }
        });
        result.await.is_ok()
    }

    /// A copy of the application's client, if the `redis` crate has to open the connections.
    fn driver_client(
        &self,
        address: &Address,
        login: &RedisConnectionInfo,
    ) -> Result<Option<redis::Client>, BackendError> {
        let (Some(info), Transport::Driver) = (&self.options.client_info, &self.options.transport)
        else {
            return Ok(None);
        };
        if matches!(info.addr(), ConnectionAddr::TcpTls { .. }) {
            install_provider().map_err(|e| BackendError::from_error(&e, Outcome::Rejected))?;
        }
        let client = redis::Client::open(info.clone().set_redis_settings(login.clone()));
        client.map(Some).map_err(|error| driver_error(address, error))
    }

    /// Runs a connection attempt that may block, because it reads the system root certificates or
    /// opens a Unix socket. On the background runtime, a blocking thread runs the attempt so that
    /// renewals are not delayed. The current runtime still drives the connection.
    async fn without_blocking_renewals<T: Send + 'static>(
        &self,
        open: impl Future<Output = RedisResult<T>> + Send + 'static,
    ) -> RedisResult<T> {
        if !on_background_runtime() {
            return open.await;
        }
        let open = tokio::time::timeout(self.timeout.max(self.core.silence_limit()), open);
        let opened = tokio::task::spawn_blocking(|| Handle::current().block_on(open)).await;
        opened.map_err(io::Error::from)?.map_err(io::Error::from)?
    }

    /// Returns the current credentials and the other settings of the Redis handshake.
    async fn login(&self, peer: Peer) -> Result<RedisConnectionInfo, BackendError> {
        let options = &self.options;
        let (source, database) = match peer {
            Peer::Server | Peer::Primary => (&options.login, options.database),
            Peer::Sentinel => (&options.sentinel_login, 0),
        };
        let credentials = self.core.credentials(source, self.timeout).await;
        let credentials =
            credentials.map_err(|e| BackendError::from_error(&e, Outcome::NotSent))?;
        let mut login = match &options.client_info {
            Some(info) => info.redis_settings().clone(),
            None => RedisConnectionInfo::default(),
        };
        if login.lib_name().is_none() && !login.skip_set_lib_name() {
            login = login.set_lib_name("lockkit", env!("CARGO_PKG_VERSION"));
        }
        if let Some(name) = credentials.username() {
            login = login.set_username(name);
        }
        if let Some(password) = credentials.password() {
            login = login.set_password(password);
        }
        Ok(login.set_db(database))
    }

    /// Converts an error of the Redis handshake, and names its likely cause.
    fn login_error(
        &self,
        address: &Address,
        peer: Peer,
        login: &RedisConnectionInfo,
        error: RedisError,
    ) -> BackendError {
        if login.password().is_none() && requires_password(&error) {
            return missing_password(address, peer, lacks_password(login));
        }
        // A TLS server that rejects the client closes the connection, possibly after an alert.
        let may_be_tls = matches!(error.kind(), ErrorKind::Io | ErrorKind::Parse)
            && !self.has_connected.load(Ordering::Relaxed);
        let hint = match &self.options.transport {
            Transport::Tcp if may_be_tls => {
                "if the server requires TLS, use `rediss://` or add `tls=true`"
            }
            Transport::Tls { .. } if may_be_tls => {
                "if the server requires a client certificate, check `tls_cert` and `tls_key`"
            }
            _ => return driver_error(address, error),
        };
        BackendError::not_sent(format!("connection to {address} failed ({hint})"))
            .with_source(error)
    }

    /// Like the `redis` crate, lockkit does not send a user name that has no password: in
    /// `redis://secret@host` it is the password, which the server would record in its ACL log.
    fn warn_about_default_user(&self) {
        self.core.warn(
            "a user name without a password is not sent to the server, so connections use its \
             default user; write `user:password@host`, or `:password@host` for a password alone",
        );
    }
}

fn lacks_password(login: &RedisConnectionInfo) -> bool {
    login.username().is_some() && login.password().is_none()
}

fn missing_password(address: &Address, peer: Peer, has_user: bool) -> BackendError {
    let (class, hint) = match (peer, has_user) {
        (Peer::Sentinel, _) => (ErrorClass::Permission, "; set `sentinel_password`"),
        (_, false) => (ErrorClass::Permission, ""),
        (_, true) => (
            ErrorClass::Configuration,
            ", but the URL has only a user name; write `redis://:password@host` or \
             `redis://user:password@host`",
        ),
    };
    BackendError::new(class, Outcome::NotSent, format!("{address} requires a password{hint}"))
}

/// Rejects a replica. If the user may not run `ROLE`, the sentinels' report is trusted.
async fn check_role(
    address: &Address,
    connection: &mut OpenConnection,
) -> Result<(), BackendError> {
    let reply = connection.multiplexed.send_packed_command(&command(&[b"ROLE"])).await;
    match reply.and_then(Value::extract_error) {
        Ok(role) if is_replica(&role) => {
            Err(BackendError::not_sent(format!("{address} reports that it is a replica")))
        }
        Err(error) if error.is_unrecoverable_error() => Err(driver_error(address, error)),
        _ => Ok(()),
    }
}
