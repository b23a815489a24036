//! The operations that do not belong to a claim. Jobs and migrations need the watermarks.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::{Admin, Cursor, Key, Page, Result, encoding};

use crate::table::update;

pub(crate) struct FileAdmin {
    pub(crate) file: Arc<Path>,
}

#[async_trait]
impl Admin for FileAdmin {
    async fn ping(&self, timeout: Duration) -> Result<()> {
        update(&self.file, timeout, |_, _| ()).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64, timeout: Duration) -> Result<()> {
        update(&self.file, timeout, |table, _| {
            let stored = table.watermarks.entry(name.encoded().into_owned()).or_default();
            *stored = value.max(*stored);
        })
        .await
    }

    async fn watermark(&self, name: &Key, timeout: Duration) -> Result<u64> {
        let name = name.encoded();
        update(&self.file, timeout, |table, _| table.watermarks.get(&*name).map_or(0, |v| *v)).await
    }

    async fn remove_watermark(&self, name: &Key, timeout: Duration) -> Result<bool> {
        let name = name.encoded();
        update(&self.file, timeout, |table, _| table.watermarks.remove(&*name).is_some()).await
    }

    async fn list_watermarks(
        &self,
        prefix: &str,
        _: Option<&Cursor>,
        timeout: Duration,
    ) -> Result<Page> {
        update(&self.file, timeout, |table, _| {
            let names = table.watermarks.keys().filter_map(|name| encoding::decode(name));
            let names = names.filter(|name| name.starts_with(prefix));
            Page::new(names.filter_map(|name| Key::new(name).ok()).collect(), None)
        })
        .await
    }
}
