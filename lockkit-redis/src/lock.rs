//! The public [`RedisLock`] type.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{
    Admin, AdminOps, Claim, ClaimOps, Contender, Core, DistributedLock, Result, Settings,
};

use crate::client::connector::Connector;
use crate::client::node::Node;
use crate::client::topology::Topology;
use crate::client::topology::cluster::Cluster;
use crate::client::topology::sentinel::Sentinels;
use crate::config::capabilities::capabilities;
use crate::config::options::RedisOptions;
use crate::config::{self, Config, Servers};
use crate::contender::redlock::RedlockBackend;
use crate::contender::redlock::contender::RedlockContender;
use crate::contender::single::SinglePrimaryBackend;
use crate::contender::single::contender::SingleContender;
use crate::format::namespace::Namespace;

/// Distributed locks in Redis: a standalone server, Sentinel, Cluster or Redlock.
///
/// Clones share the same connections and state.
///
/// - All deployments favour availability over consistency (AP). The capabilities state which
///   failures can produce two holders. Where fencing tokens are available, the protected resource
///   can use them to reject the older holder.
/// - With `wait_replicas`, a grant that too few replicas confirm in time is rolled back and
///   reported as an error. Renewals, detaching and a release with `min_hold` need the same
///   confirmation. This reduces the risk of losing a claim in a failover, but a replica without
///   the claim can still be promoted.
/// - Every key and channel starts with the prefix. A released lock leaves no data behind. One
///   permanent key records the server's restarts and failovers.
/// - After a restart or a failover, no lock is granted for [`RedisOptions::grace_period`].
/// - If a key is deleted manually, its holder is notified within TTL/3.
#[derive(Clone)]
pub struct RedisLock {
    backend: Arc<dyn Backend>,
}

impl RedisLock {
    /// Creates a client from a URL, without connecting.
    ///
    /// The URL is `redis://[user:password@]host[:port][/db]`, `rediss://…`,
    /// `redis+unix:///path`, `redis+sentinel://h1,h2,h3/name`, `redis+cluster://h1,h2` or
    /// `redlock://h1,h2,h3`. A scheme may start with `valkey` instead of `redis`.
    ///
    /// Its parameters are [`Settings::PARAMETERS`], the fields of [`RedisOptions`], `username`,
    /// `password`, `password_file`, `db`, `connect_timeout`, `tls`, `tls_ca`, `tls_cert`, `tls_key`
    /// and `tls_insecure`. Sentinel also accepts `sentinel_username`, `sentinel_password` and
    /// `sentinel_password_file`. The parameters of the `redis` crate are accepted too, as are the
    /// common ones of redis-py, Celery, go-redis, ioredis and Lettuce.
    ///
    /// # Errors
    /// [`Error::Configuration`](lockkit_core::Error::Configuration) if the hosts or parameters are
    /// invalid, or if a TLS file or password file cannot be read.
    pub fn from_url(url: &ConnectUrl) -> Result<Self> {
        Self::new(config::parse_url(url)?)
    }

    /// Creates a client with the address, credentials, database and TLS certificates of `client`,
    /// without connecting.
    ///
    /// ```
    /// # mod lockkit { pub use {lockkit_core::Settings, lockkit_redis::{self as redis, RedisLock}}; }
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = redis::Client::open("redis://localhost")?;
    /// let mut options = lockkit::redis::RedisOptions::default();
    /// options.fair = true;
    /// let lock = lockkit::RedisLock::from_client(&client, lockkit::Settings::default(), options)?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The lock opens its own connections, because a renewal that is queued after the application's
    /// commands could miss its deadline. A [credentials provider](Core::set_credentials_provider)
    /// replaces the credentials of `client`.
    ///
    /// If `client` has its own certificates, the `redis` crate needs the process-wide rustls
    /// `CryptoProvider`. The first connection installs a provider if there is none.
    ///
    /// # Errors
    /// [`Error::Configuration`](lockkit_core::Error::Configuration) if the prefix contains a brace
    /// or is too long.
    pub fn from_client(
        client: &redis::Client,
        settings: Settings,
        options: RedisOptions,
    ) -> Result<Self> {
        Self::new(Config::from_client(client, settings, options))
    }

    fn new(config: Config) -> Result<Self> {
        let Config { servers, connect, settings, options } = config;
        let namespace = Namespace::new(config::parse_prefix(&options.prefix)?, options.names);
        let core = Core::new(capabilities(&servers, &options), settings);
        core.set_connect_timeout(connect.connect_timeout);
        core.set_grace_period(options.grace_period);
        for warning in &connect.warnings {
            core.warn(*warning);
        }
        let connector = Arc::new(Connector::new(connect, &core)?);
        let topology = match servers {
            Servers::Single(address) => {
                Topology::Single(Node::new(address, Arc::clone(&connector)))
            }
            Servers::Sentinel { sentinels, master } => Topology::Sentinel(Arc::new(
                Sentinels::new(&sentinels, &master, Arc::clone(&connector)),
            )),
            Servers::Cluster(seeds) => {
                Topology::Cluster(Arc::new(Cluster::new(&seeds, Arc::clone(&connector))))
            }
            Servers::Redlock(addresses) => {
                let redlock = RedlockBackend::new(core, &addresses, &connector, namespace);
                return Ok(Self { backend: Arc::new(redlock) });
            }
        };
        let single = SinglePrimaryBackend::new(core, topology, connector, namespace, options);
        Ok(Self { backend: Arc::new(single) })
    }
}

impl fmt::Debug for RedisLock {
    /// Omits addresses and credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.core().capabilities().name;
        f.debug_struct("RedisLock").field("backend", &name).finish_non_exhaustive()
    }
}

#[async_trait]
impl DistributedLock for RedisLock {
    fn core(&self) -> &Core {
        self.backend.core()
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        Arc::clone(&self.backend).contend(claim)
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        Some(Arc::clone(&self.backend).admin(self.core()))
    }

    async fn disconnect(&self) {
        self.backend.disconnect().await;
    }
}

/// A deployment. With an enum, the compiler would prove that all of the client's state is `Sync` for
/// each `async_trait` method that holds a [`RedisLock`], also in applications.
trait Backend: Send + Sync {
    fn core(&self) -> &Core;
    fn contend(self: Arc<Self>, claim: Claim) -> Box<dyn Contender>;
    fn admin(self: Arc<Self>, core: &Core) -> Arc<dyn Admin>;
    fn disconnect(&self) -> BoxFuture<'_, ()>;
}

impl Backend for SinglePrimaryBackend {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(self: Arc<Self>, claim: Claim) -> Box<dyn Contender> {
        self.namespace.warn_if_encoded(&self.core, &claim.key);
        SingleContender::new(self, claim).into_contender()
    }

    fn admin(self: Arc<Self>, core: &Core) -> Arc<dyn Admin> {
        self.into_admin(core)
    }

    fn disconnect(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { self.client.close() })
    }
}

impl Backend for RedlockBackend {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(self: Arc<Self>, claim: Claim) -> Box<dyn Contender> {
        self.namespace.warn_if_encoded(&self.core, &claim.key);
        RedlockContender::new(self, claim).into_contender()
    }

    fn admin(self: Arc<Self>, core: &Core) -> Arc<dyn Admin> {
        self.into_admin(core)
    }

    fn disconnect(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.close())
    }
}
