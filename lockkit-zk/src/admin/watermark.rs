//! Reads, removes and lists watermarks. [`raise`](super::raise) raises them.
//!
//! A watermark is the highest number among the names of a node's children. Adding a child can never
//! lower it, and unlike a change to the node's data, needs only the permissions that locks need.
//!
//! Every read follows a quorum write, because a deposed leader still responds to `sync`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use lockkit_core::{Deadline, Key, Result};
use zookeeper_client::Error as ZkError;

use super::list::PAGE_SIZE;
use crate::error::{RequestResult, classify, classify_delete};
use crate::session::Session;
use crate::store::{Store, nodes};

impl Store {
    pub(super) async fn read_watermarks(&self, names: &[Key]) -> RequestResult<Vec<u64>> {
        let session = self.default_session().await?;
        let paths = self.watermark_paths(names);
        join_all(paths.iter().map(|path| self.acls.extend_watermarks(&session.zk, path))).await;
        let reads = self.acls.read_ancestor(&session.zk, self.namespace.parent());
        let listed = self.current_children(&session, &paths).await?;
        reads.finish().await?;
        for (path, children) in paths.into_iter().zip(&listed) {
            self.last_seen.record(path, values(children).collect());
        }
        Ok(listed.iter().map(|children| values(children).max().unwrap_or(0)).collect())
    }

    fn watermark_paths(&self, names: &[Key]) -> Vec<String> {
        names.iter().map(|name| self.namespace.watermark_path(name)).collect()
    }

    /// Lists the children of each of `paths`, in order and after one quorum write. A missing node has
    /// no children.
    async fn current_children(
        &self,
        session: &Session,
        paths: &[String],
    ) -> RequestResult<Vec<Vec<String>>> {
        let barrier = self.quorum_write(session, Duration::ZERO);
        // Pipeline the requests: the driver sends each one before it is awaited.
        let requests: Vec<_> = paths.iter().map(|path| session.zk.list_children(path)).collect();
        barrier.await.map_err(|error| classify(self.namespace.parent(), error))?;
        let mut listed = Vec::new();
        for (path, request) in paths.iter().zip(requests) {
            listed.push(nodes::empty_if_missing(path, request.await)?);
        }
        Ok(listed)
    }

    pub(super) async fn delete_values(
        &self,
        path: &str,
        existed: &AtomicBool,
    ) -> RequestResult<()> {
        let session = self.default_session().await?;
        let children = self.current_children(&session, &[path.to_owned()]).await?.concat();
        let mut stored: Vec<_> = values(&children).collect();
        existed.fetch_or(!stored.is_empty(), Ordering::Relaxed);
        // The highest goes last, so that no reader sees a lower one.
        stored.sort_unstable();
        for value in stored {
            nodes::delete(&session, &format!("{path}/{value}")).await?;
        }
        match session.zk.delete(path, None).await {
            // A concurrent raise may have added a child. Without permission, the server's clean-up
            // deletes the empty container.
            Ok(()) | Err(ZkError::NoNode | ZkError::NotEmpty | ZkError::NoAuth) => Ok(()),
            Err(error) => Err(classify_delete(path, error)),
        }
    }

    pub(super) async fn read_watermark_names(
        &self,
        prefix: &str,
        deadline: Deadline,
    ) -> Result<Vec<Key>> {
        let children = self.with_retries(deadline, || self.read_parent()).await?;
        let names = children.iter().filter_map(|child| self.namespace.watermark_name(child));
        let names: Vec<_> = names.filter(|name| name.as_str().starts_with(prefix)).collect();
        let mut existing = Vec::new();
        for page in names.chunks(PAGE_SIZE) {
            existing.extend(self.with_retries(deadline, || self.filter_existing(page)).await?);
        }
        Ok(existing)
    }

    async fn read_parent(&self) -> RequestResult<Vec<String>> {
        let session = self.default_session().await?;
        let path = self.namespace.parent_node();
        Ok(self.current_children(&session, &[path.to_owned()]).await?.concat())
    }

    /// Returns the names whose node has a value. An interrupted raise or removal leaves a node that has
    /// none.
    async fn filter_existing(&self, names: &[Key]) -> RequestResult<Vec<Key>> {
        let session = self.default_session().await?;
        let listed = self.current_children(&session, &self.watermark_paths(names)).await?;
        let existing = names.iter().zip(listed).filter(|(_, each)| values(each).next().is_some());
        Ok(existing.map(|(name, _)| name.clone()).collect())
    }
}

pub(super) fn values(children: &[String]) -> impl Iterator<Item = u64> {
    children.iter().filter_map(|child| child.parse().ok())
}
