//! Runs futures concurrently, and ties the lifetime of a task to its owner.

use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::{maybe_done, poll_fn};
use tokio::task::{AbortHandle, JoinHandle};

/// Spawns `future` on the current runtime. Tokio's task code is compiled for each type of future, so
/// this erases the type. Acquires and releases avoid that allocation with `tokio::spawn`.
pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(future.boxed())
}

/// Awaits a few futures concurrently, and returns their outputs in order. Each wake-up polls all of
/// them. `join_all` does the same for short lists, but also compiles a scheduler for long ones.
pub(crate) async fn join_few<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let mut futures: Vec<_> = futures.into_iter().map(maybe_done).map(Box::pin).collect();
    let all_done = poll_fn(|cx| {
        let mut are_done = true;
        for future in &mut futures {
            are_done &= future.poll_unpin(cx).is_ready();
        }
        if are_done { Poll::Ready(()) } else { Poll::Pending }
    });

    all_done.await;
    futures.iter_mut().filter_map(|future| future.as_mut().take_output()).collect()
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
