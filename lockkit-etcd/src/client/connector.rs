//! Creates driver clients with the configured credentials, TLS settings and timeouts.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, ConnectOptions};
use lockkit_core::support::tls::{Tls, Validated};
use lockkit_core::support::{Mutex, Outcome, race};
use lockkit_core::url::Address;
use lockkit_core::{Core, Credentials};
use tonic::transport::Endpoint;

use super::tls;
use crate::config::{ConnectConfig, NO_USER};
use crate::error::{
    BackendError, Code, connect_timeout, from_driver, from_new_tls_connection,
    has_driver_task_ended, is_transport_failure,
};

#[derive(Debug)]
pub(crate) struct Connector {
    core: Core,
    config: ConnectConfig,
    tls: Option<Tls>,
    timeout: Duration,
    /// The credentials of the last successful login.
    accepted: Mutex<Option<Credentials>>,
}

/// A new driver client.
pub(super) struct Opened {
    pub(super) client: Client,
    /// Whether there are credentials, but authentication is disabled on the server.
    pub(super) skipped_login: bool,
}

const AUTH_DISABLED: &str = "authentication is not enabled on etcd, so the credentials are unused \
    until `etcdctl auth enable` is run";

const PREVIOUS_CREDENTIALS: &str = "etcd rejected the current credentials, so this client uses the \
    previous ones; new clients cannot log in until the password is changed on the server too";

/// The interval of HTTP/2 pings. etcd disconnects clients that ping more often than every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(6);
const MIN_PING_TIMEOUT: Duration = Duration::from_secs(3);

impl Connector {
    /// Blocks while it reads the TLS files.
    pub(crate) fn new(config: ConnectConfig, core: Core) -> lockkit_core::Result<Self> {
        let tls = config.tls.clone().map(|files| Tls::new(files, !config.tls_insecure, &core));
        let tls = tls.transpose()?;
        let timeout = config.connect_timeout.unwrap_or(core.op_timeout());
        Ok(Self { core, config, tls, timeout, accepted: Mutex::default() })
    }

    /// How long a connection may take to open.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// How long one step of a handshake may take.
    fn step_limit(&self) -> Duration {
        self.config.connect_timeout.unwrap_or(self.core.silence_limit())
    }

    fn ping_timeout(&self) -> Duration {
        self.core.silence_limit().max(MIN_PING_TIMEOUT)
    }

    /// Whether the server responds on a temporary connection. It does not log in, which is expensive.
    pub(super) async fn responds_on_new_connection(&self, address: &Address) -> bool {
        match self.connect_once(address, &Credentials::default()).await {
            Ok(client) => responds(&client).await,
            Err(_) => false,
        }
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Creates a client on the current runtime, with the current credentials and TLS files. Without
    /// credentials, the driver connects only when it sends the first request.
    pub(super) async fn connect(&self, address: &Address) -> Result<Opened, BackendError> {
        let credentials = self.core.credentials(&self.config.login, self.timeout).await;
        // Every endpoint would wait for the same provider, so the outcome prevents a failover.
        let credentials =
            credentials.map_err(|error| BackendError::from_error(&error, Outcome::Rejected))?;
        let error = match self.connect_as(address, &credentials).await {
            Ok(client) => {
                *self.accepted.lock() = Some(credentials);
                return Ok(Opened { client, skipped_login: false });
            }
            Err(error) => error,
        };
        let previous = self.accepted.lock().clone().filter(|previous| *previous != credentials);
        let (fallback, warning) = match (error.code, previous) {
            (Some(Code::AuthDisabled), _) => (Credentials::default(), AUTH_DISABLED),
            // An etcd user has only one password, so a new one that is published first is wrong.
            (Some(Code::LoginFailed), Some(previous)) => (previous, PREVIOUS_CREDENTIALS),
            _ => return Err(error),
        };
        let client = self.connect_as(address, &fallback).await?;
        self.core.warn(warning);
        Ok(Opened { client, skipped_login: error.code == Some(Code::AuthDisabled) })
    }

    async fn connect_as(
        &self,
        address: &Address,
        credentials: &Credentials,
    ) -> Result<Client, BackendError> {
        let attempt = |_| self.connect_once(address, credentials);
        if self.config.connect_timeout.is_some() {
            return attempt(0).await;
        }
        race(self.timeout, self.timeout, attempt).await
    }

    async fn connect_once(
        &self,
        address: &Address,
        credentials: &Credentials,
    ) -> Result<Client, BackendError> {
        let options = self.options(credentials)?;
        let tls = match &self.tls {
            Some(tls) => Some(tls.get(self.timeout).await?),
            None => None,
        };
        let open = self.open(address, options, tls);
        match self.core.handshake(self.config.connect_timeout, self.step_limit(), open).await {
            Ok(Ok(client)) => Ok(client),
            Ok(Err(error)) if self.uses_tls() => Err(from_new_tls_connection(address, error)),
            Ok(Err(error)) => Err(from_driver(address, error)),
            Err(limit) => Err(connect_timeout(address, limit)),
        }
    }

    /// Each client gets a single endpoint, because the driver's load balancer keeps sending
    /// requests to endpoints that are down.
    async fn open(
        &self,
        address: &Address,
        options: ConnectOptions,
        tls: Option<Arc<Validated>>,
    ) -> Result<Client, etcd_client::Error> {
        let url = format!("http://{address}");
        let Some(tls) = tls else { return Client::connect([url], Some(options)).await };
        // The driver applies the transport settings in `options` only to its own channels.
        let endpoint = Endpoint::from_shared(url)?
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(self.ping_timeout())
            .keep_alive_while_idle(false);
        tls::connect(address, endpoint, &tls.config, self.step_limit(), options).await
    }

    fn options(&self, credentials: &Credentials) -> Result<ConnectOptions, BackendError> {
        let options = ConnectOptions::new()
            .with_connect_timeout(self.step_limit())
            .with_keep_alive(PING_INTERVAL, self.ping_timeout())
            // etcd disconnects clients that ping without an active request or stream.
            .with_keep_alive_while_idle(false)
            // Makes a member without a leader fail requests instead of letting them hang.
            .with_require_leader(true)
            .with_auto_token_refresh(true);
        match (credentials.username(), credentials.password()) {
            (Some(name), Some(password)) => Ok(options.with_user(name, password)),
            (None, None) => Ok(options),
            (None, Some(_)) => Err(BackendError::configuration(NO_USER)),
            (Some(_), None) => Err(BackendError::configuration(
                "the URL has a user without a password; write `user:password@host`, or set \
                 `password_file` or a credentials provider",
            )),
        }
    }
}

/// Whether the server responds to a request that involves neither its disk nor other members.
pub(super) async fn responds(client: &Client) -> bool {
    match client.maintenance_client().status().await {
        Ok(_) => true,
        Err(error) => !is_transport_failure(&error) && !has_driver_task_ended(&error),
    }
}
