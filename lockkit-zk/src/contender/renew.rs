//! Renews a lease by proving that the session is alive and still owns the claim's node.

use lockkit_core::{BootInstant, Renewal, Result};

use super::{Node, ZkContender};
use crate::client::{pipelined, retry_delay};
use crate::error::{RequestResult, can_retry_now, classify};

/// A renewal reuses a quorum write younger than the session timeout divided by this value, which is
/// half a renewal period. Claims that share a write are next renewed at the same time, so they
/// converge on one write per period.
const RENEWAL_REUSE_DIVISOR: u32 = 6;

impl ZkContender {
    pub(super) async fn renew_with_retries(&mut self) -> Result<Renewal> {
        loop {
            let Some(session) = self.session() else { return Ok(Renewal::Gone) };
            let Some(node) = &self.node else { return Ok(Renewal::Gone) };
            match self.verify(node).await {
                Ok(Some(sent)) => return Ok(Renewal::Extended(session.lease(sent))),
                Ok(None) => {
                    self.node = None;
                    return Ok(Renewal::Gone);
                }
                Err(error) if can_retry_now(&error) => retry_delay().await,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the start of a new lease, or `None` if `node` is gone or its session was replaced.
    async fn verify(&self, node: &Node) -> RequestResult<Option<BootInstant>> {
        let (session, path) = (&node.session, self.paths.path(&node.name));
        session.ready().await?;
        let write = self.store.quorum_write(session, session.timeout() / RENEWAL_REUSE_DIVISOR);
        let (proof, stat) = pipelined(write, session.zk.check_stat(&path)).await;
        let proof = proof.map_err(|error| classify(&path, error))?;
        let stat = stat.map_err(|error| classify(&path, error))?;
        let exists = stat.is_some_and(|stat| stat.czxid == node.czxid);
        Ok((exists && proof.covers(node.owner)).then_some(proof.sent))
    }
}
