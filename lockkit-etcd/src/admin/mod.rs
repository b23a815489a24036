//! Operations that are not part of a claim: inspection, watermarks, diagnostics and the benchmark
//! baseline.

mod baseline;
mod fsync;
mod holders;
mod inspect;
mod list;
mod servers;
mod watermark;

use std::sync::Arc;

use lockkit_core::{
    AdminOps, Baseline, Cursor, Deadline, Holder, Key, Member, Page, Result, Server, Which,
};

use crate::shared::Shared;

/// An operation with several requests gives each a deadline of its own.
impl AdminOps for Shared {
    async fn ping(&self, deadline: Deadline) -> Result<()> {
        self.probe(deadline).await
    }

    async fn inspect(&self, key: &Key, deadline: Deadline) -> Result<Option<Holder>> {
        self.read_holder(key, deadline).await
    }

    async fn holders(&self, keys: &[Key], deadline: Deadline) -> Result<Vec<Option<Holder>>> {
        self.read_holders(keys, deadline).await
    }

    async fn held(&self, keys: &[Key], deadline: Deadline) -> Result<Vec<bool>> {
        self.read_held(keys, deadline).await
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>, deadline: Deadline) -> Result<Page> {
        self.read_held_keys(prefix, from, deadline).await
    }

    async fn servers(&self, _: Deadline) -> Result<Vec<Server>> {
        self.read_statuses().await
    }

    async fn members(&self, deadline: Deadline) -> Result<Vec<Member>> {
        self.read_members(deadline).await
    }

    async fn force_release(&self, key: &Key, which: Which, deadline: Deadline) -> Result<bool> {
        self.delete_holders(key, which, deadline).await
    }

    async fn watermark(&self, name: &Key, deadline: Deadline) -> Result<u64> {
        self.read_watermark(name, deadline).await
    }

    async fn watermarks(&self, names: &[Key], deadline: Deadline) -> Result<Vec<u64>> {
        self.read_watermarks(names, deadline).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        self.write_watermark(name, value, deadline).await
    }

    async fn raise_watermarks(&self, raises: &[(Key, u64)], deadline: Deadline) -> Result<()> {
        self.write_watermarks(raises, deadline).await
    }

    async fn raise_watermark_from(
        &self,
        name: &Key,
        expected: u64,
        value: u64,
        deadline: Deadline,
    ) -> Result<bool> {
        self.replace_watermark(name, expected, value, deadline).await
    }

    async fn remove_watermark(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        self.delete_watermark(name, deadline).await
    }

    async fn list_watermarks(
        &self,
        prefix: &str,
        from: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        self.read_watermark_names(prefix, from, deadline).await
    }

    fn baseline(self: Arc<Self>, key: &Key) -> Option<Baseline> {
        Some(baseline::cycle(&self, key))
    }
}
