//! Operations that do not belong to a claim: inspection, forced release, watermarks and diagnostics.

pub(crate) mod baseline;
mod deployment;
mod identity;
mod inspect;
mod list;
mod list_raw;
mod members;
mod preflight;
mod servers;
mod watermark;

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::{Admin, Cursor, Error, Holder, Key, Member, Page, Result, Server, Which};

use crate::error::RequestResult;
use crate::store::{Retries, Store};

#[async_trait]
impl Admin for Store {
    async fn ping(&self, timeout: Duration) -> Result<()> {
        self.report_deployment(timeout).await
    }

    async fn inspect(&self, key: &Key, timeout: Duration) -> Result<Option<Holder>> {
        let lock = self.lock_path(key)?;
        self.with_retries(timeout, || self.read_holder(&lock)).await
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>, timeout: Duration) -> Result<Page> {
        if self.has_raw_names() {
            let from = from.map_or(&[][..], Cursor::as_bytes);
            return self.with_retries(timeout, || self.read_raw_page(prefix, from)).await;
        }
        let from = from.map_or(prefix.as_bytes(), Cursor::as_bytes);
        self.with_retries(timeout, || self.read_page(prefix, from)).await
    }

    async fn servers(&self, timeout: Duration) -> Result<Vec<Server>> {
        self.read_statuses(timeout).await
    }

    async fn members(&self, timeout: Duration) -> Result<Vec<Member>> {
        self.with_retries(timeout, || self.read_members()).await
    }

    async fn force_release(&self, key: &Key, which: Which, timeout: Duration) -> Result<bool> {
        self.delete_holders(&self.lock_path(key)?, which, timeout).await
    }

    async fn watermark(&self, name: &Key, timeout: Duration) -> Result<u64> {
        Ok(self.watermarks(std::slice::from_ref(name), timeout).await?.pop().unwrap_or(0))
    }

    async fn watermarks(&self, names: &[Key], timeout: Duration) -> Result<Vec<u64>> {
        self.with_retries(timeout, || self.read_watermarks(names)).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64, timeout: Duration) -> Result<()> {
        let path = self.namespace.watermark_path(name);
        self.with_retries(timeout, || self.add_value(&path, value)).await
    }

    async fn remove_watermark(&self, name: &Key, timeout: Duration) -> Result<bool> {
        let path = self.namespace.watermark_path(name);
        // A retry may find nothing, because the response to a delete was lost.
        let existed = AtomicBool::new(false);
        self.with_retries(timeout, || self.delete_values(&path, &existed)).await?;
        Ok(existed.into_inner())
    }

    async fn list_watermarks(
        &self,
        prefix: &str,
        _: Option<&Cursor>,
        timeout: Duration,
    ) -> Result<Page> {
        Ok(Page::new(self.read_watermark_names(prefix, timeout).await?, None))
    }

    /// Some methods have several steps, each of which `with_retries` limits.
    fn timeout_error(&self, _: Duration) -> Option<Error> {
        None
    }
}

impl Store {
    /// Runs `request` within `timeout`, and repeats it if the connection or session is lost.
    async fn with_retries<T, F>(&self, timeout: Duration, request: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = RequestResult<T>>,
    {
        self.sessions
            .limit(self.core.deadline(timeout), async {
                let mut retries = Retries::default();
                loop {
                    match request().await {
                        Err(error) if retries.prepare(self, &error).await => {}
                        result => return Ok(result?),
                    }
                }
            })
            .await
    }
}
