//! The in-memory backend, for tests and examples. It is also the reference model of a store.

mod contender;
mod store;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;

use crate::api::{Core, DistributedLock};
use crate::backend::url::{ConnectUrl, decode};
use crate::backend::{Claim, Contender, Settings, check_watermark};
use crate::types::{
    BootInstant, Capabilities, Clock, Consistency, Cursor, Failover, Fencing, Holder, Key,
    LeaseKind, Page, Result, Server, Which,
};
use crate::util::Mutex;
use contender::MemoryContender;
use store::Store;

/// An in-memory lock service for clients within one process.
#[derive(Debug)]
pub struct Memory {
    core: Core,
    store: Arc<Mutex<Store>>,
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
    c
};

impl Memory {
    /// Creates a client of a new, private store.
    pub fn new() -> Self {
        Self::from_store(Arc::default(), false, Settings::default(), Clock::default())
    }

    /// Creates a client from a `memory:` or `memory:NAME` URL.
    ///
    /// Clients in this process that use the same name share a store, which exists until the last of
    /// them is dropped. `fair=true` enables a FIFO queue. Clients share a store only if they agree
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
        Ok(Self::from_store(named_store(name, fair), fair, settings, Clock::default()))
    }

    /// Creates another client of the same store.
    #[must_use]
    pub fn another_client(&self) -> Self {
        let fair = self.core.capabilities().fair;
        Self::from_store(
            Arc::clone(&self.store),
            fair,
            self.core.settings().clone(),
            Clock::default(),
        )
    }

    /// Creates a client of a new store, with the given settings and clock.
    #[cfg(feature = "testing")]
    pub fn with(settings: Settings, clock: Clock) -> Self {
        Self::from_store(Arc::default(), false, settings, clock)
    }

    /// Creates a client of a new store that serves waiters in FIFO order.
    #[must_use]
    pub fn fair() -> Self {
        Self::from_store(Arc::default(), true, Settings::default(), Clock::default())
    }

    fn from_store(store: Arc<Mutex<Store>>, fair: bool, settings: Settings, clock: Clock) -> Self {
        let mut capabilities = CAPABILITIES.clone();
        capabilities.fair = fair;
        Self { core: Core::with_clock(capabilities, settings, clock), store }
    }

    /// Returns the number of holders and registered waiters across all keys.
    #[cfg(feature = "testing")]
    pub fn entries(&self) -> usize {
        self.store.lock().entries(BootInstant::now())
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self::new()
    }
}

fn named_store(name: String, fair: bool) -> Arc<Mutex<Store>> {
    type Stores = Mutex<HashMap<(String, bool), Weak<Mutex<Store>>>>;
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
        Box::new(MemoryContender::new(Arc::clone(&self.store), claim, fair))
    }

    async fn ping(&self) -> Result<()> {
        Ok(())
    }

    async fn inspect(&self, key: &Key) -> Result<Option<Holder>> {
        let mut holder = self.store.lock().inspect(key, BootInstant::now());
        if let Some(holder) = holder.as_mut().filter(|_| self.core.capabilities().fair) {
            holder.waiting.get_or_insert(0);
        }
        Ok(holder.map(|holder| self.core.settings().fence_offset.apply_to(holder)))
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        let from = from.map_or(prefix.as_bytes(), Cursor::as_bytes);
        let scanned = self.store.lock().names(prefix, from, PAGE_SIZE, BootInstant::now());
        Ok(Page::in_order(scanned, PAGE_SIZE))
    }

    async fn servers(&self) -> Result<Vec<Server>> {
        Ok(Vec::new())
    }

    async fn force_release(&self, key: &Key, which: Which) -> Result<bool> {
        let which = self.core.settings().fence_offset.remove_from(which);
        Ok(which
            .is_some_and(|which| self.store.lock().force_release(key, which, BootInstant::now())))
    }

    async fn watermark(&self, name: &Key) -> Result<u64> {
        Ok(self.store.lock().watermarks.get(name).copied().unwrap_or(0))
    }

    async fn raise_watermark(&self, name: &Key, value: u64) -> Result<()> {
        check_watermark(value)?;
        let mut store = self.store.lock();
        let watermark = store.watermarks.entry(name.clone()).or_default();
        *watermark = value.max(*watermark);
        Ok(())
    }
}
