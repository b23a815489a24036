//! Runs the lockkit conformance suite against this backend.

use std::{path::PathBuf, process::ExitCode, sync::Arc};

use conformance_tests::{Subject, async_trait};
use lockfile::FileLock;
use lockkit_core::{DistributedLock, Result, url::ConnectUrl};

struct FileBackend;

#[async_trait]
impl Subject for FileBackend {
    fn name(&self) -> &'static str {
        "lockfile"
    }
    fn url(&self) -> &'static str {
        "lockfile:{dir}/locks"
    }
    async fn connect(&self, url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
        Ok(Arc::new(FileLock::from_url(url)?))
    }
    fn supports_migration(&self) -> bool {
        true
    }
    fn runs_table(&self) -> PathBuf {
        concat!(env!("CARGO_MANIFEST_DIR"), "/RUNS.md").into()
    }
}

fn main() -> ExitCode {
    conformance_tests::main(&[&FileBackend])
}
