//! Reads and raises watermarks.
//!
//! A watermark is the highest number among the names of a node's children. Adding a child can never
//! lower it, and unlike a change to the node's data, needs only the permissions that locks need.

use std::time::Duration;

use lockkit_core::{Key, Result};
use zookeeper_client::{Client, CreateMode, Error as ZkError};

use crate::error::{RequestResult, classify_create};
use crate::store::{Store, nodes};

impl Store {
    pub(crate) async fn watermark(&self, name: &Key) -> Result<u64> {
        let path = self.namespace.watermark_path(name);
        self.with_retries(|| self.read_watermark(&path)).await
    }

    async fn read_watermark(&self, path: &str) -> RequestResult<u64> {
        let session = self.default_session().await?;
        // A deposed leader still responds to `sync`, so only a quorum write rules out a stale read.
        let barrier = self.quorum_write(&session, Duration::ZERO);
        let (_, children) = nodes::list_after(barrier, &session, path).await?;
        Ok(values(&children).max().unwrap_or(0))
    }

    pub(crate) async fn raise_watermark(&self, name: &Key, value: u64) -> Result<()> {
        let path = self.namespace.watermark_path(name);
        self.with_retries(|| self.add_value(&path, value)).await
    }

    async fn add_value(&self, path: &str, value: u64) -> RequestResult<()> {
        let session = self.default_session().await?;
        self.create_value(&session.zk, path, value).await?;
        let children = nodes::children(&session, path).await?;
        let highest = values(&children).max();
        for lower in values(&children).filter(|value| Some(*value) < highest) {
            // A lower value has no effect, and the next raise tries again.
            let _ = session.zk.delete(&format!("{path}/{lower}"), None).await;
        }
        Ok(())
    }

    async fn create_value(&self, zk: &Client, path: &str, value: u64) -> RequestResult<()> {
        let options = self.create_options(CreateMode::Persistent);
        loop {
            match zk.create(&format!("{path}/{value}"), &[], &options).await {
                Ok(_) | Err(ZkError::NodeExists) => return Ok(()),
                // The server never deletes a container that has a child.
                Err(ZkError::NoNode) => self.create_container(zk, path).await.map(drop)?,
                Err(error) => return Err(classify_create(path, error)),
            }
        }
    }
}

fn values(children: &[String]) -> impl Iterator<Item = u64> {
    children.iter().filter_map(|child| child.parse().ok())
}
