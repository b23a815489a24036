//! Operations that are not part of a claim: inspection, watermarks, diagnostics and the benchmark
//! baseline.

pub(crate) mod baseline;
mod fsync;
mod inspect;
mod list;
mod servers;
mod watermark;

use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::{Admin, Cursor, Error, Holder, Key, Member, Page, Result, Server, Which};

use crate::shared::Shared;

#[async_trait]
impl Admin for Shared {
    async fn ping(&self, timeout: Duration) -> Result<()> {
        self.probe(timeout).await
    }

    async fn inspect(&self, key: &Key, timeout: Duration) -> Result<Option<Holder>> {
        self.read_holder(key, timeout).await
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>, timeout: Duration) -> Result<Page> {
        self.read_held_keys(prefix, from, timeout).await
    }

    async fn servers(&self, _: Duration) -> Result<Vec<Server>> {
        self.read_statuses().await
    }

    async fn members(&self, timeout: Duration) -> Result<Vec<Member>> {
        self.read_members(timeout).await
    }

    async fn force_release(&self, key: &Key, which: Which, timeout: Duration) -> Result<bool> {
        self.delete_holders(key, which, timeout).await
    }

    async fn watermark(&self, name: &Key, timeout: Duration) -> Result<u64> {
        self.read_watermark(name, timeout).await
    }

    async fn watermarks(&self, names: &[Key], timeout: Duration) -> Result<Vec<u64>> {
        self.read_watermarks(names, timeout).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64, timeout: Duration) -> Result<()> {
        self.write_watermark(name, value, timeout).await
    }

    async fn remove_watermark(&self, name: &Key, timeout: Duration) -> Result<bool> {
        self.delete_watermark(name, timeout).await
    }

    async fn list_watermarks(
        &self,
        prefix: &str,
        from: Option<&Cursor>,
        timeout: Duration,
    ) -> Result<Page> {
        self.read_watermark_names(prefix, from, timeout).await
    }

    /// Each request has its own timeout, after which it discards the unresponsive connections.
    fn timeout_error(&self, _: Duration) -> Option<Error> {
        None
    }
}
