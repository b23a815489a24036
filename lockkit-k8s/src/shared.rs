//! The state that all clones and claims of one `K8sLock` share.

use std::sync::Arc;

use lockkit_core::{Core, Prefix, Result};

use crate::client::Client;
use crate::config::{K8sOptions, check_namespace};
use crate::format::Scope;
use crate::leases::Leases;
use crate::notify::Notifier;
use crate::sweep::Sweeper;

pub(crate) struct Shared {
    pub(crate) core: Core,
    pub(crate) leases: Arc<Leases>,
    pub(crate) locks: Scope,
    pub(crate) watermarks: Scope,
    pub(crate) notifier: Notifier,
    pub(crate) sweeper: Arc<Sweeper>,
}

impl Shared {
    pub(crate) fn new(core: Core, client: Client, options: K8sOptions) -> Result<Self> {
        let namespace = options.namespace.unwrap_or_else(|| client.default_namespace());
        check_namespace(&namespace)?;
        let prefix = Prefix::new(&options.prefix)?;
        let locks = Scope::locks(prefix.clone(), options.names);
        let leases = Arc::new(Leases::new(core.clone(), client, namespace, options.clock_skew));
        Ok(Self {
            notifier: Notifier::new(Arc::clone(&leases)),
            sweeper: Sweeper::new(Arc::clone(&leases), locks.selector()),
            watermarks: Scope::watermarks(prefix),
            locks,
            leases,
            core,
        })
    }
}
