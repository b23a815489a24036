//! Runs work under a lock and releases the lock afterwards.

use std::sync::Arc;

use crate::api::{Guard, Interrupted};
use crate::types::Error;

/// Runs `work` while the lock is held, then releases it. The lock is released even if `work` panics
/// or keeps a clone of the guard, or if this future is dropped.
pub(crate) async fn with<T, W: Future<Output = T>>(
    guard: Guard,
    work: impl FnOnce(Arc<Guard>) -> W,
) -> Result<T, Interrupted<T>> {
    // Declared first, so that the work is dropped before the lock is released.
    let guard = ReleaseOnDrop(Arc::new(guard));
    let output = guard.0.run(work(Arc::clone(&guard.0))).await?;
    match guard.0.release().await {
        Err(Error::Lost(lost)) => Err(Interrupted { lost, output: Some(output) }),
        // The lock was held throughout the work, and the release continues in the background. An
        // error here would make the caller repeat the work.
        _ => Ok(output),
    }
}

/// Releases the lock when dropped, even if clones of the guard remain.
#[derive(Debug)]
pub(super) struct ReleaseOnDrop(pub(super) Arc<Guard>);

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        self.0.release_in_background();
    }
}
