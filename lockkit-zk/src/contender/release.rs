//! Deletes a claim's nodes on release or drop.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{Released, Result};
use tokio::time::{Instant, sleep};

use super::ZkContender;
use crate::client::retry_delay;
use crate::error::{RequestResult, can_retry_now};
use crate::session::Session;
use crate::session::uncontended::{self, ReleasedNode};
use crate::store::{Retries, nodes};

/// The delay between cleanup attempts while the server rejects writes.
const CLEANUP_RETRY_DELAY: Duration = Duration::from_secs(1);

impl ZkContender {
    pub(super) async fn release_with_retries(&mut self) -> Result<Released> {
        let mut delete_in_doubt = false;
        let mut retries = Retries::default();
        loop {
            let Some(session) = self.session_or_report_loss() else {
                // If an earlier delete request has an unknown outcome, either that request or the
                // end of the session freed the lock.
                return Ok(if delete_in_doubt { Released::Freed } else { Released::NotFound });
            };
            let released = match session.ready().await {
                Ok(()) => self.dequeue(&session).await,
                Err(error) => Err(error),
            };
            match released {
                // If the node is missing after a delete with an unknown outcome, assume that the
                // delete succeeded.
                Ok(deleted) if deleted || delete_in_doubt => return Ok(Released::Freed),
                Ok(_) => return Ok(Released::NotFound),
                Err(error) if retries.prepare(&self.store, &error).await => {
                    delete_in_doubt |= error.is_in_doubt();
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Deletes the claim's nodes, including any from a create request with an unknown outcome.
    /// Returns whether there were any.
    pub(super) async fn dequeue(&mut self, session: &Session) -> RequestResult<bool> {
        self.watch = None;
        self.predecessor = None;
        let mut deleted = false;
        if let Some(node) = &self.node {
            deleted = nodes::delete(session, &self.paths.path(&node.name)).await?;
            if let (true, Some(sequence)) = (deleted, node.uncontended_sequence) {
                let released = ReleasedNode { sequence, czxid: node.czxid };
                self.record_uncontended(&node.session, released);
            }
            self.node = None;
        }
        if self.in_doubt.is_some() || self.late_create_possible {
            deleted |= nodes::delete_claim_nodes(session, &self.paths).await?;
            self.in_doubt = None;
            self.late_create_possible = false;
        }
        self.reservation = None;
        self.store.containers.record_use(session, &self.paths.lock, self.lock_czxid.take());
        Ok(deleted)
    }

    /// Records an uncontended cycle, so that later claims on this lock can use the fast path.
    fn record_uncontended(&self, session: &Arc<Session>, released: ReleasedNode) {
        let lock = &self.paths.lock;
        // Skip a session that the application supplied: the fast path relies on a watch, which
        // would stop with the application's runtime.
        if !self.store.sessions.is_external() && session.uncontended.record_release(lock, released)
        {
            session.spawn(uncontended::watch(session, lock.clone()));
        }
    }
}

impl Drop for ZkContender {
    /// Deletes any remaining nodes in the background. They would not expire, because the client
    /// keeps their session alive.
    fn drop(&mut self) {
        let Some(session) = self.session() else { return };
        let paths = self.paths.clone();
        let mut owner = Arc::clone(&session);
        let external = self.store.sessions.is_external();
        let reservation = self.reservation.take();
        session.spawn(async move {
            // An external session that is unreachable for this long has expired. Its driver never
            // reports that if the application's runtime has shut down.
            let deadline = Instant::now() + owner.timeout() * 2;
            loop {
                Session::follow(&mut owner);
                let cleared = match owner.ready().await {
                    Ok(()) => nodes::delete_claim_nodes(&owner, &paths).await,
                    Err(error) => Err(error),
                };
                match cleared {
                    _ if owner.is_terminated() => return,
                    Err(error) if can_retry_now(&error) => {
                        if external && Instant::now() >= deadline {
                            return;
                        }
                        retry_delay().await;
                    }
                    // The server is overloaded or has no quorum. Keep trying, because the node
                    // would block the lock until the session ends.
                    Err(error) if error.is_retryable() => sleep(CLEANUP_RETRY_DELAY).await,
                    Err(_) => break,
                    Ok(_) => return,
                }
            }
            // The orphaned node counts against the session's path quota until the session ends.
            if let Some(reservation) = reservation {
                reservation.forget();
            }
        });
    }
}
