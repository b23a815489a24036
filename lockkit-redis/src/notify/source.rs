//! Selects the server for a pub/sub connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::support::Mutex;
use redis::Value;
use tokio::sync::mpsc::unbounded_channel;

use super::connection::Connection;
use crate::client::Client;
use crate::client::connector::{Connector, Peer};
use crate::client::node::Node;
use crate::client::request::command;
use crate::error::{BackendError, server_error};

/// Opens pub/sub connections to the current primary, or to any primary of a cluster.
pub(crate) struct Source {
    client: Arc<Client>,
    connector: Arc<Connector>,
    /// The node to use instead, for sharded channels.
    shard: Option<Arc<Node>>,
    /// The most recently selected node, and the time of the selection.
    selected: Mutex<Option<(Arc<Node>, Instant)>>,
}

impl Source {
    pub(crate) fn new(client: &Arc<Client>, connector: Arc<Connector>) -> Arc<Self> {
        Arc::new(Self {
            client: Arc::clone(client),
            connector,
            shard: None,
            selected: Mutex::default(),
        })
    }

    /// A source for the sharded channels of `node`.
    pub(super) fn for_shard(&self, node: &Arc<Node>) -> Arc<Self> {
        let client = Arc::clone(&self.client);
        let connector = Arc::clone(&self.connector);
        Arc::new(Self {
            client,
            connector,
            shard: Some(Arc::clone(node)),
            selected: Mutex::default(),
        })
    }

    pub(super) fn expects_redisson(&self) -> bool {
        self.client.expects_redisson
    }

    pub(super) fn is_sharded(&self) -> bool {
        self.shard.is_some()
    }

    pub(super) async fn open(&self) -> Result<Connection, BackendError> {
        if let Some(node) = &self.shard {
            let (sender, pushes) = unbounded_channel();
            let connection = self.connector.push_subscriber(node.address(), sender).await?;
            return Ok(Connection::Sharded { connection, pushes, abandoned: 0 });
        }
        let node = self.client.topology.pubsub_node().await?;
        *self.selected.lock() = Some((Arc::clone(&node), Instant::now()));
        let opened = tokio::select! {
            opened = self.connector.subscriber(node.address(), Peer::Server) => opened,
            () = self.moved() => {
                let text = format!("{} has failed or been replaced", node.address());
                return Err(BackendError::not_sent(text));
            }
        };
        opened.map(Connection::classic).inspect_err(|_| self.client.topology.mark_suspect(&node))
    }

    /// The selected server's error for a `SUBSCRIBE` without channels.
    ///
    /// The reply to an unknown command quotes the arguments. Channel names are not UTF-8, so the
    /// `redis` crate cannot parse that reply to a real subscription.
    pub(super) async fn probe_subscribe(&self, timeout: Duration) -> Option<BackendError> {
        let (node, _) = self.selected.lock().clone()?;
        let replies = node.query(vec![command(&[b"SUBSCRIBE"])], timeout).await.ok()?;
        let [Value::ServerError(rejection)] = &replies[..] else { return None };
        Some(server_error(node.address(), rejection))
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
