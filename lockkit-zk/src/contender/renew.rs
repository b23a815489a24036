//! Renews a lease by proving that the session is alive and still owns the claim's node.

use std::time::Duration;

use lockkit_core::{BootInstant, Deadline, Renewal, Result};

use super::{Node, ZkContender};
use crate::client::pipelined;
use crate::error::{RequestResult, classify};
use crate::format::encode_label;
use crate::session::Session;
use crate::session::quorum::SharedWrite;
use crate::session::renewal::{MAX_BATCHED_LABEL_LEN, NodeCheck};
use crate::store::Retries;

/// A scheduled renewal reuses a quorum write younger than the session timeout divided by this value,
/// which is half a renewal period. Claims that share a write are next renewed at the same time, so
/// they converge on one write per period.
const RENEWAL_REUSE_DIVISOR: u32 = 6;

/// Times that differ by less than the session timeout divided by this value count as simultaneous.
const TOLERANCE_DIVISOR: u32 = 32;

impl ZkContender {
    /// Renews together with the session's other claims where possible.
    pub(super) async fn renew_in_batch(&mut self, deadline: Deadline) -> Result<Renewal> {
        let Some(session) = self.session_or_report_loss() else { return Ok(Renewal::Gone) };
        let Some(node) = &self.node else { return Ok(Renewal::Gone) };
        self.store.acls.poll_parent(&session.zk);
        let has_long_label =
            encode_label(self.claim.label.as_deref()).len() > MAX_BATCHED_LABEL_LEN;
        if has_long_label || session.ready().await.is_err() || session.version.is_before_3_6() {
            // Boxed to keep the futures of batched renewals small.
            return Box::pin(self.renew_individually()).await;
        }

        let check = NodeCheck {
            write: self.renewal_write(&session),
            path: self.paths.path(&node.name),
            czxid: node.czxid,
            owner: node.owner,
        };
        let ttl = session.timeout();
        session.renewals.renew_by(check, ttl, deadline, || self.renew_individually()).await
    }

    async fn renew_individually(&mut self) -> Result<Renewal> {
        let mut retries = Retries::default();
        loop {
            let Some(session) = self.session_or_report_loss() else { return Ok(Renewal::Gone) };
            let Some(node) = &self.node else { return Ok(Renewal::Gone) };
            match self.verify(node).await {
                Ok(Some(sent)) => return Ok(Renewal::Extended(session.lease(sent))),
                Ok(None) => {
                    self.node = None;
                    return Ok(Renewal::Gone);
                }
                Err(error) if retries.prepare(&self.store, &error).await => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the start of a new lease, or `None` if `node` is gone or its session was replaced.
    async fn verify(&self, node: &Node) -> RequestResult<Option<BootInstant>> {
        let session = &node.session;
        let path = self.paths.path(&node.name);
        session.ready().await?;
        let write = self.renewal_write(session);
        let (proof, stat) = pipelined(write, session.zk.check_stat(&path)).await;
        let proof = proof.map_err(|error| classify(&path, error))?;
        let stat = stat.map_err(|error| classify(&path, error))?;
        let exists = stat.is_some_and(|stat| stat.czxid == node.czxid);
        Ok((exists && proof.covers(node.owner)).then_some(proof.sent))
    }

    fn renewal_write(&self, session: &Session) -> SharedWrite {
        let lease_age = self.lease_start.map_or(Duration::MAX, |at| BootInstant::now().since(at));
        self.store.quorum_write(session, max_write_age(session.timeout(), lease_age))
    }
}

/// How old the quorum write of a renewal may be. Renewals are scheduled for a third of the timeout.
/// One at another time may come from `Guard::extend`, whose lease must start about now.
fn max_write_age(timeout: Duration, lease_age: Duration) -> Duration {
    let tolerance = timeout / TOLERANCE_DIVISOR;
    if lease_age.abs_diff(timeout / 3) < tolerance {
        timeout / RENEWAL_REUSE_DIVISOR
    } else {
        // A write from before the current lease would shorten it.
        tolerance.min(lease_age)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_scheduled_renewal_reuses_an_old_write() {
        let seconds = Duration::from_secs;
        for (lease_age, expected) in [(1, 1), (10, 3), (31, 16), (33, 16), (40, 3)] {
            assert_eq!(max_write_age(seconds(96), seconds(lease_age)), seconds(expected));
        }
    }
}
