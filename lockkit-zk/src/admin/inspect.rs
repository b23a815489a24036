//! Inspects and force-releases the holders of a lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lockkit_core::{Deadline, Holder, Result, Which};

use crate::error::RequestResult;
use crate::format::queue::{self, WaitQueue};
use crate::session::Session;
use crate::store::{Store, nodes};

impl Store {
    /// Fails if the queue is empty but a recipe that ignores lockkit's claims uses the lock node,
    /// because the lock is then not free.
    async fn read_queue(&self, lock: &str) -> RequestResult<(Arc<Session>, WaitQueue)> {
        let session = self.default_session().await?;
        let children = nodes::children(&session, lock).await?;
        let recipe = nodes::foreign_recipe(&session, lock, &children).await?;
        let queue = nodes::sort_queue(&session, lock, queue::parse_claims(children)).await?;
        match recipe {
            Some(recipe) if queue.head().is_none() => Err(recipe.error(lock)),
            _ => Ok((session, queue)),
        }
    }

    pub(super) async fn read_holder(&self, lock: &str) -> RequestResult<Option<Holder>> {
        loop {
            let (session, queue) = self.read_queue(lock).await?;
            let Some(head) = queue.head() else { return Ok(None) };
            let head = format!("{lock}/{}", head.name);
            // Retry if the holder has released the lock since the listing.
            let Some(mut holder) = nodes::read_holder(&session, &head).await? else { continue };
            holder.holders = queue.holders().len();
            holder.waiting = Some(queue.len() - holder.holders);
            return Ok(Some(holder));
        }
    }

    pub(super) async fn delete_holders(
        &self,
        lock: &str,
        which: Which,
        deadline: Deadline,
    ) -> Result<bool> {
        // Select only once. Selecting again after a lost response could evict the next holder.
        let selected = self.with_retries(deadline, || self.select_holders(lock, which)).await?;
        let mut deleted = false;
        for path in &selected {
            let tried = AtomicBool::new(false);
            let delete = || async {
                let is_retry = tried.swap(true, Ordering::Relaxed);
                let session = self.default_session().await?;
                // On a retry, a missing node counts as deleted by the earlier request.
                Ok(nodes::delete(&session, path).await? || is_retry)
            };
            deleted |= self.with_retries(deadline, delete).await?;
        }
        Ok(deleted)
    }

    /// Returns the paths of the holders that match `which`.
    async fn select_holders(&self, lock: &str, which: Which) -> RequestResult<Vec<String>> {
        let (session, queue) = self.read_queue(lock).await?;
        let mut selected = Vec::new();
        for node in queue.holders() {
            let path = format!("{lock}/{}", node.name);
            let matches = match which {
                Which::Token(token) => node.parsed.token == Some(token),
                Which::Fence(fence) => {
                    let stat = nodes::stat(&session, &path).await?;
                    stat.is_some_and(|stat| u64::try_from(stat.czxid) == Ok(fence))
                }
                _ => true,
            };
            if matches {
                selected.push(path);
            }
        }
        Ok(selected)
    }
}
