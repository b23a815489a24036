//! Ties the lifetime of a task to its owner.

use tokio::task::AbortHandle;

/// A task that is aborted on drop.
#[derive(Debug, Default)]
pub(crate) struct AbortOnDrop(Option<AbortHandle>);

impl AbortOnDrop {
    /// Spawns `future` on the current runtime.
    pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(Some(tokio::spawn(future).abort_handle()))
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
