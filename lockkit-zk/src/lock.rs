//! The public lock type and its capabilities.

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

use crate::client::{Connector, SessionSource, tls};
use crate::config::{self, Config, ZkOptions};
use crate::contender::ZkContender;
use crate::session::pool::SessionPool;
use crate::store::Store;

/// A distributed lock client for a ZooKeeper server or ensemble.
///
/// Clones share their sessions.
///
/// - A lock is granted only after a majority of servers have committed the claim's node. The
///   fencing token is the id of that transaction (`czxid`), which strictly increases.
/// - Waiters are served in FIFO order across all clients.
/// - The TTL is the session timeout, which the server clamps to between 2 and 20 ticks by default.
///   A client's claims with the same TTL share a session, and are all lost when it ends.
/// - Without a successful renewal, a holder considers its lock held for two thirds of the TTL.
/// - A holder detects manual deletion of its node within TTL/3.
#[derive(Clone)]
pub struct ZkLock {
    pub(crate) store: Arc<Store>,
}

impl ZkLock {
    /// Creates a client for `zk://[user:password@]h1,h2,h3[/path]`, or `zks://…` for TLS. It
    /// connects on first use. `zookeeper:` is an alias of `zk:`.
    ///
    /// The URL accepts [`Settings::PARAMETERS`], the fields of [`ZkOptions`], `username`,
    /// `password`, `password_file`, `auth`, `connect_timeout`, `tls_ca`, `tls_cert` and `tls_key`.
    ///
    /// With `zks:`, the driver needs the process-wide rustls provider. The first connection installs
    /// aws-lc-rs if there is none, so install your own provider before using the client.
    ///
    /// # Errors
    /// Returns [`Error::Configuration`](lockkit_core::Error::Configuration) if the URL has no
    /// servers or an invalid parameter, or if a TLS or password file cannot be read.
    pub fn from_url(url: &ConnectUrl) -> Result<Self> {
        let Config { mut servers, root, connect, settings, options } = config::parse(url)?;
        let core = Core::new(capabilities(&options), settings);
        // An unresponsive server uses up `connect_timeout`, so a request must outlast that even if
        // it is slightly shorter than `op_timeout`.
        let minimum = core.op_timeout() + Duration::from_millis(1);
        let leaves_little_time = |timeout: &Duration| *timeout > core.op_timeout() / 2;
        let connect_timeout = connect.connect_timeout.filter(leaves_little_time);
        core.set_connect_timeout(connect_timeout.map(|timeout| timeout.max(minimum)));
        if connect.tls.is_some() {
            for warning in tls::remove_invalid_hosts(&mut servers)? {
                core.warn(warning);
            }
        }
        let connector = Arc::new(Connector::new(&servers, connect, core.clone())?);
        Self::new(core, SessionSource::Servers(connector), &root, options)
    }

    /// Creates a client that uses the application's existing session. Sends no requests.
    ///
    /// Prefer [`from_url`](Self::from_url) unless you need a setting that a URL cannot express,
    /// such as Kerberos. An existing session has these limitations:
    ///
    /// - Its timeout overrides the TTL of every claim.
    /// - It cannot be replaced, so every acquire fails after it ends.
    /// - Its connection runs on the runtime that created `client`. Blocking that runtime stops
    ///   renewals, and shutting it down loses all locks.
    ///
    /// The node paths of this client's claims may total 512 KiB, about 5,000 claims with short
    /// keys. Further acquires fail with [`Error::Unavailable`](lockkit_core::Error::Unavailable)
    /// until a claim is released.
    ///
    /// # Errors
    /// Returns [`Error::Configuration`](lockkit_core::Error::Configuration) if the prefix is
    /// invalid.
    pub fn from_client(
        client: zookeeper_client::Client,
        settings: Settings,
        options: ZkOptions,
    ) -> Result<Self> {
        let core = Core::new(capabilities(&options), settings);
        Self::new(core, SessionSource::External(client), "", options)
    }

    fn new(core: Core, source: SessionSource, root: &str, options: ZkOptions) -> Result<Self> {
        let sessions = SessionPool::new(source, core.settings().ttl);
        Ok(Self { store: Arc::new(Store::new(core, sessions, root, options)?) })
    }
}

impl fmt::Debug for ZkLock {
    /// Omits addresses and credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZkLock").finish_non_exhaustive()
    }
}

#[async_trait]
impl DistributedLock for ZkLock {
    fn core(&self) -> &Core {
        &self.store.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        self.store.warn_if_encoded(&claim.key);
        match self.store.lock_path(&claim.key) {
            Ok(lock) => ZkContender::new(Arc::clone(&self.store), claim, lock).into_contender(),
            Err(error) => rejected(claim, &error),
        }
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        Some(Arc::clone(&self.store).into_admin(self.core()))
    }

    async fn disconnect(&self) {
        let store = Arc::clone(&self.store);
        let timeout = self.core().op_timeout();
        let closed = self.store.sessions.close();
        // The process may exit next, so wait for the servers to acknowledge the close.
        let close = async move {
            let _ = tokio::time::timeout(timeout, closed).await;
            *store.baseline_session.lock().await = None;
            Ok(())
        };
        let _ = self.core().run(close).await;
    }
}

const CONSISTENCY: &str = "mutual exclusion holds as long as a majority of servers keep their \
                           committed writes; a holder detects manual deletion of its node within \
                           TTL/3";

fn capabilities(options: &ZkOptions) -> Capabilities {
    let mut capabilities =
        Capabilities::new("zookeeper", Consistency::Cp(CONSISTENCY), LeaseKind::Session);
    capabilities.distributed = true;
    capabilities.smallest_ttl = Duration::from_secs(1);
    capabilities.fencing = Fencing::Strict;
    capabilities.has_one_fence_counter = true;
    capabilities.failover = Failover::Safe;
    capabilities.fair = true;
    // A follower does not list the queue again, and would miss a foreign recipe that has joined it since.
    capabilities.forms_chains =
        !options.names.unwrap_or_default().suggests_sharing(&options.prefix);
    capabilities.shared = true;
    capabilities.permits = true;
    capabilities.inspection = true;
    capabilities.forced_release = true;
    capabilities.push = true;
    capabilities.min_version = Some("3.5");
    capabilities
}
