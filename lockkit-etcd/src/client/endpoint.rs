//! One etcd server and the connection to it.

use std::sync::Arc;

use etcd_client::Client;
use lockkit_core::url::Address;
use tokio::sync::OnceCell;

use super::connection::{ClientSource, Connection};
use super::connector::Connector;

pub(crate) struct Endpoint {
    name: String,
    /// Runs on the background runtime, so it keeps working while the application is blocked.
    pub(crate) connection: Arc<Connection>,
    /// The address, if the URL has one and the server needs no TLS.
    pub(crate) plain_address: Option<String>,
    /// The result of a check that costs writes, and is therefore made once.
    pub(crate) syncs_its_log: OnceCell<Option<bool>>,
}

impl Endpoint {
    pub(crate) fn new(address: Address, connector: Arc<Connector>) -> Self {
        let name = address.to_string();
        let plain_address = (!connector.uses_tls()).then(|| name.clone());
        let connection = Connection::new(ClientSource::Managed { address, connector });
        Self { name, connection, plain_address, syncs_its_log: OnceCell::new() }
    }

    pub(crate) fn external(client: Client) -> Self {
        let connection = Connection::new(ClientSource::External(Arc::new(client)));
        let name = "the application's client".to_owned();
        Self { name, connection, plain_address: None, syncs_its_log: OnceCell::new() }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}
