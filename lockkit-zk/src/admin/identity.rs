//! Detects hosts of one URL that are standalone servers or belong to separate ensembles.
//!
//! An ensemble has no id, and the configurations of its members may differ. The check therefore
//! creates a node and looks for it on every host.

use std::time::Duration;

use futures_util::future::join_all;
use lockkit_core::Token;
use tokio::time::timeout;
use zookeeper_client::{CreateMode, Error as ZkError};

use crate::client::{Connector, SessionSource};
use crate::session::quorum::commit_no_op;
use crate::store::Store;

impl Store {
    /// Returns the hosts that do not share this client's data. `parent` is an existing node in which
    /// the user may create children. Skips the hosts that do not respond in time.
    pub(super) async fn find_separate_hosts(&self, parent: &str) -> Vec<String> {
        let SessionSource::Servers(connector) = &self.sessions.source else { return Vec::new() };
        let hosts: Vec<_> = connector.servers.split(',').collect();
        if hosts.len() < 2 {
            return Vec::new();
        }
        let (ttl, limit) = (self.core.settings().ttl, self.core.op_timeout() / 2);
        let Ok(Ok(session)) = timeout(limit, self.default_session()).await else {
            return Vec::new();
        };
        let path = format!("{parent}/lockkit-probe-{}", Token::new());
        let options = self.create_options(CreateMode::Ephemeral);
        let mut separate = Vec::new();
        if matches!(timeout(limit, session.zk.create(&path, &[], &options)).await, Ok(Ok(_))) {
            let checks =
                hosts.iter().map(|host| timeout(limit, lacks(connector, host, &path, ttl)));
            for (host, lacks_node) in hosts.iter().zip(join_all(checks).await) {
                if lacks_node == Ok(true) {
                    separate.push((*host).to_owned());
                }
            }
        }
        // The driver completes the request even after a timeout. A missing node is evidence only if
        // it still exists here.
        match timeout(limit, session.zk.delete(&path, None)).await {
            Ok(Ok(()) | Err(ZkError::NoAuth)) => separate,
            _ => Vec::new(),
        }
    }
}

/// Whether `host` confirms that it has no node at `path`.
async fn lacks(connector: &Connector, host: &str, path: &str, ttl: Duration) -> bool {
    let Ok(opened) = connector.open_at(host, ttl, None).await else { return false };
    // A lagging member could miss the node, but not after a later write has reached it.
    commit_no_op(&opened.zk, "/").await.is_ok()
        && matches!(opened.zk.check_stat(path).await, Ok(None))
}
