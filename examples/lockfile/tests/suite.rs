//! Runs the lockkit conformance suite against both backends.

use std::{path::PathBuf, process::ExitCode, sync::Arc};

use conformance_tests::servers::{self, Started};
use conformance_tests::{Subject, async_trait};
use lockfile::FileLock;
use lockfile::remote::{RemoteLock, serve};
use lockkit_core::{DistributedLock, Result, url::ConnectUrl};
use tokio::{net::TcpListener, runtime::Runtime};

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

struct RemoteBackend;

#[async_trait]
impl Subject for RemoteBackend {
    fn name(&self) -> &'static str {
        "remote"
    }
    fn start(&self) -> servers::Result<Option<Started>> {
        let runtime = Runtime::new()?;
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let url = format!("remote://{}?prefix={{space}}:", listener.local_addr()?);
        runtime.spawn(serve(listener));
        Ok(Some(Started::new(url, runtime)))
    }
    async fn connect(&self, url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
        Ok(Arc::new(RemoteLock::from_url(url)?))
    }
    fn supports_migration(&self) -> bool {
        true
    }
    fn runs_table(&self) -> PathBuf {
        FileBackend.runs_table()
    }
}

fn main() -> ExitCode {
    conformance_tests::main(&[&FileBackend, &RemoteBackend])
}
