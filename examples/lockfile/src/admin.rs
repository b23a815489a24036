//! The operations that do not belong to a claim. Jobs and migrations need the watermarks.

use std::path::Path;
use std::sync::Arc;

use lockkit_core::{AdminOps, Cursor, Deadline, Key, Page, Result, encoding};

use crate::table::update;

pub(crate) struct FileAdmin {
    pub(crate) file: Arc<Path>,
}

impl AdminOps for FileAdmin {
    async fn ping(&self, deadline: Deadline) -> Result<()> {
        update(&self.file, deadline, |_, _| ()).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        update(&self.file, deadline, |table, _| {
            let stored = table.watermarks.entry(name.encoded().into_owned()).or_default();
            *stored = value.max(*stored);
        })
        .await
    }

    async fn watermark(&self, name: &Key, deadline: Deadline) -> Result<u64> {
        let name = name.encoded();
        update(&self.file, deadline, |table, _| table.watermarks.get(&*name).map_or(0, |v| *v))
            .await
    }

    async fn remove_watermark(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        let name = name.encoded();
        update(&self.file, deadline, |table, _| table.watermarks.remove(&*name).is_some()).await
    }

    async fn list_watermarks(
        &self,
        prefix: &str,
        _: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        update(&self.file, deadline, |table, _| {
            let names = table.watermarks.keys().filter_map(|name| encoding::decode(name));
            let names = names.filter(|name| name.starts_with(prefix));
            Page::new(names.filter_map(|name| Key::new(name).ok()).collect(), None)
        })
        .await
    }
}
