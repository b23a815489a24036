//! Keeps the connection pool of a client from a URL, and replaces its credentials.
//!
//! kube's own connector is not used, because it panics unless rustls has a default provider.

use std::sync::Arc;
use std::time::Duration;

use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::{Body, ConfigExt};
use lockkit_core::support::Mutex;
use lockkit_core::{BootInstant, Core, Result};
use rustls::pki_types::ServerName;
use tower::{BoxError, ServiceBuilder};

use super::credentials::Credentials;
use crate::config::Source;
use crate::error::{K8sError, K8sResult};

/// How often a token file is read. The kubelet replaces a token at least two minutes before its end.
const TOKEN_MAX_AGE: Duration = Duration::from_secs(60);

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
    pool: Option<kube::Client>,
}

impl Connector {
    /// Blocks while it loads the credentials.
    pub(crate) fn new(mut source: Source, core: Core) -> Result<Self> {
        let credentials = Credentials::load(&mut source, &core)?;
        let url = &credentials.config.cluster_url;
        let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
        let name = format!("{}{port}", url.host().unwrap_or_default());
        let state = Mutex::new(State { credentials, pool: None });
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

    pub(super) fn client(self: &Arc<Self>) -> K8sResult<kube::Client> {
        let mut state = self.state.lock();
        if state.credentials.has_token_file {
            self.reload_if_older(TOKEN_MAX_AGE);
        }
        let pool = state.pool.take().map_or_else(|| new_pool(&state.credentials), Ok)?;
        Ok(state.pool.insert(pool).clone())
    }

    /// Loads the credentials again, or waits for the reload that is running.
    pub(super) async fn reload(self: &Arc<Self>) {
        self.reload_if_older(Duration::ZERO);
        drop(self.loaded.lock().await);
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
        let (mut source, core) = (self.source.clone(), self.core.clone());
        let load = tokio::task::spawn_blocking(move || Credentials::load(&mut source, &core));
        let credentials = load.await??;
        let pool = Some(new_pool(&credentials)?);
        let mut state = self.state.lock();
        // Locks in another cluster would not exclude those that this client's peers hold.
        if credentials.config.cluster_url != state.credentials.config.cluster_url {
            return Err("the kubeconfig now names another server; restart to use it".into());
        }
        *state = State { credentials, pool };
        Ok(())
    }
}

/// Returns a client that connects on first use, and never repeats a request.
fn new_pool(credentials: &Credentials) -> K8sResult<kube::Client> {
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
    Ok(kube::Client::new(layers.service(builder.build::<_, Body>(https)), ""))
}
