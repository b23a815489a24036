//! The public type of the backend, and its capabilities.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::support::rejected;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{
    Admin, AdminOps, Capabilities, Claim, ClaimOps, Consistency, Contender, Core, DistributedLock,
    Failover, Fencing, LeaseKind, Result, Settings,
};

use crate::client::{Client, Connector};
use crate::config::{self, Config, K8sOptions};
use crate::contender::K8sContender;
use crate::shared::Shared;

/// Exclusive locks on the Leases of one Kubernetes namespace. Clones share connections.
///
/// - Every write is a compare-and-swap. The fencing token is the `resourceVersion` of the grant,
///   which strictly increases.
/// - No client's wall clock decides an expiry.
/// - A release deletes the Lease, unless another program created it.
/// - If a holder's Lease is deleted or cleared externally, the holder is notified within TTL/3.
#[derive(Clone)]
pub struct K8sLock {
    shared: Arc<Shared>,
}

impl K8sLock {
    /// Creates a client for `k8s://NAMESPACE`, or `k8s:` for the current namespace. It connects on
    /// first use.
    ///
    /// The server and the credentials come from the first of these that is set: the `kubeconfig`
    /// parameter, `KUBECONFIG`, the pod's service account, and `~/.kube/config`. This call blocks
    /// while it reads them, which includes running a kubeconfig's credential plugin for up to 30 s.
    ///
    /// The URL accepts [`Settings::PARAMETERS`], `prefix`, `names` and `clock_skew` (see
    /// [`K8sOptions`]), `kubeconfig` and `context`.
    ///
    /// # Errors
    /// [`Error::Configuration`](lockkit_core::Error::Configuration) if the URL is invalid or the
    /// credentials cannot be loaded, or [`Error::Unavailable`](lockkit_core::Error::Unavailable) if the
    /// plugin times out.
    pub fn from_url(url: &ConnectUrl) -> Result<Self> {
        let Config { source, settings, options } = config::parse(url)?;
        let core = Core::new(capabilities(), settings);
        let client = Client::new(core.clone(), Connector::new(source, core.clone())?);
        Ok(Self { shared: Arc::new(Shared::new(core, client, options)?) })
    }

    /// Uses the application's client. Sends no request.
    ///
    /// `client` runs on the runtime that created it: renewals stop while that runtime is blocked,
    /// and all locks are lost if it shuts down. [`from_url`](Self::from_url) avoids this.
    ///
    /// Create `client` with `default_retry = false`. Its retries are safe, but they use up
    /// `op_timeout`, and a repeated release can be reported as a lost lock.
    ///
    /// # Errors
    /// [`Error::Configuration`](lockkit_core::Error::Configuration) if an option is invalid.
    pub fn from_client(
        client: kube::Client,
        settings: Settings,
        options: K8sOptions,
    ) -> Result<Self> {
        let core = Core::new(capabilities(), settings);
        let client = Client::external(core.clone(), client);
        Ok(Self { shared: Arc::new(Shared::new(core, client, options)?) })
    }
}

impl fmt::Debug for K8sLock {
    /// Omits addresses and credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("K8sLock").finish_non_exhaustive()
    }
}

#[async_trait]
impl DistributedLock for K8sLock {
    fn core(&self) -> &Core {
        &self.shared.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        match self.shared.locks.name(&claim.key) {
            Ok(name) => K8sContender::new(Arc::clone(&self.shared), claim, name).into_contender(),
            Err(error) => rejected(claim, &error),
        }
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        Some(Arc::clone(&self.shared).into_admin(self.core()))
    }

    async fn disconnect(&self) {
        let shared = Arc::clone(&self.shared);
        let close = async move {
            // Otherwise a short-lived process would never delete an expired Lease.
            let _ = tokio::time::timeout(shared.core.op_timeout(), shared.sweeper.idle()).await;
            shared.leases.client.close();
            Ok(())
        };
        // This fails in a forked child, whose connections belong to the parent.
        let _ = self.core().run(close).await;
    }
}

fn capabilities() -> Capabilities {
    let mut capabilities = Capabilities::new("k8s", Consistency::Cp(GUARANTEE), LeaseKind::Expires);
    capabilities.distributed = true;
    capabilities.smallest_ttl = Duration::from_secs(1);
    capabilities.fencing = Fencing::Strict;
    capabilities.has_one_fence_counter = true;
    capabilities.failover = Failover::Safe;
    capabilities.inspection = true;
    capabilities.forced_release = true;
    capabilities.push = true;
    capabilities.detach = true;
    capabilities.min_version = Some("1.33");
    capabilities
}

const GUARANTEE: &str = "never two holders if the cluster's etcd keeps its data, and the clocks of \
    the API servers differ or step forward by less than `clock_skew`; if another program deletes or \
    clears a Lease, its holder is notified within TTL/3; restoring a backup resets fencing tokens \
    unless the revision is bumped";
