//! The operations that do not belong to a claim.

use lockkit_core::{AdminOps, Cursor, Deadline, Key, Page, Result, encoding};

use super::client::Client;

impl AdminOps for Client {
    async fn ping(&self, deadline: Deadline) -> Result<()> {
        self.query::<bool>("ping", deadline).await.map(drop)
    }

    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        let request = format!("raise {} {value}", self.stored_name(name));
        self.query::<u64>(&request, deadline).await.map(drop)
    }

    async fn watermark(&self, name: &Key, deadline: Deadline) -> Result<u64> {
        self.query(&format!("get {}", self.stored_name(name)), deadline).await
    }

    async fn remove_watermark(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        self.query(&format!("remove {}", self.stored_name(name)), deadline).await
    }

    async fn list_watermarks(
        &self,
        prefix: &str,
        _: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        let response = self.send(&format!("list {}", self.prefix), deadline).await?;
        let names = response.line.split(' ').skip(1).filter_map(encoding::decode);
        let names = names.filter(|name| name.starts_with(prefix));
        Ok(Page::new(names.filter_map(|name| Key::new(name).ok()).collect(), None))
    }
}
