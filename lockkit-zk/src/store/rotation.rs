//! Carries watermarks through the rotation of a `digest` password.
//!
//! A lock node is deleted when it is unused, and then recreated with the current ACL. The node of a
//! watermark is permanent, so its ACL has to be extended while clients list both identities.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use zookeeper_client::{Acl, Client, Error as ZkError};

use super::Store;

/// How many nodes are updated concurrently.
const BATCH_SIZE: usize = 100;

impl Store {
    /// During a rotation, grants the new identity access to the watermark at `path`. A client's first
    /// call does so for all watermarks, because some are rarely used.
    ///
    /// A failure is only a warning, since the old identity still has access.
    pub(crate) async fn extend_watermark_acls(&self, zk: &Client, path: &str) {
        if digests(&self.options.acl).count() < 2 {
            return;
        }
        let mut result = self.extend_acl(zk, path).await;
        if !self.acls_extended.swap(true, Ordering::Relaxed) {
            result = result.and(self.extend_all(zk).await);
        }
        if let Err(error) = result {
            self.core.warn(format!(
                "failed to add the `digest` identities in `acl` to existing watermarks ({error}); \
                 grant them access to the nodes named `*%watermark` before you remove the old \
                 identity, or jobs will fail"
            ));
        }
    }

    async fn extend_all(&self, zk: &Client) -> Result<(), ZkError> {
        let children = match zk.list_children(self.namespace.parent_node()).await {
            Err(ZkError::NoNode) => return Ok(()),
            children => children?,
        };
        let names = children.iter().filter_map(|child| self.namespace.watermark_name(child));
        let paths: Vec<_> = names.map(|name| self.namespace.watermark_path(&name)).collect();
        let mut outcome = Ok(());
        for batch in paths.chunks(BATCH_SIZE) {
            let results = join_all(batch.iter().map(|path| self.extend_acl(zk, path))).await;
            outcome = results.into_iter().fold(outcome, Result::and);
        }
        outcome
    }

    /// Changes only a node that already lists one of this client's identities, and removes no entry.
    /// Clients with different ACLs therefore cannot undo each other's changes.
    async fn extend_acl(&self, zk: &Client, path: &str) -> Result<(), ZkError> {
        loop {
            let (mut acl, stat) = match zk.get_acl(path).await {
                Err(ZkError::NoNode | ZkError::NoAuth) => return Ok(()),
                found => found?,
            };
            // The server hides the hashes from a client that may not change the ACL.
            if digests(&acl).any(|entry| entry.id().ends_with(":x")) {
                return Err(ZkError::NoAuth);
            }
            let (listed, missing): (Vec<_>, Vec<_>) = digests(&self.options.acl)
                .cloned()
                .partition(|own| digests(&acl).any(|entry| entry.id() == own.id()));
            if listed.is_empty() || missing.is_empty() {
                return Ok(());
            }
            acl.extend(missing);
            match zk.set_acl(path, &acl, Some(stat.aversion)).await {
                Ok(_) | Err(ZkError::NoNode) => return Ok(()),
                Err(ZkError::BadVersion) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

fn digests(acl: &[Acl]) -> impl Iterator<Item = &Acl> {
    acl.iter().filter(|entry| entry.scheme() == "digest")
}
