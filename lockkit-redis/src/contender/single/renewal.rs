//! Renews many exclusive claims on one primary with one script call.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::support::{Outcome, RenewBatch};
use lockkit_core::{BootInstant, Lease, Result, Token};

use crate::client::Client;
use crate::client::node::ConnectionRole;
use crate::client::request::Request;
use crate::format::reply;

pub(super) struct BatchRenewer(pub(super) Arc<Client>);

#[async_trait]
impl RenewBatch for BatchRenewer {
    /// A base key and a claim token.
    type Item = (Arc<[u8]>, Token);

    async fn renew_batch(
        &self,
        claims: &[Self::Item],
        ttl: Duration,
        timeout: Duration,
    ) -> Result<Vec<Option<Lease>>> {
        let request = Request::renew_batch(claims.iter().map(|(key, token)| (key, *token)), ttl);
        let deadline = self.0.core.deadline_for_ttl(ttl, timeout);
        let sent = BootInstant::now();
        let extended = match self.0.call(0, ConnectionRole::Renewal, &request, deadline).await {
            Ok(response) => reply::each_applied(&response.first(), claims.len())?,
            // The server may accept each key on its own, as a cluster node does.
            Err(error) if error.outcome == Outcome::Rejected => vec![false; claims.len()],
            Err(error) => return Err(error.into()),
        };
        Ok(extended.into_iter().map(|extended| extended.then(|| Lease::new(sent, ttl))).collect())
    }
}
