//! One etcd server, with one connection per runtime.

use std::fmt;
use std::sync::Arc;

use etcd_client::Client;
use lockkit_core::PerRuntime;
use lockkit_core::url::Address;
use tokio::runtime::Handle;

use super::connection::{ClientSource, Connection};
use super::connector::Connector;

pub(crate) struct Endpoint {
    name: String,
    source: ClientSource,
    /// Runs on the background runtime, so it keeps working while the application is blocked.
    background: Arc<Connection>,
    callers: PerRuntime<Arc<Connection>>,
}

impl Endpoint {
    pub(crate) fn new(address: Address, connector: Arc<Connector>) -> Self {
        let name = address.to_string();
        Self::with_source(name, ClientSource::Managed { address, connector })
    }

    pub(crate) fn external(client: Client) -> Self {
        Self::with_source(
            "the application's client".to_owned(),
            ClientSource::External(Arc::new(client)),
        )
    }

    fn with_source(name: String, source: ClientSource) -> Self {
        let background = Connection::new(source.clone(), None);
        Self { name, source, background, callers: PerRuntime::default() }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The connection on `caller_runtime` if that is usable, or else the background connection.
    pub(crate) fn connection(&self, caller_runtime: Option<&Handle>) -> Arc<Connection> {
        let callers = |caller_runtime: &Handle| {
            // A client that the application supplied is bound to its own runtime.
            let ClientSource::Managed { .. } = self.source else { return None };
            if self.background.is_closed() {
                return None;
            }
            let new = || Connection::new(self.source.clone(), Some(caller_runtime.clone()));
            Some(self.callers.of(caller_runtime, new))
                .filter(|connection| !connection.is_runtime_unusable())
        };
        caller_runtime.and_then(callers).unwrap_or_else(|| Arc::clone(&self.background))
    }

    /// Makes the next call on each idle connection reconnect. Their open streams continue.
    pub(crate) fn discard_idle(&self) {
        let callers = self.callers.all();
        let idle = callers.iter().chain([&self.background]).filter(|each| each.is_idle());
        idle.for_each(|connection| connection.discard_current());
    }

    /// Closes all connections. Later calls use temporary ones.
    pub(crate) fn close(&self) {
        self.background.close();
        self.callers.all().iter().for_each(|connection| connection.close());
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("name", &self.name).finish_non_exhaustive()
    }
}
