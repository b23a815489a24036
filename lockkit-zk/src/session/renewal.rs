//! Checks the nodes of many claims of one session with a single multi-read request.
//!
//! A batch has up to 256 claims. The TTL is the session timeout, and its last third is a margin: a
//! longer session would let a crashed holder outlast its TTL.

use std::time::Duration;

use lockkit_core::support::RenewalOps;
use lockkit_core::{BootInstant, Deadline, Lease, Result, SharedLease};
use zookeeper_client::{Client, Error as ZkError, MultiReadResult};

use super::quorum::SharedWrite;
use super::version::ServerVersion;

/// A multi-read returns each node's data, so a claim with a longer label is renewed individually.
/// The request needs no such limit: the path quota keeps it below `jute.maxbuffer`.
pub(crate) const MAX_BATCHED_LABEL_LEN: usize = 1024;

/// A claim's node that must still exist.
pub(crate) struct NodeCheck {
    /// A quorum write that was sent before the batch. The new lease starts at it.
    pub(crate) write: SharedWrite,
    pub(crate) path: String,
    pub(crate) czxid: i64,
    /// The id of the session that created the node.
    pub(crate) owner: i64,
}

/// Renews the claims of one session. Batches do not span sessions, so that a stalled connection
/// cannot delay the claims on another one.
pub(crate) struct BatchRenewer {
    pub(super) zk: Client,
    pub(super) lease: SharedLease,
    pub(super) version: ServerVersion,
}

impl BatchRenewer {
    async fn check(&self, checks: &[NodeCheck]) -> Result<Vec<Option<Lease>>, ZkError> {
        let mut request = self.zk.new_multi_reader();
        for check in checks {
            request.add_get_data(&check.path)?;
        }
        let nodes = request.commit().await.inspect_err(|error| self.version.observe(error))?;
        let mut leases = Vec::with_capacity(checks.len());
        for (check, node) in checks.iter().zip(nodes) {
            let proof = check.write.clone().await?;
            let exists =
                matches!(node, MultiReadResult::Data { stat, .. } if stat.czxid == check.czxid);
            let is_held = exists && proof.covers(check.owner);
            leases.push(is_held.then(|| lease(&self.zk, &self.lease, proof.sent)));
        }
        Ok(leases)
    }
}

impl RenewalOps for BatchRenewer {
    type Item = NodeCheck;

    /// Never fails. The individual renewal classifies errors, and retries at once after a lost
    /// connection.
    async fn renew_all(
        &self,
        checks: &[NodeCheck],
        _: Duration,
        deadline: Deadline,
    ) -> Result<Vec<Option<Lease>>> {
        Ok(match deadline.limit(self.check(checks)).await {
            Ok(Ok(leases)) => leases,
            _ => vec![None; checks.len()],
        })
    }
}

/// The lease of a claim whose node existed after a quorum write sent at `sent`.
///
/// It is valid for only two thirds of the timeout. Followers report session activity to the
/// leader periodically, so the leader may count the timeout from before `sent`.
pub(super) fn lease(zk: &Client, session: &SharedLease, sent: BootInstant) -> Lease {
    let timeout = zk.session_timeout();
    Lease::new(sent, timeout).with_validity(timeout * 2 / 3).on(session.clone())
}
