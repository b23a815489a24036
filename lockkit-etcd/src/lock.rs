//! The public type of the backend, and its capabilities.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::support::{check_watermark, rejected};
use lockkit_core::url::{ConnectUrl, TlsFiles};
use lockkit_core::{
    Bare, Capabilities, Claim, Consistency, Contender, Core, Cursor, DistributedLock, Failover,
    Fencing, Holder, Key, LeaseKind, Member, Names, Page, Prefix, Result, Server, Settings, Which,
};

use crate::admin::baseline;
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
        let core = Core::new(capabilities(), settings);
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
    /// # Errors
    /// [`Error::Configuration`](lockkit_core::Error::Configuration) if the prefix is invalid.
    pub fn from_client(
        client: etcd_client::Client,
        settings: Settings,
        options: EtcdOptions,
    ) -> Result<Self> {
        let prefix = Prefix::new(&options.prefix)?;
        let core = Core::new(capabilities(), settings);
        Ok(Self::new(core, vec![Endpoint::external(client)], prefix, options.names))
    }

    fn new(core: Core, endpoints: Vec<Endpoint>, prefix: Prefix, names: Option<Names>) -> Self {
        Self { shared: Arc::new(Shared::new(core, endpoints, prefix, names)) }
    }

    /// Runs a request that is safe to repeat.
    async fn query<T, F>(&self, request: impl Fn(Arc<Shared>) -> F) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        self.core().run_with_retry(|| request(Arc::clone(&self.shared))).await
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
            Ok(keys) => Box::new(EtcdContender::new(Arc::clone(&self.shared), claim, keys)),
            Err(error) => rejected(&error),
        }
    }

    async fn ping(&self) -> Result<()> {
        self.query(|shared| async move { shared.ping().await }).await
    }

    async fn inspect(&self, key: &Key) -> Result<Option<Holder>> {
        self.query(|shared| {
            let key = key.clone();
            async move { shared.inspect(&key).await }
        })
        .await
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        self.query(|shared| {
            let (prefix, from) = (prefix.to_owned(), from.cloned());
            async move { shared.list(&prefix, from.as_ref()).await }
        })
        .await
    }

    async fn servers(&self) -> Result<Vec<Server>> {
        self.query(|shared| async move { shared.servers().await }).await
    }

    async fn members(&self) -> Result<Vec<Member>> {
        self.query(|shared| async move { shared.members().await }).await
    }

    fn bare(&self, key: Key) -> Bare {
        baseline::cycle(&self.shared, &key)
    }

    async fn force_release(&self, key: &Key, which: Which) -> Result<bool> {
        let (shared, key) = (Arc::clone(&self.shared), key.clone());
        self.core().run(async move { shared.force_release(&key, which).await }).await
    }

    async fn watermark(&self, name: &Key) -> Result<u64> {
        self.query(|shared| {
            let name = name.clone();
            async move { shared.watermark(&name).await }
        })
        .await
    }

    async fn raise_watermark(&self, name: &Key, value: u64) -> Result<()> {
        check_watermark(value)?;
        self.query(|shared| {
            let name = name.clone();
            async move { shared.raise_watermark(&name, value).await }
        })
        .await
    }

    async fn remove_watermark(&self, name: &Key) -> Result<bool> {
        self.query(|shared| {
            let name = name.clone();
            async move { shared.remove_watermark(&name).await }
        })
        .await
    }

    async fn list_watermarks(&self, prefix: &str) -> Result<Vec<Key>> {
        self.query(|shared| {
            let prefix = prefix.to_owned();
            async move { shared.list_watermarks(&prefix).await }
        })
        .await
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

fn capabilities() -> Capabilities {
    let mut capabilities =
        Capabilities::new("etcd", Consistency::Cp(GUARANTEE), LeaseKind::Expires);
    capabilities.smallest_ttl = Duration::from_secs(1);
    capabilities.fencing = Fencing::Strict;
    capabilities.has_one_fence_counter = true;
    capabilities.failover = Failover::Safe;
    capabilities.fair = true;
    capabilities.shared = true;
    capabilities.permits = true;
    capabilities.inspection = true;
    capabilities.forced_release = true;
    capabilities.push = true;
    capabilities.detach = true;
    capabilities.least_version = Some("3.4");
    capabilities
}

const GUARANTEE: &str = "never two holders if a majority of the members keep their data and no \
    leader that stalled for a TTL revokes live leases (seen before etcd 3.4.31 and 3.5.13); if a \
    key is deleted that way or manually, its holder is notified within TTL/3; restoring a snapshot \
    resets fencing tokens unless the revision is bumped";
