//! The state that all clones and claims of one `EtcdLock` share.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::Batcher;
use lockkit_core::{Core, Key, Names, Prefix, Result};

use crate::batch::ExclusiveBatch;
use crate::client::{Endpoint, Endpoints};
use crate::deployment::Deployment;
use crate::format::{Keys, probe_key};
use crate::notify::Notifier;
use crate::session::{KeySuffixPool, Leases};

pub(crate) struct Shared {
    pub(crate) core: Core,
    pub(crate) endpoints: Arc<Endpoints>,
    pub(crate) deployment: Arc<Deployment>,
    pub(crate) leases: Leases,
    pub(crate) batcher: Option<Arc<Batcher<ExclusiveBatch>>>,
    pub(crate) notifier: Notifier,
    pub(crate) suffixes: Arc<KeySuffixPool>,
    pub(crate) prefix: Prefix,
    names: Option<Names>,
}

impl Shared {
    pub(crate) fn new(
        core: Core,
        endpoints: Vec<Endpoint>,
        prefix: Prefix,
        names: Option<Names>,
    ) -> Self {
        let endpoints = Arc::new(Endpoints::new(endpoints, core.clone()));
        let deployment = Deployment::new(core.clone(), Arc::clone(&endpoints), probe_key(&prefix));
        let leases = Leases::new(Arc::clone(&endpoints));
        let notifier = Notifier::new(Arc::clone(&endpoints));
        let suffixes = KeySuffixPool::new();
        let batcher = core.capabilities().forms_batches.then(|| {
            let store = ExclusiveBatch {
                endpoints: Arc::clone(&endpoints),
                quorum: Arc::clone(&leases.quorum),
            };
            core.batcher(store)
        });
        Self { core, endpoints, deployment, leases, batcher, notifier, suffixes, prefix, names }
    }

    pub(crate) fn names(&self) -> Names {
        self.names.unwrap_or_default()
    }

    /// Fails if a raw name cannot be stored.
    pub(crate) fn keys(&self, key: &Key) -> Result<Keys> {
        match self.names() {
            Names::Raw => Keys::raw(&self.prefix, key),
            _ => Ok(Keys::new(&self.prefix, key)),
        }
    }

    /// Warns if the user probably means to share the lock `key` with another library, but does not.
    pub(crate) fn warn_if_encoded(&self, key: &Key) {
        self.core.warn_if_encoded(key, self.prefix.as_str(), self.names);
    }

    /// The longest time between two acquire attempts of a waiter.
    pub(crate) fn max_poll_gap(&self) -> Duration {
        self.core.settings().poll.1 + self.core.op_timeout()
    }
}
