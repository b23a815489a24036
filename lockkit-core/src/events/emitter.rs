//! Distributes a client's events to its subscribers and streams.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use tokio::sync::broadcast;

use super::subscription::Subscription;
use super::{Events, Subscriber};
use crate::runtime::{CallerSpan, PendingWork, Scheduler, background};
use crate::types::{BootInstant, Event, EventKind, Subject};

/// How many events a stream may lag behind.
const STREAM_CAPACITY: usize = 4096;

/// The sending side of a client's events. It creates buffers and threads on first use.
#[derive(Debug)]
pub(crate) struct Emitter {
    backend: &'static str,
    streams: OnceLock<broadcast::Sender<Event>>,
    subscriptions: OnceLock<Box<Node>>,
    warning_log: OnceLock<Subscription>,
    undelivered: PendingWork,
}

/// A node of an append-only list, which can be read without a lock.
#[derive(Debug)]
struct Node {
    subscription: Subscription,
    next: OnceLock<Box<Node>>,
}

impl Emitter {
    pub(crate) fn new(backend: &'static str) -> Self {
        let (streams, subscriptions, warning_log, undelivered) = Default::default();
        Self { backend, streams, subscriptions, warning_log, undelivered }
    }

    pub(crate) fn subscribe(&self) -> Events {
        let sender = self.streams.get_or_init(|| broadcast::Sender::new(STREAM_CAPACITY));
        Events { receiver: sender.subscribe(), missed: 0 }
    }

    pub(crate) fn add(&self, subscriber: Box<dyn Subscriber>) {
        let subscription = Subscription::new(subscriber, self.undelivered.clone());
        let mut node = Box::new(Node { subscription, next: OnceLock::new() });
        let mut slot = &self.subscriptions;
        while let Err(rejected) = slot.set(node) {
            node = rejected;
            let Some(occupant) = slot.get() else { return };
            slot = &occupant.next;
        }
    }

    /// The current span, if there is a subscriber to pass it to.
    pub(crate) fn caller_span(&self) -> Option<CallerSpan> {
        self.subscriptions.get().and_then(|_| CallerSpan::current())
    }

    /// Emits the event that `make` returns. Does not call `make` if nothing has subscribed.
    pub(crate) fn emit(&self, make: impl FnOnce() -> (Option<Subject>, EventKind)) {
        let (streams, first) = (self.streams.get(), self.subscriptions.get());
        if streams.is_none() && first.is_none() {
            return;
        }
        let (claim, kind) = make();
        let (event, caller) = (Event::new(self.backend, claim, kind), self.caller_span());
        for node in std::iter::successors(first, |node| node.next.get()) {
            node.subscription.send(&event, caller.as_ref());
        }
        if let Some(streams) = streams {
            // Sending fails only without receivers. It calls their wakers, which may panic.
            let _ = catch_unwind(AssertUnwindSafe(|| drop(streams.send(event))));
        }
    }

    /// Logs a warning through `tracing`, on a separate thread. Before the background runtime has
    /// started, it logs synchronously, because there is no lock that a slow logger could delay.
    pub(crate) fn log_warning(&self, message: Arc<str>) {
        let event = Event::new(self.backend, None, EventKind::Warning { message });
        if background::running().is_none() {
            // The process may still fork, so this must not start a thread.
            return WarningLog.on_event(&event);
        }
        self.warning_log
            .get_or_init(|| Subscription::new(Box::new(WarningLog), self.undelivered.clone()))
            .send(&event, CallerSpan::current().as_ref());
    }

    /// Waits until no event is queued. Returns `false` if `deadline` comes first.
    pub(crate) async fn flush(&self, deadline: BootInstant) -> bool {
        // Waiting with a deadline needs the watchdog thread, which may not be running yet if the
        // client has only emitted warnings.
        self.undelivered.count() == 0
            || (background::get_or_start().is_ok()
                && self.undelivered.idle(&Scheduler::default(), deadline).await)
    }
}

#[derive(Debug)]
struct WarningLog;

impl Subscriber for WarningLog {
    fn on_event(&self, event: &Event) {
        if let EventKind::Warning { message } = &event.kind {
            tracing::warn!(target: "lockkit", backend = event.backend, "{message}");
        }
    }
}
