//! The availability and permission check behind `ping`.

use lockkit_core::Result;
use zookeeper_client::{CreateMode, Error as ZkError, MultiWriteError};

use crate::error::{RequestResult, classify};
use crate::store::Store;

impl Store {
    /// Checks that the ensemble accepts writes and that the user can create and delete nodes.
    pub(crate) async fn ping(&self) -> Result<()> {
        self.with_retries(|| self.probe()).await
    }

    /// Sends a transaction that creates one node and deletes a nonexistent one. The server checks
    /// permissions, but the transaction always fails and so changes nothing.
    async fn probe(&self) -> RequestResult<()> {
        let session = self.default_session().await?;
        let mut parent = self.namespace.parent();
        loop {
            let probe = format!("{parent}/lockkit-probe");
            let to_error = |error| classify(&probe, error);
            let mut writer = session.zk.new_multi_writer();
            let options = self.create_options(CreateMode::Ephemeral);
            writer.add_create(&probe, &[], &options).map_err(to_error)?;
            writer.add_delete(&format!("{probe}/none"), None).map_err(to_error)?;
            match writer.commit().await {
                Err(MultiWriteError::OperationFailed { index: 0, source }) => match source {
                    // The first acquire creates the parent, so check its nearest existing ancestor.
                    ZkError::NoNode if !parent.is_empty() => {
                        parent = parent.rsplit_once('/').map_or("", |(ancestor, _)| ancestor);
                    }
                    error => return Err(to_error(error)),
                },
                // The configured `acl` denies deletion, so locks could not be released.
                Err(MultiWriteError::OperationFailed { source: ZkError::NoAuth, .. }) => {
                    return Err(to_error(ZkError::NoAuth));
                }
                Err(MultiWriteError::RequestFailed { source }) => return Err(to_error(source)),
                _ => return Ok(()),
            }
        }
    }
}
