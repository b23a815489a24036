//! The migrating client.

use std::sync::Arc;

use lockkit_core::{
    Admin, AdminOps, Claim, ClaimOps, Contender, Core, DistributedLock, FenceOffset, Result,
};

use super::admin::MigrationAdmin;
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
    /// at different times. Clients from [`open`](Self::open) distinguish pairs of stores, and
    /// [`check`](Self::check) fails if they need it.
    ///
    /// # Errors
    /// [`Error::Configuration`](crate::Error::Configuration) if `id` is too long, or the new client's
    /// default TTL is too short for the old store.
    pub fn new(
        old: Arc<dyn DistributedLock>,
        new: Arc<dyn DistributedLock>,
        id: Option<&str>,
    ) -> Result<Self> {
        Self::with_origins([old, new], id, None)
    }

    pub(crate) fn with_origins(
        [old, new]: [Arc<dyn DistributedLock>; 2],
        id: Option<&str>,
        origins: Option<[Origin; 2]>,
    ) -> Result<Self> {
        let mut settings = new.core().settings().clone();
        // Starting a migration must not take away a margin that the application relies on.
        let old_margin = old.core().settings().stop_margin;
        let inherits_margin = old_margin > settings.stop_margin;
        settings.stop_margin = settings.stop_margin.max(old_margin);
        // The cut-over record determines the offset.
        settings.fence_offset = FenceOffset::ZERO;
        let stores = Arc::new(Stores::new([old, new], id, origins)?);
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

    /// Whether a client of 0.1.5 that migrates like `other` would follow this one's cut-over, although it
    /// has another new store.
    #[cfg(all(feature = "cli", unix))]
    pub(crate) fn collides_with(&self, other: &Self) -> bool {
        let [ours, theirs] = [&self.stores, &other.stores];
        ours.has_tokens() && theirs.has_tokens() && ours.record.collides_with(&theirs.record)
    }

    /// Returns the client of one store, for diagnostics. Its locks do not cover the other store.
    pub fn store(&self, side: Side) -> &Arc<dyn DistributedLock> {
        self.stores.client(side)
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

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        let admin = MigrationAdmin { core: self.core.clone(), stores: Arc::clone(&self.stores) };
        Some(Arc::new(admin).into_admin(&self.core))
    }

    async fn disconnect(&self) {
        tokio::join!(self.store(Side::Old).disconnect(), self.store(Side::New).disconnect());
    }
}
