//! The `memory:` backend, with and without fair queueing.

use std::sync::Arc;

use conformance_tests::{Subject, async_trait};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Memory, Result};

pub(crate) struct InMemory {
    name: &'static str,
    url: &'static str,
}

pub(crate) static ALL: [InMemory; 2] = [
    InMemory { name: "memory", url: "memory:{space}" },
    InMemory { name: "memory-fair", url: "memory:{space}?fair=true" },
];

#[async_trait]
impl Subject for InMemory {
    fn name(&self) -> &'static str {
        self.name
    }

    fn url(&self) -> &'static str {
        self.url
    }

    fn supports_migration(&self) -> bool {
        true
    }

    async fn connect(&self, url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
        Ok(Arc::new(Memory::from_url(url)?))
    }

    fn processes(&self) -> Result<(), &'static str> {
        Err("the store lives in one process")
    }
}
