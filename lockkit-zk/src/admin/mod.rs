//! Operations that do not belong to a claim: inspection, forced release, watermarks and diagnostics.

mod baseline;
mod deployment;
mod identity;
mod inspect;
mod list;
mod list_raw;
mod members;
mod open_nodes;
mod preflight;
mod raise;
mod servers;
mod watermark;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use lockkit_core::support::inspect_each;
use lockkit_core::{
    AdminOps, Baseline, Cursor, Deadline, Holder, Key, Member, Page, Result, Server, Which,
};
use tokio::runtime::Handle;

use self::deployment::Thoroughness;
use self::list::PAGE_SIZE;
use crate::error::RequestResult;
use crate::store::{Retries, Store};

impl AdminOps for Store {
    async fn ping(&self, deadline: Deadline) -> Result<()> {
        for finding in self.check_deployment(deadline, Thoroughness::Brief).await? {
            self.core.report(&finding)?;
        }
        Ok(())
    }

    async fn inspect(&self, key: &Key, deadline: Deadline) -> Result<Option<Holder>> {
        let lock = self.lock_path(key)?;
        self.with_retries(deadline, || self.read_holder(&lock)).await
    }

    /// The driver pipelines the requests.
    async fn holders(&self, keys: &[Key], deadline: Deadline) -> Result<Vec<Option<Holder>>> {
        inspect_each(self, keys, PAGE_SIZE, deadline).await
    }

    async fn held(&self, keys: &[Key], deadline: Deadline) -> Result<Vec<bool>> {
        let locks = keys.iter().map(|key| self.lock_path(key)).collect::<Result<Vec<_>>>()?;
        self.with_retries(deadline, || self.read_held(&locks)).await
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>, deadline: Deadline) -> Result<Page> {
        if self.has_raw_names() {
            let from = from.map_or(&[][..], Cursor::as_bytes);
            return self.with_retries(deadline, || self.read_raw_page(prefix, from)).await;
        }
        let from = from.map_or(prefix.as_bytes(), Cursor::as_bytes);
        self.with_retries(deadline, || self.read_page(prefix, from)).await
    }

    async fn servers(&self, deadline: Deadline) -> Result<Vec<Server>> {
        self.read_statuses(deadline).await
    }

    async fn members(&self, deadline: Deadline) -> Result<Vec<Member>> {
        self.with_retries(deadline, || self.read_members()).await
    }

    async fn force_release(&self, key: &Key, which: Which, deadline: Deadline) -> Result<bool> {
        self.delete_holders(&self.lock_path(key)?, which, deadline).await
    }

    async fn watermark(&self, name: &Key, deadline: Deadline) -> Result<u64> {
        Ok(self.watermarks(std::slice::from_ref(name), deadline).await?.pop().unwrap_or(0))
    }

    async fn watermarks(&self, names: &[Key], deadline: Deadline) -> Result<Vec<u64>> {
        self.with_retries(deadline, || self.read_watermarks(names)).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        self.raise_watermarks(&[(name.clone(), value)], deadline).await
    }

    async fn raise_watermarks(&self, raises: &[(Key, u64)], deadline: Deadline) -> Result<()> {
        self.with_retries(deadline, || self.add_values(raises)).await
    }

    async fn remove_watermark(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        let path = self.namespace.watermark_path(name);
        // A retry may find nothing, because the response to a delete was lost.
        let existed = AtomicBool::new(false);
        self.with_retries(deadline, || self.delete_values(&path, &existed)).await?;
        Ok(existed.into_inner())
    }

    async fn list_watermarks(
        &self,
        prefix: &str,
        _: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        Ok(Page::new(self.read_watermark_names(prefix, deadline).await?, None))
    }

    fn baseline(self: Arc<Self>, key: &Key) -> Option<Baseline> {
        let lock = self.lock_path(key);
        let runtime = Handle::try_current().ok();
        let store = Arc::clone(&self);
        Some(Baseline::new(&self.core, async move { baseline::cycle(store, lock?, runtime).await }))
    }
}

impl Store {
    /// Runs `request`, and repeats it if the connection or session is lost. Each step of an operation
    /// has the whole timeout of `deadline`.
    async fn with_retries<T, F>(&self, deadline: Deadline, request: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = RequestResult<T>>,
    {
        let step = async {
            let mut retries = Retries::default();
            loop {
                match request().await {
                    Err(error) if retries.prepare(self, &error).await => {}
                    result => return Ok(result?),
                }
            }
        };
        self.sessions.limit(deadline.restarted(), step).await
    }
}
