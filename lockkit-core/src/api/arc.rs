//! Lets an `Arc<dyn DistributedLock>` be used where `impl DistributedLock` is expected.

use std::sync::Arc;

use async_trait::async_trait;

use super::{Acquire, Bare, Core, DistributedLock, TryAcquire};
use crate::backend::{Admin, Claim, Contender};
use crate::types::{Cursor, Holder, Key, Member, Page, Request, Result, Server, Which};

// This is not implemented for every `Arc<T>`, because the trait's methods would then take precedence
// over a backend's inherent methods of the same name.
#[async_trait]
#[warn(clippy::missing_trait_methods)]
impl DistributedLock for Arc<dyn DistributedLock> {
    fn core(&self) -> &Core {
        (**self).core()
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        (**self).contend(claim)
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        (**self).admin()
    }

    async fn ping(&self) -> Result<()> {
        (**self).ping().await
    }

    async fn inspect(&self, key: &Key) -> Result<Option<Holder>> {
        (**self).inspect(key).await
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        (**self).list(prefix, from).await
    }

    async fn servers(&self) -> Result<Vec<Server>> {
        (**self).servers().await
    }

    async fn members(&self) -> Result<Vec<Member>> {
        (**self).members().await
    }

    fn bare(&self, key: Key) -> Bare {
        (**self).bare(key)
    }

    async fn force_release(&self, key: &Key, which: Which) -> Result<bool> {
        (**self).force_release(key, which).await
    }

    async fn watermark(&self, name: &Key) -> Result<u64> {
        (**self).watermark(name).await
    }

    async fn watermarks(&self, names: &[Key]) -> Result<Vec<u64>> {
        (**self).watermarks(names).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64) -> Result<()> {
        (**self).raise_watermark(name, value).await
    }

    async fn remove_watermark(&self, name: &Key) -> Result<bool> {
        (**self).remove_watermark(name).await
    }

    async fn list_watermarks(&self, prefix: &str) -> Result<Vec<Key>> {
        (**self).list_watermarks(prefix).await
    }

    async fn disconnect(&self) {
        (**self).disconnect().await;
    }

    fn acquire_with(&self, request: Request) -> Acquire {
        (**self).acquire_with(request)
    }

    fn try_acquire_with(&self, request: Request) -> TryAcquire {
        (**self).try_acquire_with(request)
    }
}
