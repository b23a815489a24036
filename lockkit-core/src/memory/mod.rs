//! The in-memory backend, for tests and examples. It is also the reference model of a store.

mod admin;
mod contender;
mod shared;
mod store;
#[cfg(feature = "testing")]
pub(crate) mod test_lock;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use crate::api::{Admin, AdminOps, Core, Descriptor, DistributedLock};
use crate::backend::url::{ConnectUrl, decode};
use crate::backend::{Claim, ClaimOps, Contender, Settings};
use crate::types::{Capabilities, Consistency, Failover, Fencing, LeaseKind, Result};
use crate::util::Mutex;
use admin::MemoryAdmin;
use contender::MemoryContender;
use shared::SharedStore;

/// An in-memory store for clients within one process.
#[derive(Debug)]
pub struct Memory {
    core: Core,
    store: Arc<SharedStore>,
}

const CAPABILITIES: Capabilities = {
    let guarantee = "never two holders: the store and all clients are in one process";
    let mut c = Capabilities::new("memory", Consistency::Cp(guarantee), LeaseKind::Expires);
    c.smallest_ttl = Duration::from_millis(20);
    c.fencing = Fencing::Strict;
    c.failover = Failover::Safe;
    c.shared = true;
    c.permits = true;
    c.inspection = true;
    c.forced_release = true;
    c.push = true;
    c.detach = true;
    c
};

impl Memory {
    /// Describes the backend to the code that selects one by URL.
    pub const DESCRIPTOR: Descriptor = {
        let mut d = Descriptor::new(&["memory"], |url| Ok(Arc::new(Self::from_url(url)?)));
        d.variant_parameters = &["fair"];
        d
    };

    /// Creates a client of a new, private store.
    pub fn new() -> Self {
        Self::from_store(Arc::default(), false, Settings::default())
    }

    /// Creates a client from a `memory:` or `memory:NAME` URL.
    ///
    /// Clients in this process that use the same name, or none, share a store, which exists until the
    /// last of them is dropped. `fair=true` enables a FIFO queue. Clients share a store only if they agree
    /// on `fair`.
    ///
    /// # Errors
    /// [`Error::Configuration`](crate::Error::Configuration) if a parameter is unknown or invalid.
    pub fn from_url(url: &ConnectUrl) -> Result<Self> {
        let name = decode("the name of the store", url.rest())?;
        let mut params = url.clone().into_params();
        let settings = Settings::default().read(&mut params)?;
        let fair = params.flag("fair")?.unwrap_or(false);
        params.finish("memory")?;
        Ok(Self::from_store(named_store(name, fair), fair, settings))
    }

    /// Creates another client of the same store.
    #[must_use]
    pub fn another_client(&self) -> Self {
        let fair = self.core.capabilities().fair;
        Self::from_store(Arc::clone(&self.store), fair, self.core.settings().clone())
    }

    /// Creates a client of a new store, with the given settings and clock.
    #[cfg(feature = "testing")]
    pub fn with(settings: Settings, clock: crate::Clock) -> Self {
        let core = Core::with_clock(CAPABILITIES, settings, clock).without_requests();
        Self { core, store: Arc::default() }
    }

    /// Creates a client of a new store that serves waiters in FIFO order.
    #[must_use]
    pub fn fair() -> Self {
        Self::from_store(Arc::default(), true, Settings::default())
    }

    fn from_store(store: Arc<SharedStore>, fair: bool, settings: Settings) -> Self {
        let mut capabilities = CAPABILITIES.clone();
        capabilities.fair = fair;
        let core = Core::with_scheduler(capabilities, settings, store.clock.clone());
        Self { core: core.without_requests(), store }
    }

    /// Returns the number of holders and registered waiters across all keys.
    #[cfg(feature = "testing")]
    pub fn entries(&self) -> usize {
        self.store.store.lock().entries(self.store.clock.now())
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self::new()
    }
}

fn named_store(name: String, fair: bool) -> Arc<SharedStore> {
    type Stores = Mutex<HashMap<(String, bool), Weak<SharedStore>>>;
    static STORES: OnceLock<Stores> = OnceLock::new();
    let mut stores = STORES.get_or_init(Stores::default).lock();
    stores.retain(|_, store| store.strong_count() > 0);
    if let Some(store) = stores.get(&(name.clone(), fair)).and_then(Weak::upgrade) {
        return store;
    }
    let store = Arc::default();
    stores.insert((name, fair), Arc::downgrade(&store));
    store
}

impl DistributedLock for Memory {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        let fair = self.core.capabilities().fair;
        MemoryContender::new(Arc::clone(&self.store), claim, fair).into_contender()
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        let fair = self.core.capabilities().fair;
        Some(Arc::new(MemoryAdmin { store: Arc::clone(&self.store), fair }).into_admin(&self.core))
    }
}
