//! Spawns tasks, and ties their lifetime to an owner.

use futures_util::FutureExt;
use tokio::task::{AbortHandle, JoinHandle};

/// Spawns `future` on the current runtime. Tokio's task code is compiled for each type of future, so
/// this erases the type. Acquires and releases avoid that allocation with `tokio::spawn`.
pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(future.boxed())
}

/// A task that is aborted on drop.
#[derive(Debug, Default)]
pub(crate) struct AbortOnDrop(Option<AbortHandle>);

impl AbortOnDrop {
    /// Spawns `future` on the current runtime.
    pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(Some(spawn(future).abort_handle()))
    }

    pub(crate) fn is_running(&self) -> bool {
        self.0.as_ref().is_some_and(|task| !task.is_finished())
    }
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}
