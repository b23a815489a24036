//! The in-memory backend, for tests and examples. It is also the reference model of a store.

mod contender;
mod shared;
mod store;
#[cfg(feature = "testing")]
pub(crate) mod test_lock;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;

use crate::api::{ClaimOps, Core, Descriptor, DistributedLock};
use crate::backend::url::{ConnectUrl, decode};
use crate::backend::{Claim, Contender, Settings, check_watermark};
use crate::types::{
    Capabilities, Consistency, Cursor, Failover, Fencing, Holder, Key, LeaseKind, Page, Result,
    Server, Which,
};
use crate::util::Mutex;
use contender::MemoryContender;
use shared::SharedStore;

/// An in-memory lock service for clients within one process.
#[derive(Debug)]
pub struct Memory {
    core: Core,
    store: Arc<SharedStore>,
}

/// The number of keys that `list` scans per page.
const PAGE_SIZE: usize = 100;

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
    #[doc(hidden)]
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
        Self { core: Core::with_clock(CAPABILITIES, settings, clock), store: Arc::default() }
    }

    /// Creates a client of a new store that serves waiters in FIFO order.
    #[must_use]
    pub fn fair() -> Self {
        Self::from_store(Arc::default(), true, Settings::default())
    }

    fn from_store(store: Arc<SharedStore>, fair: bool, settings: Settings) -> Self {
        let mut capabilities = CAPABILITIES.clone();
        capabilities.fair = fair;
        Self { core: Core::with_scheduler(capabilities, settings, store.clock.clone()), store }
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

#[async_trait]
impl DistributedLock for Memory {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        let fair = self.core.capabilities().fair;
        MemoryContender::new(Arc::clone(&self.store), claim, fair).into_contender()
    }

    async fn ping(&self) -> Result<()> {
        self.store.access().map(drop)
    }

    async fn inspect(&self, key: &Key) -> Result<Option<Holder>> {
        let (mut store, now) = self.store.access()?;
        let mut holder = store.inspect(key, now);
        if let Some(holder) = holder.as_mut().filter(|_| self.core.capabilities().fair) {
            holder.waiting.get_or_insert(0);
        }
        Ok(holder.map(|holder| self.core.settings().fence_offset.apply_to(holder)))
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        let from = from.map_or(prefix.as_bytes(), Cursor::as_bytes);
        let (store, now) = self.store.access()?;
        let scanned = store.names(prefix, from, PAGE_SIZE, now);
        Ok(Page::in_order(scanned, PAGE_SIZE))
    }

    async fn servers(&self) -> Result<Vec<Server>> {
        Ok(Vec::new())
    }

    async fn force_release(&self, key: &Key, which: Which) -> Result<bool> {
        let which = self.core.settings().fence_offset.remove_from(which);
        let (mut store, now) = self.store.access()?;
        Ok(which.is_some_and(|which| store.force_release(key, which, now)))
    }

    async fn watermark(&self, name: &Key) -> Result<u64> {
        Ok(self.store.access()?.0.watermarks.get(name).copied().unwrap_or(0))
    }

    async fn raise_watermark(&self, name: &Key, value: u64) -> Result<()> {
        check_watermark(value)?;
        let (mut store, _) = self.store.access()?;
        let watermark = store.watermarks.entry(name.clone()).or_default();
        *watermark = value.max(*watermark);
        Ok(())
    }

    async fn remove_watermark(&self, name: &Key) -> Result<bool> {
        Ok(self.store.access()?.0.watermarks.remove(name).is_some())
    }

    async fn list_watermarks(&self, prefix: &str) -> Result<Vec<Key>> {
        let (store, _) = self.store.access()?;
        Ok(store
            .watermarks
            .keys()
            .filter(|name| name.as_str().starts_with(prefix))
            .cloned()
            .collect())
    }
}
