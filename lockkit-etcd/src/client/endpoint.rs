//! One etcd server and the connection to it.

use std::fmt;
use std::sync::Arc;

use etcd_client::Client;
use lockkit_core::url::Address;

use super::connection::{ClientSource, Connection};
use super::connector::Connector;

pub(crate) struct Endpoint {
    name: String,
    /// Runs on the background runtime, so it keeps working while the application is blocked.
    pub(crate) connection: Arc<Connection>,
}

impl Endpoint {
    pub(crate) fn new(address: Address, connector: Arc<Connector>) -> Self {
        let name = address.to_string();
        Self { name, connection: Connection::new(ClientSource::Managed { address, connector }) }
    }

    pub(crate) fn external(client: Client) -> Self {
        let connection = Connection::new(ClientSource::External(Arc::new(client)));
        Self { name: "the application's client".to_owned(), connection }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("name", &self.name).finish_non_exhaustive()
    }
}
