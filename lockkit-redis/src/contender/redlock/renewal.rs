//! Renews many exclusive claims with one script call per instance.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{Outcome, RenewalOps};
use lockkit_core::{BootInstant, Deadline, Lease, Result};

use super::fan_out::{FanOut, majority};
use super::instance::Instance;
use super::quorum_error;
use super::state::QuorumState;
use crate::client::node::ConnectionRole;
use crate::client::request::Request;
use crate::error::BackendError;
use crate::format::reply;

pub(super) struct BatchRenewer {
    pub(super) instances: Vec<Arc<Instance>>,
}

impl RenewalOps for BatchRenewer {
    type Item = Arc<QuorumState>;

    async fn renew_all(
        &self,
        claims: &[Arc<QuorumState>],
        ttl: Duration,
        deadline: Deadline,
    ) -> Result<Vec<Option<Lease>>> {
        let sent = BootInstant::now();
        let majority = majority(self.instances.len());
        let batch = claims.to_vec();
        let mut results = FanOut::retrying(&self.instances, deadline, move |instance| {
            extend(instance, batch.clone(), ttl, deadline)
        });

        let mut votes = vec![0; claims.len()];
        let mut responses = 0;
        let mut failed = Vec::new();
        while responses < majority {
            match results.next().await {
                Some((_, Ok(extended))) => {
                    responses += 1;
                    extended.into_iter().for_each(|claim| votes[claim] += 1);
                }
                Some((index, Err(error))) => failed.push((index, error)),
                None => return Err(quorum_error(&self.instances, &failed, majority)),
            }
        }

        // One lost claim must not make the rest of the batch wait for an unresponsive instance.
        let minority = deadline.at_most(deadline.short_delay());
        while votes.iter().any(|&votes| votes < majority)
            && let Ok(Some((_, extended))) = minority.limit(results.next()).await
        {
            extended.into_iter().flatten().for_each(|claim| votes[claim] += 1);
        }

        let lease = |votes| (votes >= majority).then(|| Lease::new(sent, ttl));
        Ok(votes.into_iter().map(lease).collect())
    }
}

/// Extends `claims` on one instance, and returns the indexes of those that it votes for.
async fn extend(
    instance: Arc<Instance>,
    claims: Vec<Arc<QuorumState>>,
    ttl: Duration,
    deadline: Deadline,
) -> Result<Vec<usize>, BackendError> {
    let is_valid = |claim: &usize| claims[*claim].is_vote_valid(instance.index);
    let listed: Vec<_> = (0..claims.len()).filter(is_valid).collect();
    let items = listed.iter().map(|&claim| (claims[claim].keys.base(), claims[claim].token));
    let request = Request::renew_batch(items, ttl);
    let response = instance.call(ConnectionRole::Renewal, &request, deadline).await?;
    let applied = reply::each_applied(&response.first(), listed.len())
        .map_err(|error| BackendError::from_error(&error, Outcome::Unknown))?;
    let extended = listed.into_iter().zip(applied).filter_map(|(claim, ok)| ok.then_some(claim));
    // An attempt from a failed round may have completed and triggered a release.
    Ok(extended.filter(is_valid).collect())
}
