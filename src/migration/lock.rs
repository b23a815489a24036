//! The migrating client.

use std::sync::Arc;

use lockkit_core::{
    Claim, ClaimOps, Contender, Core, Cursor, DistributedLock, Error, FenceOffset, Holder, Key,
    Member, Page, Result, Server, Which,
};

use super::contender::MigratingContender;
use super::record::Origin;
use super::stores::Stores;
use super::tokens::Side;

/// A client that holds each key in two stores: first in the old one, then in the new one.
///
/// A guard has one deadline, the earlier of the two, and is lost if either store loses its claim.
/// The client has the capabilities that both stores have, and the [settings](crate::Settings) of the
/// new store's client. Both stores must be available.
#[derive(Debug)]
pub struct Migration {
    core: Core,
    pub(super) stores: Arc<Stores>,
}

impl Migration {
    /// Combines two clients, which must not be used for anything else.
    ///
    /// Migrations with the same `id` share a cut-over record if they share the namespace (prefix,
    /// path or table) of either store. Set it if several applications use one namespace, but migrate
    /// at different times. Clients from [`open`](Self::open) need it only for the old namespace.
    ///
    /// # Errors
    /// [`Error::Configuration`] if `id` is too long, or the new client's default TTL is too short
    /// for the old store.
    pub fn new(
        old: Arc<dyn DistributedLock>,
        new: Arc<dyn DistributedLock>,
        id: Option<&str>,
    ) -> Result<Self> {
        Self::with_origin([old, new], id, None)
    }

    pub(crate) fn with_origin(
        [old, new]: [Arc<dyn DistributedLock>; 2],
        id: Option<&str>,
        origin: Option<Origin>,
    ) -> Result<Self> {
        let mut settings = new.core().settings().clone();
        // Starting a migration must not take away a margin that the application relies on.
        let old_margin = old.core().settings().stop_margin;
        let inherits_margin = old_margin > settings.stop_margin;
        settings.stop_margin = settings.stop_margin.max(old_margin);
        // The cut-over record determines the offset.
        settings.fence_offset = FenceOffset::ZERO;
        let stores = Arc::new(Stores::new([old, new], id, origin)?);
        let parts = Side::BOTH.map(|side| (side.label(), stores.client(side).core()));
        let core = Core::combined(stores.capabilities.clone(), settings, &parts);
        core.check_settings()?;
        if inherits_margin {
            core.warn(
                "the old store's URL has a larger `stop_margin`, which applies only until the \
                 migration ends; set it in the new store's URL too",
            );
        }
        Ok(Self { core, stores })
    }

    /// Returns the client of one store, for diagnostics. Its locks do not cover the other store.
    pub fn store(&self, side: Side) -> &Arc<dyn DistributedLock> {
        self.stores.client(side)
    }

    fn require(&self, supported: bool, capability: &str) -> Result<()> {
        let name = self.stores.capabilities.name;
        if supported { Ok(()) } else { Err(Error::unsupported(name, capability)) }
    }
}

#[async_trait::async_trait]
impl DistributedLock for Migration {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        MigratingContender::new(Arc::clone(&self.stores), claim).into_contender()
    }

    async fn ping(&self) -> Result<()> {
        self.stores.on_both(DistributedLock::ping).await?;
        if self.stores.has_tokens() {
            // Both stores have responded, so they are at worst slow. The record takes several reads,
            // which may have to share one connection and would not fit into `op_timeout`.
            let deadline = self.core.background_deadline();
            let source = deadline.scope(self.stores.read_source()).await?;
            self.stores.check_offsets(source).await?;
        }
        Ok(())
    }

    async fn inspect(&self, key: &Key) -> Result<Option<Holder>> {
        self.require(self.stores.capabilities.inspection, "holder inspection")?;
        self.stores.inspect(key).await
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        self.require(self.stores.capabilities.inspection, "support for listing keys")?;
        self.stores.list(prefix, from).await
    }

    async fn servers(&self) -> Result<Vec<Server>> {
        Ok(self.stores.on_both(DistributedLock::servers).await?.concat())
    }

    async fn members(&self) -> Result<Vec<Member>> {
        Ok(self.stores.on_both(DistributedLock::members).await?.concat())
    }

    async fn force_release(&self, key: &Key, which: Which) -> Result<bool> {
        self.require(self.stores.capabilities.forced_release, "forced release")?;
        self.stores.force_release(key, which).await
    }

    async fn watermark(&self, name: &Key) -> Result<u64> {
        let [old, new] = self.stores.on_both(|client| client.watermark(name)).await?;
        Ok(old.max(new))
    }

    async fn watermarks(&self, names: &[Key]) -> Result<Vec<u64>> {
        let [old, new] = self.stores.on_both(|client| client.watermarks(names)).await?;
        Ok(old.into_iter().zip(new).map(|(old, new)| old.max(new)).collect())
    }

    async fn raise_watermark(&self, name: &Key, value: u64) -> Result<()> {
        self.stores.on_both(|client| client.raise_watermark(name, value)).await.map(drop)
    }

    async fn remove_watermark(&self, name: &Key) -> Result<bool> {
        Ok(self.stores.on_both(|client| client.remove_watermark(name)).await?.contains(&true))
    }

    async fn list_watermarks(&self, prefix: &str) -> Result<Vec<Key>> {
        let mut names =
            self.stores.on_both(|client| client.list_watermarks(prefix)).await?.concat();
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    async fn disconnect(&self) {
        tokio::join!(self.store(Side::Old).disconnect(), self.store(Side::New).disconnect());
    }
}
