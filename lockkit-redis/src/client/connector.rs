//! Opens connections: name resolution, TCP, TLS, authentication and database selection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::select_ok;
use lockkit_core::on_lock_thread;
use lockkit_core::url::{Address, TlsFiles};
use redis::aio::{MultiplexedConnection, PubSub};
use redis::io::tcp::socket2::{SockRef, TcpKeepalive};
use redis::{
    AsyncConnectionConfig, ConnectionAddr, ConnectionInfo, RedisConnectionInfo, RedisResult, Value,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::runtime::Handle;

use super::request::command;
use super::role::is_replica;
use super::task::AbortOnDrop;
use super::tls::{self, Tls};
use crate::config::ConnectOptions;
use crate::error::{BackendError, driver_error};

/// The idle time after which TCP keepalive probes start.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);

/// Opens connections to any server with one client's settings.
#[derive(Debug)]
pub(crate) struct Connector {
    options: ConnectOptions,
    tls: Option<Tls>,
    timeout: Duration,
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
    pub(crate) multiplexed: MultiplexedConnection,
    /// The I/O task. `None` if the `redis` crate opened the socket and owns the task.
    io_task: Option<Arc<AbortOnDrop>>,
}

impl OpenConnection {
    async fn handshake(
        login: &RedisConnectionInfo,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        config: AsyncConnectionConfig,
    ) -> RedisResult<Self> {
        let (multiplexed, io) =
            MultiplexedConnection::new_with_config(login, stream, config).await?;
        Ok(Self { multiplexed, io_task: Some(Arc::new(AbortOnDrop::spawn(io))) })
    }

    /// Whether the I/O task has ended, so that no new request can reach the server. `None` if that
    /// is unknown.
    pub(super) fn is_closed(&self) -> Option<bool> {
        self.io_task.as_ref().map(|task| !task.is_running())
    }
}

impl Connector {
    /// Blocks while it reads the TLS files.
    pub(crate) fn new(options: ConnectOptions, timeout: Duration) -> lockkit_core::Result<Self> {
        let files = match options.client_info.as_ref().map(ConnectionInfo::addr) {
            // Handle TLS here only if the application's client uses the default TLS settings.
            // Custom settings are private to the `redis` crate.
            Some(ConnectionAddr::TcpTls { insecure: false, tls_params: None, .. }) => {
                Some(TlsFiles::default())
            }
            _ => options.tls.clone(),
        };
        let tls = files.map(Tls::new).transpose()?;
        Ok(Self { timeout: options.connect_timeout.unwrap_or(timeout), options, tls })
    }

    /// Opens a connection that is driven by the current runtime.
    pub(crate) async fn connect(
        &self,
        address: &Address,
        peer: Peer,
    ) -> Result<OpenConnection, BackendError> {
        let open = async {
            let mut connection = self.open(address, peer).await?;
            if peer == Peer::Primary {
                check_role(address, &mut connection).await?;
            }
            Ok(connection)
        };
        self.with_timeout(address, open).await
    }

    async fn open(&self, address: &Address, peer: Peer) -> Result<OpenConnection, BackendError> {
        let convert = |error| driver_error(address, error);
        let (login, config) = (self.login(peer), self.config());
        if let Some(client) = self.driver_client(address)? {
            let open =
                async move { client.get_multiplexed_async_connection_with_config(&config).await };
            let multiplexed = self.without_blocking_renewals(open).await.map_err(convert)?;
            return Ok(OpenConnection { multiplexed, io_task: None });
        }
        let stream = connect_tcp(address).await.map_err(convert)?;
        let Some(tls) = &self.tls else {
            return OpenConnection::handshake(&login, stream, config).await.map_err(convert);
        };
        let stream = tls.connect(address, stream, self.timeout).await?;
        OpenConnection::handshake(&login, stream, config).await.map_err(convert)
    }

    fn config(&self) -> AsyncConnectionConfig {
        // Callers enforce their own deadlines, so a timer per request would only add overhead.
        AsyncConnectionConfig::new()
            .set_response_timeout(None)
            .set_connection_timeout(Some(self.timeout))
    }

    /// The connect timeout.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Opens a pub/sub connection.
    pub(crate) async fn subscriber(
        &self,
        address: &Address,
        peer: Peer,
    ) -> Result<PubSub, BackendError> {
        let open = async {
            let convert = |error| driver_error(address, error);
            if let Some(client) = self.driver_client(address)? {
                let open = async move { client.get_async_pubsub().await };
                return self.without_blocking_renewals(open).await.map_err(convert);
            }
            let (login, stream) = (self.login(peer), connect_tcp(address).await.map_err(convert)?);
            let subscriber = match &self.tls {
                Some(tls) => {
                    PubSub::new(&login, tls.connect(address, stream, self.timeout).await?).await
                }
                None => PubSub::new(&login, stream).await,
            };
            subscriber.map_err(convert)
        };
        self.with_timeout(address, open).await
    }

    async fn with_timeout<T>(
        &self,
        address: &Address,
        open: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        tokio::time::timeout(self.timeout, open).await.unwrap_or_else(|_| {
            let text = format!("connection to {address} timed out after {:?}", self.timeout);
            Err(BackendError::not_sent(text))
        })
    }

    /// A copy of the application's client, if the `redis` crate has to open the connections.
    fn driver_client(&self, address: &Address) -> Result<Option<redis::Client>, BackendError> {
        let (Some(client_info), None) = (&self.options.client_info, &self.tls) else {
            return Ok(None);
        };
        if matches!(client_info.addr(), ConnectionAddr::TcpTls { .. }) {
            tls::ensure_default_provider();
        }
        redis::Client::open(client_info.clone()).map(Some).map_err(|e| driver_error(address, e))
    }

    /// Runs a connection attempt of the `redis` crate, which may block while it reads the system
    /// root certificates or opens a Unix socket. On the background runtime, a blocking thread runs
    /// the attempt so that renewals are not delayed. The current runtime still drives the
    /// connection.
    async fn without_blocking_renewals<T: Send + 'static>(
        &self,
        open: impl Future<Output = RedisResult<T>> + Send + 'static,
    ) -> RedisResult<T> {
        if !on_lock_thread() {
            return open.await;
        }
        let open = tokio::time::timeout(self.timeout, open);
        let opened = tokio::task::spawn_blocking(|| Handle::current().block_on(open)).await;
        opened.map_err(io::Error::from)?.map_err(io::Error::from)?
    }

    fn login(&self, peer: Peer) -> RedisConnectionInfo {
        if let Some(client_info) = &self.options.client_info {
            return client_info.redis_settings().clone();
        }
        let mut login = RedisConnectionInfo::default().set_lib_name("lockkit", VERSION);
        let (name, password) = match peer {
            Peer::Server | Peer::Primary => {
                login = login.set_db(self.options.database);
                (&self.options.username, &self.options.password)
            }
            Peer::Sentinel => (&self.options.sentinel_username, &self.options.sentinel_password),
        };
        if let Some(name) = name {
            login = login.set_username(name);
        }
        if let Some(password) = password {
            login = login.set_password(password);
        }
        login
    }
}

async fn connect_tcp(address: &Address) -> RedisResult<TcpStream> {
    let resolved = lookup_host((address.host.as_str(), address.port)).await?;
    let streams = resolved.map(|socket_address| TcpStream::connect(socket_address).boxed());
    let streams = streams.collect::<Vec<_>>();
    if streams.is_empty() {
        return Err(io::Error::new(
            io::ErrorKind::NotFound,
            "the host name resolved to no addresses",
        )
        .into());
    }
    let (stream, _) = select_ok(streams).await?;
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&keepalive())?;
    Ok(stream)
}

/// Firewalls and NAT gateways can silently drop a connection that is idle for minutes.
fn keepalive() -> TcpKeepalive {
    TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_IDLE / 3)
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

const VERSION: &str = env!("CARGO_PKG_VERSION");
