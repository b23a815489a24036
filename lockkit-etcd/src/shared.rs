//! The state that all clones and claims of one `EtcdLock` share.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{Core, Key, Prefix};

use crate::client::Endpoints;
use crate::format::Keys;
use crate::notify::Notifier;
use crate::session::{KeySuffixPool, Leases};

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) core: Core,
    pub(crate) endpoints: Arc<Endpoints>,
    pub(crate) leases: Leases,
    pub(crate) notifier: Notifier,
    pub(crate) suffixes: Arc<KeySuffixPool>,
    pub(crate) prefix: Prefix,
}

impl Shared {
    pub(crate) fn new(core: Core, endpoints: Endpoints, prefix: Prefix) -> Self {
        let endpoints = Arc::new(endpoints);
        let leases = Leases::new(Arc::clone(&endpoints));
        let notifier = Notifier::new(Arc::clone(&endpoints));
        Self { core, endpoints, leases, notifier, suffixes: KeySuffixPool::new(), prefix }
    }

    pub(crate) fn keys(&self, key: &Key) -> Keys {
        Keys::new(&self.prefix, key)
    }

    /// The longest time between two acquire attempts of a waiter.
    pub(crate) fn max_poll_gap(&self) -> Duration {
        self.core.settings().poll.1 + self.core.op_timeout()
    }
}
