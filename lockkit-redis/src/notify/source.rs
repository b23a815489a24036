//! Selects the server for a pub/sub connection.

use std::sync::Arc;
use std::time::Instant;

use lockkit_core::support::Mutex;
use redis::aio::PubSub;

use crate::client::Client;
use crate::client::connector::{Connector, Peer};
use crate::client::node::Node;
use crate::error::BackendError;

/// Opens pub/sub connections to the current primary, or to any primary of a cluster.
#[derive(Debug)]
pub(crate) struct Source {
    client: Arc<Client>,
    connector: Arc<Connector>,
    /// The most recently selected node, and the time of the selection.
    selected: Mutex<Option<(Arc<Node>, Instant)>>,
}

impl Source {
    pub(crate) fn new(client: &Arc<Client>, connector: Arc<Connector>) -> Arc<Self> {
        Arc::new(Self { client: Arc::clone(client), connector, selected: Mutex::default() })
    }

    pub(super) async fn open(&self) -> Result<PubSub, BackendError> {
        let node = self.client.topology.pubsub_node().await?;
        *self.selected.lock() = Some((Arc::clone(&node), Instant::now()));
        let opened = self.connector.subscriber(node.address(), Peer::Server).await;
        opened.inspect_err(|_| self.client.topology.mark_suspect(&node))
    }

    /// Completes when the connection should be reopened on another node.
    pub(super) async fn moved(&self) {
        let selected = self.selected.lock().clone();
        match selected {
            Some((node, since)) => self.client.topology.pubsub_node_changed(&node, since).await,
            None => std::future::pending().await,
        }
    }
}
