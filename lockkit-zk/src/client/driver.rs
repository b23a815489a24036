//! Lets a session stop the task of its driver client, so that another client can take it over.
//!
//! The driver has no such operation. Dropping its client would close the session, and leaving it
//! running would move the session back at its next reconnect.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use spawns_core::{Spawn, Task};
use tokio::sync::watch;
use zookeeper_client::OneshotWatcher;

/// A handle to the task of one driver client. Dropping it does not stop the task.
#[derive(Debug, Clone, Default)]
pub(crate) struct DriverTask {
    is_stopped: watch::Sender<bool>,
}

impl DriverTask {
    /// Awaits the driver's `connect`, and takes control of the task that it spawns.
    pub(super) async fn connect<T>(&self, connect: impl Future<Output = T>) -> T {
        let mut connect = pin!(connect);
        poll_fn(|cx| {
            let _scope = spawns_core::enter(self);
            connect.as_mut().poll(cx)
        })
        .await
    }

    /// Closes the connection, but not the session. Pending requests fail with an unknown outcome.
    /// The client's state no longer changes.
    pub(crate) fn stop(&self) {
        self.is_stopped.send_replace(true);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.is_stopped.borrow()
    }

    pub(crate) async fn stopped(&self) {
        // This cannot fail, because `self` is a sender.
        let _ = self.is_stopped.subscribe().wait_for(|is_stopped| *is_stopped).await;
    }

    /// Resolves when `watcher` fires, its session ends or the task is stopped.
    pub(crate) fn fired(&self, watcher: OneshotWatcher) -> impl Future<Output = ()> + Send + use<> {
        let is_stopped = self.is_stopped.clone();
        let mut changed = Box::pin(watcher.changed());
        poll_fn(move |cx| {
            // `changed` panics once the task is gone. The guard delays `stop` during the poll.
            let is_stopped = is_stopped.borrow();
            if *is_stopped { Poll::Ready(()) } else { changed.as_mut().poll(cx).map(drop) }
        })
    }
}

impl Spawn for DriverTask {
    fn spawn(&self, task: Task) {
        let handle = self.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = handle.stopped() => {}
                () = Box::into_pin(task.future) => {}
            }
        });
    }
}
