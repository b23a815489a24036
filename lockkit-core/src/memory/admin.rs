//! Inspection, forced release and watermarks in the in-memory store.

use std::sync::Arc;

use super::shared::SharedStore;
use crate::api::AdminOps;
use crate::backend::Deadline;
use crate::types::{Cursor, Holder, Key, Page, Result, Which};

/// The number of keys that `list` scans per page.
const PAGE_SIZE: usize = 100;

pub(super) struct MemoryAdmin {
    pub(super) store: Arc<SharedStore>,
    pub(super) fair: bool,
}

impl AdminOps for MemoryAdmin {
    async fn ping(&self, _: Deadline) -> Result<()> {
        self.store.access().map(drop)
    }

    async fn inspect(&self, key: &Key, _: Deadline) -> Result<Option<Holder>> {
        let (mut store, now) = self.store.access()?;
        let mut holder = store.inspect(key, now);
        if self.fair
            && let Some(holder) = &mut holder
        {
            holder.waiting.get_or_insert(0);
        }
        Ok(holder)
    }

    async fn held(&self, keys: &[Key], _: Deadline) -> Result<Vec<bool>> {
        let (mut store, now) = self.store.access()?;
        Ok(keys.iter().map(|key| store.inspect(key, now).is_some()).collect())
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>, _: Deadline) -> Result<Page> {
        let from = from.map_or(prefix.as_bytes(), Cursor::as_bytes);
        let (store, now) = self.store.access()?;
        let scanned = store.names(prefix, from, PAGE_SIZE, now);
        Ok(Page::in_order(scanned, PAGE_SIZE))
    }

    async fn force_release(&self, key: &Key, which: Which, _: Deadline) -> Result<bool> {
        let (mut store, now) = self.store.access()?;
        Ok(store.force_release(key, which, now))
    }

    async fn watermark(&self, name: &Key, _: Deadline) -> Result<u64> {
        Ok(self.store.access()?.0.watermarks.get(name).copied().unwrap_or(0))
    }

    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        self.raise_watermarks(&[(name.clone(), value)], deadline).await
    }

    async fn raise_watermarks(&self, raises: &[(Key, u64)], _: Deadline) -> Result<()> {
        let (mut store, _) = self.store.access()?;
        for (name, value) in raises {
            let watermark = store.watermarks.entry(name.clone()).or_default();
            *watermark = (*value).max(*watermark);
        }
        Ok(())
    }

    async fn raise_watermark_from(
        &self,
        name: &Key,
        expected: u64,
        value: u64,
        _: Deadline,
    ) -> Result<bool> {
        let (mut store, _) = self.store.access()?;
        match store.watermarks.get_mut(name) {
            Some(watermark) if *watermark == expected => *watermark = value,
            _ => return Ok(false),
        }
        Ok(true)
    }

    async fn remove_watermark(&self, name: &Key, _: Deadline) -> Result<bool> {
        Ok(self.store.access()?.0.watermarks.remove(name).is_some())
    }

    async fn list_watermarks(&self, prefix: &str, _: Option<&Cursor>, _: Deadline) -> Result<Page> {
        let (store, _) = self.store.access()?;
        let names = store.watermarks.keys().filter(|name| name.as_str().starts_with(prefix));
        Ok(Page::new(names.cloned().collect(), None))
    }
}
