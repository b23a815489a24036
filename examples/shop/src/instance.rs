//! One instance of the service. In production, each is a process of its own.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lockkit::config::Config;
use lockkit::{DistributedLock, Error, LockExt};

use crate::database::Database;
use crate::prices::Prices;
use crate::{Result, accounts, stock};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a step is tried if its lock is busy, lost or unavailable.
const TRIES: u32 = 3;

pub(crate) struct Instance {
    cache: Arc<dyn DistributedLock>,
    stock: Arc<dyn DistributedLock>,
    accounts: Arc<dyn DistributedLock>,
    database: Database,
    prices: Arc<Prices>,
}

impl Instance {
    /// Fails if a store is unreachable, or lacks what its lock requires.
    pub(crate) async fn start(
        config: &Path,
        database: &Database,
        prices: &Arc<Prices>,
    ) -> Result<Self> {
        let config = Config::read(config)?;
        Ok(Self {
            cache: config.connect("cache").await?,
            stock: config.connect("stock").await?,
            accounts: config.connect("accounts").await?,
            database: database.clone(),
            prices: Arc::clone(prices),
        })
    }

    /// Sells tickets to `customer` until none is left. A ticket whose payment is interrupted stays reserved.
    pub(crate) async fn serve(self: Arc<Self>, customer: i64) -> Result<()> {
        let database = &self.database;
        loop {
            let price = retry(|| self.prices.get(&*self.cache)).await?;
            if !retry(|| stock::reserve(&*self.stock, database, customer)).await? {
                return Ok(());
            }
            let lock = &*self.accounts;
            retry(|| accounts::transfer(lock, database, customer, accounts::SHOP, price)).await?;
        }
    }

    /// Waits for the releases of dropped guards, so that no other instance has to wait for their TTL.
    pub(crate) async fn close(&self) {
        for lock in [&self.cache, &self.stock, &self.accounts] {
            if !lock.close(SHUTDOWN_TIMEOUT).await {
                let name = lock.core().name();
                let _ = writeln!(std::io::stderr(), "shop: a lock of `{name}` is left to expire");
            }
        }
    }
}

/// Repeats a `step` that has failed because of its lock. Such a step has written nothing.
async fn retry<T, F: Future<Output = Result<T>>>(step: impl Fn() -> F) -> Result<T> {
    let is_transient = |error: &Error| error.is_retryable() || error.is_lost();
    for _ in 1..TRIES {
        match step().await {
            Err(error) if error.downcast_ref().is_some_and(is_transient) => {}
            result => return result,
        }
    }
    step().await
}
