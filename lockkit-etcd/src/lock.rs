//! The public type of the backend, and its capabilities.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::support::rejected;
use lockkit_core::url::{ConnectUrl, TlsFiles};
use lockkit_core::{
    Admin, AdminOps, Capabilities, Claim, ClaimOps, Consistency, Contender, Core, DistributedLock,
    Failover, Fencing, LeaseKind, Names, Prefix, Result, Settings,
};

use crate::client::{Connector, Endpoint};
use crate::config::{self, Config, EtcdOptions};
use crate::contender::EtcdContender;
use crate::shared::Shared;

/// Distributed locks on an etcd server or cluster. Clones share connections and leases.
///
/// - Every grant is committed by a majority. The fencing token is the create revision of the
///   claim's key, which strictly increases.
/// - Waiters are served in FIFO order across all clients.
/// - A client's claims with the same TTL share one lease. After the client is closed or dropped,
///   the lease is revoked when its last claim is released.
/// - TTLs are rounded up to whole seconds, and etcd grants at least 1.5 times its election timeout.
/// - If a holder's key is deleted externally, the holder is notified within TTL/3.
#[derive(Clone)]
pub struct EtcdLock {
    shared: Arc<Shared>,
}

impl EtcdLock {
    /// Creates a client for `etcd://[user:password@]h1,h2,h3`, or `etcds://…` for TLS. It connects
    /// on first use.
    ///
    /// The URL accepts [`Settings::PARAMETERS`], the fields of [`EtcdOptions`], `username`,
    /// `password`, `password_file`, `connect_timeout`, `tls_ca`, `tls_cert`, `tls_key` and
    /// `tls_insecure`.
    ///
    /// # Errors
    /// [`Error::Configuration`](lockkit_core::Error::Configuration) if the URL has no host or an
    /// invalid parameter, or if a TLS or password file cannot be read.
    pub fn from_url(url: &ConnectUrl) -> Result<Self> {
        let Config { servers, connect, settings, options } = config::parse(url)?;
        let prefix = Prefix::new(&options.prefix)?;
        let core = Core::new(capabilities(options.names), settings);
        core.set_connect_timeout(connect.connect_timeout);
        if connect.tls_insecure {
            core.warn(TlsFiles::UNVERIFIED);
        }
        let connector = Arc::new(Connector::new(connect, core.clone())?);
        let endpoints =
            servers.into_iter().map(|server| Endpoint::new(server, Arc::clone(&connector)));
        Ok(Self::new(core, endpoints.collect(), prefix, options.names))
    }

    /// Uses the connection of an existing etcd client. Sends no request.
    ///
    /// The connection runs on the runtime that created `client`: renewals stop while that runtime
    /// is blocked, and all locks are lost if it shuts down. A client with several endpoints also
    /// keeps sending requests to those that are down. [`from_url`](Self::from_url) avoids both
    /// problems.
    ///
    /// Configure `client` with a connect timeout, `with_require_leader(true)` and, if it
    /// authenticates, `with_auto_token_refresh(true)`.
    ///
    /// Do not mix members and gRPC proxies in `client`. Its load balancer can hide the proxy, and a holder
    /// may then consider an expired lock held.
    ///
    /// # Errors
    /// [`Error::Configuration`](lockkit_core::Error::Configuration) if the prefix is invalid.
    pub fn from_client(
        client: etcd_client::Client,
        settings: Settings,
        options: EtcdOptions,
    ) -> Result<Self> {
        let prefix = Prefix::new(&options.prefix)?;
        let core = Core::new(capabilities(options.names), settings);
        Ok(Self::new(core, vec![Endpoint::external(client)], prefix, options.names))
    }

    fn new(core: Core, endpoints: Vec<Endpoint>, prefix: Prefix, names: Option<Names>) -> Self {
        Self { shared: Arc::new(Shared::new(core, endpoints, prefix, names)) }
    }
}

impl fmt::Debug for EtcdLock {
    /// Omits addresses and credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdLock").finish_non_exhaustive()
    }
}

#[async_trait]
impl DistributedLock for EtcdLock {
    fn core(&self) -> &Core {
        &self.shared.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        self.shared.warn_if_encoded(&claim.key);
        match self.shared.keys(&claim.key) {
            Ok(keys) => EtcdContender::new(Arc::clone(&self.shared), claim, keys).into_contender(),
            Err(error) => rejected(claim, &error),
        }
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        Some(Arc::clone(&self.shared).into_admin(self.core()))
    }

    async fn disconnect(&self) {
        let shared = Arc::clone(&self.shared);
        let close = async move {
            shared.leases.close(shared.core.op_timeout()).await;
            shared.endpoints.close();
            Ok(())
        };
        // This fails in a forked child, whose leases belong to the parent.
        let _ = self.core().run(close).await;
    }
}

fn capabilities(names: Option<Names>) -> Capabilities {
    let mut capabilities =
        Capabilities::new("etcd", Consistency::Cp(GUARANTEE), LeaseKind::Expires);
    capabilities.distributed = true;
    capabilities.smallest_ttl = Duration::from_secs(1);
    capabilities.fencing = Fencing::Strict;
    capabilities.has_one_fence_counter = true;
    // Raw names can nest, so different keys can be claims on one lock.
    capabilities.forms_batches = names != Some(Names::Raw);
    capabilities.forms_chains = true;
    capabilities.failover = Failover::Safe;
    capabilities.fair = true;
    capabilities.shared = true;
    capabilities.permits = true;
    capabilities.inspection = true;
    capabilities.forced_release = true;
    capabilities.push = true;
    capabilities.detach = true;
    capabilities.min_version = Some("3.4");
    capabilities
}

const GUARANTEE: &str = "never two holders if a majority of the members keep their data and no \
    leader that stalled for a TTL revokes live leases (seen before etcd 3.4.31 and 3.5.13); if a \
    key is deleted that way or manually, its holder is notified within TTL/3; restoring a snapshot \
    resets fencing tokens unless the revision is bumped";
