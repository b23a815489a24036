//! Connects to an ensemble and authenticates.
//!
//! The driver picks servers at random. It skips one that is read-only, has no leader or is at
//! `maxClientCnxns`. A low `connect_timeout` makes it treat a slow server as dead.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use lockkit_core::support::{Outcome, race};
use lockkit_core::url::Address;
use lockkit_core::{BootInstant, Core, Credentials, Deadline, Error};
use zookeeper_client::{Client, SaslOptions, SessionInfo};

use super::tls::Certificates;
use super::{DriverTask, status};
use crate::config::{AuthScheme, ConnectOptions, NO_USER};
use crate::error::{RequestError, RequestResult, connect_failed};

/// The source of a client's sessions.
#[derive(Debug)]
pub(crate) enum SessionSource {
    /// Sessions are opened on demand to the servers in a URL.
    Servers(Arc<Connector>),
    /// The application supplied the only session, through `ZkLock::from_client`.
    External(Client),
}

impl SessionSource {
    /// Opens a session with the requested `timeout`, or returns the external session.
    pub(crate) async fn open(&self, timeout: Duration) -> RequestResult<Opened> {
        match self {
            Self::Servers(connector) => connector.open(timeout).await,
            Self::External(client) if client.state().is_terminated() => {
                let text =
                    "the session passed to `ZkLock::from_client` has ended; create a new client";
                Err(RequestError::configuration(text))
            }
            Self::External(client) => {
                let driver = DriverTask::default();
                Ok(Opened { zk: client.clone(), driver, digest: None, is_resumable: false })
            }
        }
    }
}

/// A driver client, and how it authenticated.
pub(crate) struct Opened {
    pub(crate) zk: Client,
    pub(crate) driver: DriverTask,
    /// The credentials, if it uses `digest` authentication.
    pub(crate) digest: Option<Credentials>,
    /// Whether it uses a SASL password that can change, so that a rejected reconnect may succeed
    /// with a new driver client.
    pub(crate) is_resumable: bool,
}

/// Opens sessions.
#[derive(Debug)]
pub(crate) struct Connector {
    /// Comma-separated addresses.
    pub(crate) servers: String,
    core: Core,
    options: ConnectOptions,
    certificates: Option<Certificates>,
}

/// A shorter timeout would mistake ordinary delays for a server failure.
const MIN_CONNECTION_TIMEOUT: Duration = Duration::from_millis(400);

impl Connector {
    /// Blocks while it reads the TLS files.
    pub(crate) fn new(
        servers: &[Address],
        options: ConnectOptions,
        core: Core,
    ) -> Result<Self, Error> {
        let servers: Vec<_> = servers.iter().map(Address::to_string).collect();
        let certificates =
            options.tls.clone().map(|files| Certificates::new(files, &core)).transpose()?;
        Ok(Self { servers: servers.join(","), core, options, certificates })
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.certificates.is_some()
    }

    /// Whether the credentials come from a provider or a file.
    pub(crate) fn has_rotating_credentials(&self) -> bool {
        self.options.has_password_file || self.core.has_credentials_provider()
    }

    /// The time limits of background work for a session with this `ttl`.
    pub(crate) fn deadline(&self, ttl: Duration) -> Deadline {
        self.core.deadline_for_ttl(ttl, ttl)
    }

    /// Opens a session. While the server that the driver has chosen does not respond, all servers
    /// are tried at once.
    pub(crate) async fn open(&self, ttl: Duration) -> RequestResult<Opened> {
        let started = BootInstant::now();
        let deadline = self.deadline(ttl);
        let opening = race(deadline.short_delay(), deadline.op_timeout(), async |copy| {
            if copy == 0 {
                return self.open_at(&self.servers, ttl, None).await;
            }
            self.open_at_any(ttl).await.map(|(_, opened)| opened)
        });
        let observe = async {
            tokio::time::sleep(deadline.short_delay() / 2).await;
            self.record_responses(started, ttl).await;
            std::future::pending().await
        };
        let opened = tokio::select! {
            opened = opening => opened?,
            never = observe => never,
        };
        // A local session opens at once, so its first write may be the only slow step.
        self.core.record_step();
        Ok(opened)
    }

    /// Records each server that responds. The driver does not show the steps of its handshake.
    async fn record_responses(&self, started: BootInstant, limit: Duration) {
        if self.uses_tls() {
            return;
        }
        let record = async |host| {
            let summary = status::fetch(host, status::SUMMARY, limit).await;
            if summary.is_some_and(|summary| summary.contains("Mode:")) {
                self.core.record_handshake_step(started);
            }
        };
        join_all(self.servers.split(',').map(record)).await;
    }

