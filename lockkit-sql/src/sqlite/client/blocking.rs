//! File-system calls, moved to the blocking pool.
//!
//! Backend code runs on the background runtime, or on a caller's thread under a mutex that the
//! background runtime takes. A hung disk must not stall either thread.

use std::path::Path;
use std::sync::Arc;

use lockkit_core::{Error, Result};
use tokio::sync::Semaphore;

/// Calls cannot be cancelled, so without a limit, retries on a hung disk would fill the pool that all
/// clients share.
const MAX_THREADS: usize = 4;

/// Runs the blocking calls for one database file.
#[derive(Debug)]
pub(crate) struct Blocking {
    path: Arc<Path>,
    threads: Arc<Semaphore>,
}

impl Blocking {
    pub(crate) fn new(path: &Path) -> Self {
        Self { path: path.into(), threads: Arc::new(Semaphore::new(MAX_THREADS)) }
    }

    /// Runs `call` with the path of the file. If the future is dropped, the call still completes.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Path) -> T + Send + 'static,
    ) -> Result<T> {
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        let path = Arc::clone(&self.path);
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            call(&path)
        });
        task.await
            .map_err(|e| Error::unavailable("a file-system call did not complete").with_source(e))
    }
}
