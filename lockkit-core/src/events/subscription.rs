//! Delivers events to one subscriber, on a dedicated thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};

use tokio::runtime::Handle;

use super::Subscriber;
use super::backlog::Backlog;
use crate::runtime::{CallerSpan, PendingGuard, PendingWork};
use crate::types::Event;
use crate::util::Mutex;

/// The sending side. When it is dropped, the thread delivers the remaining events and exits.
#[derive(Debug)]
pub(super) struct Subscription {
    shared: Arc<Shared>,
    /// Started by the first event, so that a process may still fork after it has subscribed.
    thread: OnceLock<Thread>,
    undelivered: PendingWork,
}

#[derive(Debug)]
struct Shared {
    /// Taken by the thread, so that the subscriber is also dropped there.
    subscriber: Mutex<Option<Box<dyn Subscriber>>>,
    /// The runtime in which the application subscribed, for subscribers that spawn tasks.
    runtime: Option<Handle>,
    batch: Mutex<Batch>,
    closed: AtomicBool,
}

#[derive(Debug, Default)]
struct Batch {
    backlog: Backlog,
    /// Counts the batch as undelivered until it is dropped.
    pending: Option<PendingGuard>,
}

impl Subscription {
    pub(super) fn new(subscriber: Box<dyn Subscriber>, undelivered: PendingWork) -> Self {
        let subscriber = Mutex::new(Some(subscriber));
        let shared = Shared {
            subscriber,
            runtime: Handle::try_current().ok(),
            batch: Mutex::default(),
            closed: AtomicBool::new(false),
        };
        Self { shared: Arc::new(shared), thread: OnceLock::new(), undelivered }
    }

    /// Queues `event`. Never waits for the subscriber.
    pub(super) fn send(&self, event: &Event, caller: Option<&CallerSpan>) {
        let mut batch = self.shared.batch.lock();
        batch.backlog.push(event, caller);
        batch.pending.get_or_insert_with(|| self.undelivered.begin());
        if let Some(thread) = self.thread.get() {
            drop(batch);
            return thread.unpark();
        }
        // The mutex keeps a second thread from starting. After a failure, the next event retries.
        let shared = Arc::clone(&self.shared);
        let builder = thread::Builder::new().name("lockkit-events".to_owned());
        if let Ok(started) = builder.spawn(move || shared.deliver()) {
            self.thread.get_or_init(|| started.thread().clone());
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Release);
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }
}

impl Shared {
    fn deliver(&self) {
        let _context = self.runtime.as_ref().map(Handle::enter);
        let Some(subscriber) = self.subscriber.lock().take() else { return };
        loop {
            let closed = self.closed.load(Ordering::Acquire);
            let batch = std::mem::take(&mut *self.batch.lock());
            if batch.backlog.is_empty() {
                if closed {
                    return;
                }
                thread::park();
                continue;
            }
            for (event, caller) in batch.backlog.into_events() {
                // The panic hook has already reported a panic.
                let _ = catch_unwind(AssertUnwindSafe(|| match caller {
                    Some(caller) => caller.enter(|| subscriber.on_event(&event)),
                    None => subscriber.on_event(&event),
                }));
            }
        }
    }
}
