//! Renews many exclusive claims on one primary with one script call.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{Outcome, RenewalOps};
use lockkit_core::{BootInstant, Deadline, Lease, Result, Token};

use crate::client::Client;
use crate::client::node::ConnectionRole;
use crate::client::request::Request;
use crate::format::reply;

pub(super) struct BatchRenewer(pub(super) Arc<Client>);

impl RenewalOps for BatchRenewer {
    /// A base key and a claim token.
    type Item = (Arc<[u8]>, Token);

    async fn renew_all(
        &self,
        claims: &[Self::Item],
        ttl: Duration,
        deadline: Deadline,
    ) -> Result<Vec<Option<Lease>>> {
        let request = Request::renew_batch(claims.iter().map(|(key, token)| (key, *token)), ttl);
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
