//! Resources that the claims of one client share: leases and key suffixes.
//!
//! Claims with the same TTL share a lease, because a lease per claim would slow every acquire. Each
//! claim still has its own key. Go's mutex instead names its key after the lease, so two mutexes of
//! one session can hold the same lock.

mod batch;
mod keep_alive;
mod lease;
pub(crate) mod proxy;
mod quorum;
mod suffix;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{LeaseGrantResponse, ResponseHeader};
use lockkit_core::support::{Mutex, RenewalBatcher};
use lockkit_core::{BootInstant, Deadline, Error, Result};
use tokio::time;

use crate::client::{CallError, Endpoints, Response};
use crate::error::missing_field;
use batch::BatchRenewer;
pub(crate) use batch::HeldKey;
pub(crate) use lease::{LeaseRef, ServerLease};
pub(crate) use quorum::{Acknowledgement, LastQuorum};
pub(crate) use suffix::{KeySuffix, KeySuffixPool};

const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The leases of one client: at most one open lease per TTL, and older ones until they end.
pub(crate) struct Leases {
    endpoints: Arc<Endpoints>,
    pub(crate) quorum: Arc<LastQuorum>,
    pub(crate) renewals: RenewalBatcher<BatchRenewer>,
    /// Keyed by the requested TTL in seconds.
    groups: Mutex<HashMap<i64, Arc<TtlGroup>>>,
}

#[derive(Debug, Default)]
struct TtlGroup {
    /// Only the last lease can be open.
    leases: Mutex<Vec<Arc<ServerLease>>>,
    /// Makes concurrent claims share one grant request.
    granting: tokio::sync::Mutex<()>,
}

impl Leases {
    pub(crate) fn new(endpoints: Arc<Endpoints>) -> Self {
        let quorum = Arc::default();
        let renewer =
            BatchRenewer { endpoints: Arc::clone(&endpoints), quorum: Arc::clone(&quorum) };
        let renewals = endpoints.core.renewal_batcher(renewer);
        Self { endpoints, quorum, renewals, groups: Mutex::default() }
    }

    /// Adds a claim to the open lease with this TTL, requesting a new lease if there is none.
    pub(crate) async fn join(&self, ttl: Duration, deadline: Deadline) -> Result<LeaseRef> {
        let seconds = whole_seconds(ttl);
        let group = Arc::clone(self.groups.lock().entry(seconds).or_default());
        if let Some(lease_ref) = group.join(self.endpoints.expected_latency()) {
            return Ok(lease_ref);
        }
        let _guard = deadline.limit(group.granting.lock()).await.map_err(|_| {
            let timeout = deadline.timeout();
            Error::unavailable(format!("etcd did not grant a lease within {timeout:.1?}"))
        })?;
        match group.join(self.endpoints.expected_latency()) {
            Some(lease_ref) => Ok(lease_ref),
            None => self.grant(&group, seconds, deadline).await,
        }
    }

    /// Returns the ID of a new lease that is neither shared nor extended, and the current Raft term.
    pub(crate) async fn grant_dedicated(
        &self,
        ttl: Duration,
        deadline: Deadline,
    ) -> Result<(i64, u64)> {
        let granted = self.request_grant(whole_seconds(ttl), deadline).await?.value;
        Ok((granted.id(), granted.header().map_or(0, ResponseHeader::raft_term)))
    }

    async fn request_grant(
        &self,
        seconds: i64,
        deadline: Deadline,
    ) -> Result<Response<LeaseGrantResponse>, CallError> {
        // Each copy of the request creates its own lease. Unused ones expire.
        let grant = |client: Arc<etcd_client::Client>| async move {
            client.lease_client().grant(seconds, None).await
        };
        self.endpoints.call(deadline, grant).await
    }

    async fn grant(&self, group: &TtlGroup, seconds: i64, deadline: Deadline) -> Result<LeaseRef> {
        let result = self.request_grant(seconds, deadline).await;
        if result.as_ref().is_err_and(CallError::is_out_of_space) {
            group.leases.lock().iter().for_each(|lease| lease.restart_grace_period());
        }
        let granted = result?;
        self.quorum.record(Acknowledgement::new(granted.sent, granted.value.header()));
        let ttl = u64::try_from(granted.value.ttl()).unwrap_or_default();
        if ttl == 0 {
            return Err(missing_field("the TTL of a lease").into());
        }
        let ttl = Duration::from_secs(ttl);
        let quorum = Arc::clone(&self.quorum);
        let lease = ServerLease::new(granted.value.id(), ttl, granted.sent, quorum);
        let lease_ref = lease.join(BootInstant::now()).ok_or_else(|| {
            Error::unavailable("etcd's lease grant took most of the TTL; increase `ttl`")
        });
        let mut leases = group.leases.lock();
        leases.retain(|lease| !lease.has_ended());
        leases.push(Arc::clone(&lease));
        drop(leases);
        tokio::spawn(keep_alive::run(lease, Arc::clone(&self.endpoints)));
        lease_ref
    }

    /// All leases that are not known to have ended.
    fn all(&self) -> Vec<Arc<ServerLease>> {
        let groups: Vec<_> = self.groups.lock().values().cloned().collect();
        let leases = groups.iter().flat_map(|group| group.leases.lock().clone());
        leases.filter(|lease| !lease.has_ended()).collect()
    }

    /// Closes all leases, and waits until the unused ones are revoked. Each of the others is
    /// revoked after its last claim is released.
    pub(crate) async fn close(&self, timeout: Duration) {
        let all = self.all();
        for lease in &all {
            lease.close();
        }
        let revoked = async {
            while all.iter().any(|lease| lease.is_empty() && !lease.has_ended()) {
                time::sleep(CLOSE_POLL_INTERVAL).await;
            }
        };
        let _ = time::timeout(timeout, revoked).await;
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        // The keep-alive tasks outlive this value and revoke the leases.
        for lease in self.all() {
            lease.close();
        }
    }
}

impl TtlGroup {
    fn join(&self, latency: Duration) -> Option<LeaseRef> {
        let leases = self.leases.lock();
        let lease = leases.last()?;
        let now = BootInstant::now();
        lease.close_if_stalled(now, latency);
        lease.join(now)
    }
}

/// Rounds up, because etcd TTLs are whole seconds and a lease must not be shorter than requested.
fn whole_seconds(ttl: Duration) -> i64 {
    let up = u64::from(ttl.subsec_nanos() > 0);
    i64::try_from(ttl.as_secs() + up).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_are_rounded_up() {
        for (millis, seconds) in [(1000, 1), (1001, 2), (29_999, 30), (30_000, 30)] {
            assert_eq!(whole_seconds(Duration::from_millis(millis)), seconds);
        }
    }
}
