//! The session id of the current connection.
//!
//! Some ZooKeeper-compatible servers respond to a reconnect with a new session. The driver accepts
//! that session, but `Client::session_id` keeps returning the first id. The owner of a new
//! ephemeral node is the current id.
//!
//! The holders of the previous session lose their locks at their next renewal.

use zookeeper_client::{Acl, Acls, Client, CreateMode, Error as ZkError};

use crate::client::pipelined;

/// Creates and deletes an ephemeral node at `probe`, and returns its owner. Returns `None` if the
/// session has no claim nodes and cannot create the probe.
pub(crate) async fn current(zk: &Client, probe: &str, acl: &[Acl]) -> Result<Option<i64>, ZkError> {
    let options = CreateMode::Ephemeral.with_acls(Acls::new(acl));
    loop {
        match pipelined(zk.create(probe, &[], &options), zk.delete(probe, None)).await {
            (Ok((stat, _)), Ok(()) | Err(ZkError::NoNode | ZkError::NoAuth)) => {
                return Ok(Some(stat.ephemeral_owner));
            }
            // An interrupted probe had left its node.
            (Err(ZkError::NodeExists), Ok(()) | Err(ZkError::NoNode)) => {}
            // The parent of all locks does not exist.
            (Err(ZkError::NoNode), _) => return Ok(None),
            (Err(ZkError::NoAuth | ZkError::QuotaExceeded | ZkError::NodeExists), _) => {
                return owner_of_existing_node(zk).await;
            }
            (Err(error), _) | (_, Err(error)) => return Err(error),
        }
    }
}

/// Reads the session id from an existing ephemeral node, if the probe node cannot be created. Needs
/// ZooKeeper 3.6.
async fn owner_of_existing_node(zk: &Client) -> Result<Option<i64>, ZkError> {
    for path in zk.list_ephemerals("/").await? {
        if let Some(stat) = zk.check_stat(&path).await? {
            return Ok(Some(stat.ephemeral_owner));
        }
    }
    Ok(None)
}
