//! Raises [watermarks](super::watermark), several in one transaction.
//!
//! The driver leaves Nagle's algorithm on, so pipelined requests often take two round trips. A job reads its
//! watermarks before it raises them, and what it has [seen](Store::last_seen) lets a single request do everything.
//! If that fails, the values are created and listed, and the lower ones deleted afterwards.

use std::sync::Arc;
use std::time::SystemTime;

use futures_util::future::{join_all, try_join_all};
use lockkit_core::{ClockSample, Key};
use zookeeper_client::{Acl, Acls, Client, CreateMode, Error as ZkError, MultiWriteError};

use super::watermark::values;
use crate::error::{RequestResult, classify_create};
use crate::session::quorum::ANY_VERSION;
use crate::store::{Store, nodes};

/// A value for the watermark whose container is `path`.
struct Raise {
    path: String,
    value: u64,
}

/// One operation of a transaction.
enum Step {
    Create { node: String, mode: CreateMode, acl: Arc<[Acl]> },
    Check(String),
    Delete(String),
}

/// The operation that has failed a transaction.
struct Refusal {
    index: usize,
    error: ZkError,
}

impl Store {
    pub(super) async fn add_values(&self, raises: &[(Key, u64)]) -> RequestResult<()> {
        let session = self.default_session().await?;
        let zk = &session.zk;
        let to_raise = |(name, value): &(Key, u64)| Raise {
            path: self.namespace.watermark_path(name),
            value: *value,
        };
        let mut pending: Vec<_> = raises.iter().map(to_raise).collect();
        if let Some(seen) = self.last_seen.take(pending.iter().map(|raise| raise.path.as_str()))
            && self.replace_values(zk, &pending, &seen).await?
        {
            return Ok(());
        }

        while !pending.is_empty() {
            let listed = self.create_values(zk, &pending).await?;
            let mut missing = Vec::new();
            for (raise, values) in std::mem::take(&mut pending).into_iter().zip(listed) {
                if values.iter().any(|value| *value >= raise.value) {
                    self.delete_lower_values(zk, raise.path, &values).await;
                    continue;
                }
                if values.is_empty() {
                    missing.push(raise.path.clone());
                }
                pending.push(raise);
            }
            // The server never deletes a container that has a child.
            try_join_all(missing.iter().map(|path| self.create_container(zk, path))).await?;
        }
        Ok(())
    }

    /// Replaces the values that were `seen` for each of `raises`. Returns `false` if it has changed nothing,
    /// usually because they are outdated.
    async fn replace_values(
        &self,
        zk: &Client,
        raises: &[Raise],
        seen: &[Vec<u64>],
    ) -> RequestResult<bool> {
        let mut steps = Vec::new();
        let mut results = Vec::new();
        for (raise, values) in raises.iter().zip(seen) {
            let path = &raise.path;
            if values.is_empty() {
                // Only `create_container` can find the ACL then.
                if self.acls.is_parent_unreadable(path) {
                    return Ok(false);
                }
                let (acl, _) = self.acls.for_missing(zk, path).await?;
                steps.push(Step::Create { node: path.clone(), mode: CreateMode::Container, acl });
            }

            let highest = values.iter().copied().fold(raise.value, u64::max);
            if values.contains(&highest) {
                steps.push(Step::Check(format!("{path}/{highest}")));
            } else {
                steps.push(self.create_step(raise));
            }
            let lower = values.iter().filter(|value| **value < highest);
            steps.extend(lower.map(|value| Step::Delete(format!("{path}/{value}"))));
            results.push((path.clone(), highest));
        }

        if self.commit(zk, raises, &steps).await?.is_some() {
            return Ok(false);
        }
        for (path, highest) in results {
            self.last_seen.record(path, vec![highest]);
        }
        Ok(true)
    }

    /// Creates all values, or none if one of them exists or lacks its container. Returns the values that each
    /// watermark has afterwards.
    async fn create_values(&self, zk: &Client, raises: &[Raise]) -> RequestResult<Vec<Vec<u64>>> {
        let steps: Vec<_> = raises.iter().map(|raise| self.create_step(raise)).collect();
        let list = async |Raise { path, .. }: &Raise| {
            let children = nodes::empty_if_missing(path, zk.list_children(path).await)?;
            Ok(values(&children).collect())
        };
        // The server processes the listings after the transaction, which is sent first.
        let commit = self.commit(zk, raises, &steps);
        let (refusal, listed) = tokio::join!(biased; commit, join_all(raises.iter().map(list)));
        match refusal? {
            None | Some(Refusal { error: ZkError::NodeExists | ZkError::NoNode, .. }) => {
                listed.into_iter().collect()
            }
            Some(Refusal { index, error }) => {
                let path = raises.get(index).map_or(self.namespace.parent(), |raise| &raise.path);
                Err(classify_create(path, error))
            }
        }
    }

    fn create_step(&self, Raise { path, value }: &Raise) -> Step {
        let node = format!("{path}/{value}");
        Step::Create { node, mode: CreateMode::Persistent, acl: self.acls.below(path) }
    }

    /// Sends the `steps` for `raises` as one transaction, at the first poll.
    async fn commit(
        &self,
        zk: &Client,
        raises: &[Raise],
        steps: &[Step],
    ) -> RequestResult<Option<Refusal>> {
        let failed = |error| classify_create(self.namespace.parent(), error);
        let mut transaction = zk.new_multi_writer();
        let mut created = Vec::new();
        for step in steps {
            let added = match step {
                Step::Create { node, mode, acl } => {
                    created.push((node, acl));
                    transaction.add_create(node, &[], &mode.with_acls(Acls::new(acl)))
                }
                Step::Check(node) => transaction.add_check_version(node, ANY_VERSION),
                Step::Delete(node) => transaction.add_delete(node, None),
            };
            added.map_err(failed)?;
        }

        // Pipeline the requests: the driver sends each one before it is awaited.
        let reads: Vec<_> = raises.iter().map(|each| self.acls.read_for(zk, &each.path)).collect();
        let sent = SystemTime::now();
        let committed = transaction.commit();
        // The response to a transaction lacks the server's time.
        let stat = match created.last() {
            Some((node, _)) if self.last_seen.is_clock_due() => Some(zk.check_stat(node)),
            _ => None,
        };
        let committed = committed.await;
        for read in reads {
            read.finish().await?;
        }
        match committed {
            Ok(_) => {}
            Err(MultiWriteError::RequestFailed { source }) => return Err(failed(source)),
            Err(MultiWriteError::OperationFailed { index, source }) => {
                return Ok(Some(Refusal { index, error: source }));
            }
        }

        if let Some(stat) = stat
            && let Ok(Some(stat)) = stat.await
        {
            let micros = u64::try_from(stat.ctime.saturating_mul(1000)).ok();
            self.core.record_store_clock(micros.and_then(|at| ClockSample::of_micros(at, sent)));
            self.last_seen.record_clock();
        }
        for (node, acl) in created {
            // A value whose ACL stays outdated works too, because only its name is read.
            self.acls.correct(zk, node, acl).await?;
        }
        Ok(None)
    }

    async fn delete_lower_values(&self, zk: &Client, path: String, values: &[u64]) {
        self.acls.extend_watermarks(zk, &path).await;
        let highest = values.iter().copied().max();
        for lower in values.iter().filter(|value| Some(**value) < highest) {
            // The driver sends the request without being awaited. If it fails, the lower value has no
            // effect, and the next raise tries again.
            drop(zk.delete(&format!("{path}/{lower}"), None));
        }
        self.last_seen.record(path, highest.into_iter().collect());
    }
}
