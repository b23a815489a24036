//! A client's shared state, and the node operations that `contender` and `admin` both use.

mod containers;
mod last_seen;
pub(crate) mod nodes;
mod retries;

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::redact;
use lockkit_core::{Core, Key, Names, Prefix, Result};
use zookeeper_client::{Acls, CreateMode, Error as ZkError};

use self::containers::Containers;
use self::last_seen::LastSeen;
pub(crate) use self::retries::Retries;
use crate::acl::NodeAcls;
use crate::config::ZkOptions;
use crate::error::{RequestResult, access_denied, classify_create};
use crate::format::names::Namespace;
use crate::session::Session;
use crate::session::pool::SessionPool;
use crate::session::quorum::SharedWrite;

/// The state shared by all claims and administrative requests of one `ZkLock`.
pub(crate) struct Store {
    pub(crate) core: Core,
    pub(crate) sessions: Arc<SessionPool>,
    pub(crate) namespace: Namespace,
    /// A separate session for the benchmark baseline, opened on first use.
    pub(crate) baseline_session: tokio::sync::Mutex<Option<zookeeper_client::Client>>,
    pub(crate) containers: Containers,
    /// The result of the first comparison of the URL's hosts.
    pub(crate) comparison: tokio::sync::OnceCell<Comparison>,
    pub(crate) acls: Arc<NodeAcls>,
    pub(crate) last_seen: LastSeen,
    options: ZkOptions,
}

/// The hosts of the URL that are not known to share this client's data.
#[derive(Debug, Clone, Default)]
pub(crate) struct Comparison {
    pub(crate) separate: Vec<String>,
    /// Those that could not be compared.
    pub(crate) unknown: Vec<String>,
}

impl Store {
    pub(crate) fn new(
        core: Core,
        sessions: Arc<SessionPool>,
        root: &str,
        options: ZkOptions,
    ) -> Result<Self> {
        let namespace = Namespace::new(root, &Prefix::new(&options.prefix)?, options.layout)?;
        let has_raw_names = options.names == Some(Names::Raw);
        let acls = NodeAcls::new(core.clone(), namespace.clone(), has_raw_names, &options.acl);
        Ok(Self {
            core,
            sessions,
            namespace,
            baseline_session: Default::default(),
            containers: Default::default(),
            comparison: Default::default(),
            acls,
            last_seen: Default::default(),
            options,
        })
    }

    pub(crate) fn has_raw_names(&self) -> bool {
        self.options.names == Some(Names::Raw)
    }

    /// The path of the lock node for `key`. Fails if a raw name cannot be stored.
    pub(crate) fn lock_path(&self, key: &Key) -> Result<String> {
        if self.has_raw_names() {
            self.namespace.raw().lock_path(key)
        } else {
            Ok(self.namespace.lock_path(key))
        }
    }

    /// Warns if the user probably means to share the lock `key` with another library, but does not.
    pub(crate) fn warn_if_encoded(&self, key: &Key) {
        self.core.warn_if_encoded(key, &self.options.prefix, self.options.names);
    }

    /// Returns the session for the default TTL, once it is connected.
    pub(crate) async fn default_session(&self) -> RequestResult<Arc<Session>> {
        let session = self.sessions.for_ttl(self.core.settings().ttl).await?;
        session.ready().await?;
        Ok(session)
    }

    /// Creates a node and its missing ancestors as containers, which the server eventually deletes
    /// when they are empty. Returns the node's `czxid` if this call created it.
    pub(crate) async fn create_container(
        &self,
        zk: &zookeeper_client::Client,
        path: &str,
    ) -> RequestResult<Option<i64>> {
        // The parent may hide its ACL only because it has a newer password than the session.
        if self.acls.is_parent_unreadable(path) && self.sessions.refresh_credentials().await {
            self.acls.forget_parent(path);
        }
        let (acl, may_have_parent) = self.acls.for_missing(zk, path).await?;
        let options = CreateMode::Container.with_acls(Acls::new(&acl));
        let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
        let mut created = Err(ZkError::NoNode);
        if may_have_parent || parent.is_empty() {
            created = zk.create(path, &[], &options).await;
        }
        if matches!(created, Err(ZkError::NoNode)) && !parent.is_empty() {
            zk.mkdir(parent, &options).await.map_err(|error| match error {
                ZkError::NoAuth => {
                    let target = format!("the closest existing ancestor of `{}`", redact(parent));
                    access_denied("CREATE", &target).with_source(error)
                }
                error => classify_create(parent, error),
            })?;
            created = zk.create(path, &[], &options).await;
        }
        match created {
            Ok((stat, _)) => Ok(Some(stat.czxid)),
            Err(ZkError::NodeExists) => Ok(None),
            Err(error) => Err(classify_create(parent, error)),
        }
    }

    /// A quorum write on `session` that was sent less than `max_age` ago, or is sent by this call.
    pub(crate) fn quorum_write(&self, session: &Session, max_age: Duration) -> SharedWrite {
        let parent = self.namespace.parent();
        session.writes.recent(max_age, parent, &self.acls.below(parent))
    }
}