    /// Opens a session on whichever host responds first. Its driver client knows only that host.
    pub(crate) async fn open_at_any(&self, ttl: Duration) -> RequestResult<(&str, Opened)> {
        let open = |host| Box::pin(async move { Ok((host, self.open_at(host, ttl, None).await?)) });
        // `split` yields at least one item, as `select_ok` requires.
        select_ok(self.servers.split(',').map(open)).await.map(|(first, _)| first)
    }

    /// Opens a session, or resumes the `existing` one, with the current credentials. Tries each of
    /// the comma-separated `servers` once. The connection runs on the current runtime.
    pub(crate) async fn open_at(
        &self,
        servers: &str,
        timeout: Duration,
        existing: Option<SessionInfo>,
    ) -> RequestResult<Opened> {
        let not_sent = |error| RequestError::from_error(&error, Outcome::NotSent);
        let mut connector = Client::connector()
            // The protocol encodes the timeout as an `i32` of milliseconds.
            .with_session_timeout(timeout.min(Duration::from_millis(i32::MAX as u64)))
            .with_connection_timeout(self.connection_timeout())
            .with_fail_eagerly();
        if let Some(existing) = existing {
            connector = connector.with_session(existing);
        }
        let uses_sasl = self.options.scheme == Some(AuthScheme::Sasl);
        let credentials = self.credentials(timeout).await.map_err(not_sent)?;
        if let Some(credentials) = &credentials {
            let (name, password) = name_and_password(credentials);
            connector = if uses_sasl {
                connector.with_sasl(SaslOptions::digest_md5(name.to_owned(), password.to_owned()))
            } else {
                connector.with_auth("digest", format!("{name}:{password}").as_bytes())
            };
        }
        let driver = DriverTask::default();
        let connected = match &self.certificates {
            Some(certificates) => {
                let tls = certificates.options(self.reload_timeout(timeout)).await;
                let connector = connector.with_tls(tls.map_err(not_sent)?);
                driver.connect(connector.secure_connect(servers)).await
            }
            None => driver.connect(connector.connect(servers)).await,
        };
        Ok(Opened {
            zk: connected.map_err(|error| connect_failed(servers, self.uses_tls(), error))?,
            driver,
            digest: if uses_sasl { None } else { credentials },
            is_resumable: uses_sasl && self.has_rotating_credentials(),
        })
    }

    /// Updates the certificates with which the driver reconnects.
    pub(crate) async fn reload_certificates(&self, ttl: Duration) {
        if let Some(certificates) = &self.certificates {
            certificates.reload(self.reload_timeout(ttl)).await;
        }
    }

    /// Adds the `digest` identity of `credentials` to a session, which also keeps its earlier ones.
    /// Later requests use it, and the driver repeats it after each reconnect.
    pub(crate) fn add_identity(&self, zk: &Client, credentials: &Credentials) {
        let (name, password) = name_and_password(credentials);
        // The driver sends the request without being polled. Servers accept any `digest` password.
        drop(zk.auth("digest", format!("{name}:{password}").as_bytes()));
        if self.options.creator_acl {
            self.core.warn(
                "the `digest` password changed, but `acl=creator` ties each lock node to the \
                 passwords of its creator, so clients with other passwords are denied access to \
                 it; use `auth=sasl`, or list both passwords' digests in `acl`",
            );
        }
    }

    /// Returns the current user name and password, or `None` to connect anonymously.
    pub(crate) async fn credentials(&self, ttl: Duration) -> Result<Option<Credentials>, Error> {
        let login = &self.options.login;
        let credentials = self.core.credentials(login, self.reload_timeout(ttl)).await?;
        let problem = match (credentials.username(), credentials.password()) {
            (Some(_), Some(_)) => return Ok(Some(credentials)),
            (None, Some(_)) => return Err(Error::configuration(NO_USER)),
            (Some(_), None) => "the URL has a user without a password",
            _ if self.options.scheme.is_some() => "URL parameter `auth` requires credentials",
            _ if self.options.creator_acl => "URL parameter `acl=creator` requires credentials",
            _ => return Ok(None),
        };
        Err(Error::configuration(format!(
            "{problem}; use `user:password@host`, or set `password_file` or a credentials provider"
        )))
    }

    /// How long a server may be unresponsive before the driver tries the next one. Zero selects the
    /// driver's default, which is two fifths of the session timeout.
    fn connection_timeout(&self) -> Duration {
        let configured = self.options.connect_timeout;
        configured.map_or(Duration::ZERO, |timeout| timeout.max(MIN_CONNECTION_TIMEOUT))
    }

    /// The time limit for reading credentials or certificates.
    fn reload_timeout(&self, ttl: Duration) -> Duration {
        let timeout = self.options.connect_timeout.unwrap_or(self.deadline(ttl).hedge_delay());
        timeout.max(MIN_CONNECTION_TIMEOUT)
    }
}

fn name_and_password(credentials: &Credentials) -> (&str, &str) {
    (credentials.username().unwrap_or_default(), credentials.password().unwrap_or_default())
}
