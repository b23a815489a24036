//! Keeps the connection pool of a client from a URL, and replaces its credentials.
//!
//! kube's own connector is not used, because it panics unless rustls has a default provider.
//!
//! The credentials are loaded again after a rejection or a failed connection. A request also starts
//! a reload in the background if the token file was read a minute ago, or if a plugin's token
//! expires within a minute (or half its lifetime, if that is shorter).

use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::{Body, ConfigExt};
use lockkit_core::support::Mutex;
use lockkit_core::{BootInstant, Core, Result};
use rustls::pki_types::ServerName;
use tower::{BoxError, ServiceBuilder, ServiceExt};

use super::credentials::Credentials;
use crate::config::Source;
use crate::error::{K8sError, K8sResult};

/// The minimum time between two refreshes of a token that is due.
const REFRESH_RETRY: Duration = Duration::from_secs(5);

pub(crate) struct Connector {
    core: Core,
    source: Source,
    name: String,
    state: Mutex<State>,
    /// When the credentials were last loaded. Locked during a reload.
    loaded: Arc<tokio::sync::Mutex<BootInstant>>,
}

struct State {
    credentials: Credentials,
    /// The token that requests send.
    token: Option<HeaderValue>,
    /// The token that it replaced, in case the server rejects the new one.
    previous_token: Option<HeaderValue>,
    pool: Option<Pool>,
}

/// Connections that are opened on demand.
#[derive(Clone)]
pub(super) struct Pool {
    pub(super) client: kube::Client,
    transport_digest: u64,
}

impl Connector {
    /// Blocks while it loads the credentials.
    pub(crate) fn new(mut source: Source, core: Core) -> Result<Self> {
        let credentials = Credentials::load(&mut source, &core)?;
        let url = &credentials.config.cluster_url;
        let port = url.port().map_or_default(|port| format!(":{port}"));
        let name = format!("{}{port}", url.host().unwrap_or_default());
        let token = credentials.token.clone();
        let state = Mutex::new(State { credentials, token, previous_token: None, pool: None });
        Ok(Self { core, source, name, state, loaded: Arc::new(BootInstant::now().into()) })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn default_namespace(&self) -> String {
        self.state.lock().credentials.config.default_namespace.clone()
    }

    pub(super) fn disconnect(&self) {
        self.state.lock().pool = None;
    }

    /// The token for the next request. Starts a refresh in the background if one is due.
    pub(super) fn token(self: &Arc<Self>) -> Option<HeaderValue> {
        let state = self.state.lock();
        if BootInstant::now() >= state.credentials.refresh_at {
            self.reload_if_older(REFRESH_RETRY);
        }
        state.token.clone()
    }

    pub(super) fn pool(&self) -> K8sResult<Pool> {
        let mut state = self.state.lock();
        let pool =
            state.pool.take().map_or_else(|| new_pool(&state.credentials, &self.core), Ok)?;
        Ok(state.pool.insert(pool).clone())
    }

    /// A pool without connections, which other requests use only once it is [adopted](Self::adopt).
    pub(super) fn spare_pool(&self) -> K8sResult<Pool> {
        new_pool(&self.state.lock().credentials, &self.core)
    }

    pub(super) fn adopt(&self, pool: Pool) {
        self.state.lock().pool = Some(pool);
    }

    /// Closes the connections if they were opened with other certificates than the current ones.
    pub(super) fn disconnect_if_outdated(&self) {
        let mut state = self.state.lock();
        let current = state.credentials.transport_digest;
        state.pool.take_if(|pool| pool.transport_digest != current);
    }

    /// Finds other credentials after the server has rejected a request with the token `rejected`: new
    /// ones if there are any, and otherwise the previous token.
    pub(super) async fn replace(self: &Arc<Self>, rejected: Option<&HeaderValue>) {
        if self.state.lock().token.as_ref() != rejected {
            return;
        }
        self.reload_if_older(Duration::ZERO);
        drop(self.loaded.lock().await);
        self.disconnect_if_outdated();
        let mut state = self.state.lock();
        if state.token.as_ref() == rejected
            && let Some(previous) = state.previous_token.take()
        {
            state.token = Some(previous);
        }
    }

    /// Starts a reload. The current credentials stay in use unless the new ones are valid.
    pub(super) fn reload_if_older(self: &Arc<Self>, age: Duration) {
        let loaded = Arc::clone(&self.loaded).try_lock_owned().ok();
        let Some(mut loaded) = loaded.filter(|at| **at + age <= BootInstant::now()) else { return };
        let this = Arc::clone(self);
        tokio::spawn(async move {
            if let Err(error) = this.replace_credentials().await {
                this.core.warn(format!("the previous Kubernetes credentials stay in use: {error}"));
            }
            *loaded = BootInstant::now();
        });
    }

    async fn replace_credentials(&self) -> Result<(), BoxError> {
        let mut source = self.source.clone();
        let core = self.core.clone();
        let load = tokio::task::spawn_blocking(move || Credentials::load(&mut source, &core));
        let credentials = load.await??;
        new_pool(&credentials, &self.core)?;
        let mut state = self.state.lock();
        // Locks in another cluster would not exclude those that this client's peers hold.
        if credentials.config.cluster_url != state.credentials.config.cluster_url {
            return Err("the kubeconfig now names another server; restart to use it".into());
        }
        // The connections are kept, because new ones might be refused.
        if state.token != credentials.token {
            state.previous_token = std::mem::replace(&mut state.token, credentials.token.clone());
        }
        state.credentials = credentials;
        Ok(())
    }
}

fn new_pool(credentials: &Credentials, core: &Core) -> K8sResult<Pool> {
    Ok(Pool {
        client: new_client(credentials, core)?,
        transport_digest: credentials.transport_digest,
    })
}

/// Returns a client that connects on first use, and never repeats a request.
fn new_client(credentials: &Credentials, core: &Core) -> K8sResult<kube::Client> {
    let Credentials { config, auth, tls, .. } = credentials;
    let invalid = |what| K8sError::configuration(format!("invalid {what} in the kubeconfig"));
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    let mut builder = legacy::Client::builder(TokioExecutor::new());
    builder.pool_timer(TokioTimer::new());
    let headers = config.extra_headers_layer().map_err(|_| invalid("user to impersonate"))?;
    let layers = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(auth.as_ref())
        .layer(headers)
        .map_err(BoxError::from);
    let Some(tls) = tls else {
        return Ok(kube::Client::new(layers.service(builder.build::<_, Body>(tcp)), ""));
    };
    let mut https = HttpsConnectorBuilder::new().with_tls_config(tls.clone()).https_only();
    if let Some(name) = config.tls_server_name.clone() {
        let name = ServerName::try_from(name).map_err(|_| invalid("`tls-server-name`"))?;
        https = https.with_server_name_resolver(FixedServerNameResolver::new(name));
    }
    let https = https.enable_http1().wrap_connector(tcp);
    let core = core.clone();
    let https = https.map_future(move |handshake| {
        let core = core.clone();
        let started = BootInstant::now();
        // hyper requires `Unpin`.
        Box::pin(async move {
            let connection: Result<_, BoxError> = handshake.await;
            connection.inspect(|_| core.record_handshake_step(started))
        })
    });
    Ok(kube::Client::new(layers.service(builder.build::<_, Body>(https)), ""))
}
