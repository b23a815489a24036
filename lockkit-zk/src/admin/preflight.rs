//! The availability and permission check behind `ping`.

use zookeeper_client::{Acls, Client, CreateMode, Error as ZkError, MultiWriteError};

use crate::error::{RequestResult, access_denied, classify_create};
use crate::session::quorum::ANY_VERSION;
use crate::store::Store;

/// The permissions that the second to fourth operations of the probe need from the `acl` option.
const LOCK_NODE_PERMISSIONS: [&str; 3] = ["CREATE", "READ", "DELETE"];

/// What the user can do in the parent of the lock nodes. Held locks work in every case.
#[derive(Debug, Clone, Copy)]
pub(super) enum Access {
    Unrestricted,
    CannotDelete,
    /// Not an error, because an operator must be able to connect, to inspect and release locks.
    QuotaExceeded,
}

impl Store {
    /// Returns the parent of the lock nodes, or its nearest existing ancestor, and the access to it.
    pub(super) async fn probe(&self) -> RequestResult<(&str, Access)> {
        let session = self.default_session().await?;
        let mut parent = self.namespace.parent();
        loop {
            let reads = self.acls.read_ancestor(&session.zk, parent);
            let probed = self.send_probe(&session.zk, parent).await;
            reads.finish().await?;
            let (index, error) = match probed {
                Err(MultiWriteError::OperationFailed { index, source }) => (index, source),
                Err(MultiWriteError::RequestFailed { source }) => {
                    return Err(classify_create(parent, source));
                }
                Ok(()) => return Ok((parent, Access::Unrestricted)),
            };
            match (index, error) {
                // The first acquire creates the parent, so check its nearest existing ancestor.
                (0, ZkError::NoNode) if !parent.is_empty() => {
                    parent = parent.rsplit_once('/').map_or("", |(ancestor, _)| ancestor);
                }
                (_, ZkError::QuotaExceeded) => return Ok((parent, Access::QuotaExceeded)),
                (0, error) => return Err(classify_create(parent, error)),
                (1..=3, ZkError::NoAuth) => {
                    let target = "the lock nodes that the `acl` option creates";
                    return Err(access_denied(LOCK_NODE_PERMISSIONS[index - 1], target));
                }
                (4, ZkError::NoAuth) if parent == self.namespace.parent() => {
                    return Ok((parent, Access::CannotDelete));
                }
                _ => return Ok((parent, Access::Unrestricted)),
            }
        }
    }

    /// Sends a transaction that creates, reads and deletes a lock node and a claim's node. The
    /// server checks permissions, but the last operation always fails, so nothing changes.
    async fn send_probe(&self, zk: &Client, parent: &str) -> Result<(), MultiWriteError> {
        let lock = format!("{parent}/lockkit-probe");
        let claim = format!("{lock}/claim");
        // An inherited ACL has these permissions for every user who may create a lock node.
        let acl = self.acls.configured().map_or(Acls::anyone_all(), Acls::new);
        let mut writer = zk.new_multi_writer();
        writer.add_create(&lock, &[], &CreateMode::Persistent.with_acls(acl))?;
        writer.add_create(&claim, &[], &CreateMode::Ephemeral.with_acls(acl))?;
        writer.add_check_version(&lock, ANY_VERSION)?;
        writer.add_delete(&claim, None)?;
        writer.add_delete(&lock, None)?;
        writer.add_delete(&lock, None)?;
        writer.commit().await.map(drop)
    }
}
