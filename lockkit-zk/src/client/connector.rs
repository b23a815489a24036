//! Connects to an ensemble and authenticates.

use std::time::Duration;

use lockkit_core::Error;
use lockkit_core::support::Outcome;
use lockkit_core::url::Address;
use zookeeper_client::{Client, SaslOptions};

use super::tls;
use crate::config::{AuthScheme, ConnectOptions};
use crate::error::{RequestError, RequestResult, connect_failed};

/// The source of a client's sessions.
#[derive(Debug)]
pub(crate) enum SessionSource {
    /// Sessions are opened on demand to the servers in a URL.
    Servers(Connector),
    /// The application supplied the only session, through `ZkLock::from_client`.
    External(Client),
}

impl SessionSource {
    /// Opens a session with the requested `timeout`, or returns the external session.
    pub(crate) async fn open(&self, timeout: Duration) -> RequestResult<Client> {
        match self {
            Self::Servers(connector) => connector.open(timeout).await,
            Self::External(client) if client.state().is_terminated() => {
                let text =
                    "the session passed to `ZkLock::from_client` has ended; create a new client";
                Err(RequestError::configuration(text))
            }
            Self::External(client) => Ok(client.clone()),
        }
    }
}

/// Opens sessions.
#[derive(Debug)]
pub(crate) struct Connector {
    /// Comma-separated addresses.
    pub(crate) servers: String,
    options: ConnectOptions,
    /// The configured `op_timeout`, or `None` for the default, which depends on the TTL.
    op_timeout: Option<Duration>,
}

/// A shorter timeout would mistake ordinary delays for a server failure.
const MIN_CONNECTION_TIMEOUT: Duration = Duration::from_millis(400);

/// The upper bound of the default `op_timeout`.
const DEFAULT_OP_TIMEOUT: Duration = Duration::from_secs(2);

impl Connector {
    pub(crate) fn new(
        servers: &[Address],
        options: ConnectOptions,
        op_timeout: Option<Duration>,
    ) -> Self {
        let servers: Vec<_> = servers.iter().map(Address::to_string).collect();
        Self { servers: servers.join(","), options, op_timeout }
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.options.tls.is_some()
    }

    /// Opens a session whose connection runs on the current runtime. Tries each server once.
    async fn open(&self, timeout: Duration) -> RequestResult<Client> {
        let not_sent = |error| RequestError::from_error(&error, Outcome::NotSent);
        let connector = self.builder(timeout).await.map_err(not_sent)?;
        let opened = match self.options.tls {
            Some(_) => connector.secure_connect(&self.servers).await,
            None => connector.connect(&self.servers).await,
        };
        opened.map_err(|error| connect_failed(&self.servers, self.uses_tls(), error))
    }

    /// How long a server may be unresponsive before the driver tries the next one.
    ///
    /// A client that first picks a dead server must reach another within `op_timeout`, and a holder
    /// must fail over before its lease expires. A slow disk also makes a server unresponsive, so a
    /// larger `op_timeout` raises this timeout.
    fn connection_timeout(&self, ttl: Duration) -> Duration {
        let op_timeout = self.op_timeout.unwrap_or(DEFAULT_OP_TIMEOUT).min(ttl / 6);
        self.options.connect_timeout.unwrap_or(op_timeout * 3 / 4).max(MIN_CONNECTION_TIMEOUT)
    }

    async fn builder(&self, timeout: Duration) -> Result<zookeeper_client::Connector, Error> {
        let mut connector = Client::connector()
            // The protocol encodes the timeout as an `i32` of milliseconds.
            .with_session_timeout(timeout.min(Duration::from_millis(i32::MAX as u64)))
            .with_connection_timeout(self.connection_timeout(timeout))
            .with_fail_eagerly();
        if let Some((name, password)) = &self.options.credentials {
            connector = match self.options.scheme {
                AuthScheme::Digest => {
                    connector.with_auth("digest", format!("{name}:{password}").as_bytes())
                }
                AuthScheme::Sasl => {
                    connector.with_sasl(SaslOptions::digest_md5(name.clone(), password.clone()))
                }
            };
        }
        match &self.options.tls {
            Some(files) => Ok(connector.with_tls(tls::options(files).await?)),
            None => Ok(connector),
        }
    }
}
