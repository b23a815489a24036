//! Distributes a client's events to its subscribers and streams.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::broadcast;

use super::limited_log::LimitedLog;
use super::log::Log;
use super::subscription::Subscription;
use super::{Events, Subscriber};
use crate::runtime::{CallerSpan, PendingWork, Scheduler, background};
use crate::types::{BootInstant, Error, Event, EventKind, Key, LossReason, Lost, Subject};
use crate::util::rounded;

/// How many events a stream may lag behind.
const STREAM_CAPACITY: usize = 4096;

/// The sending side of a client's events. It creates buffers and threads on first use.
#[derive(Debug)]
pub(crate) struct Emitter {
    streams: OnceLock<broadcast::Sender<Event>>,
    subscriptions: OnceLock<Box<Node>>,
    log: Arc<Log>,
    losses: Arc<LimitedLog>,
    outages: Arc<LimitedLog>,
    subscriber_logs_losses: AtomicBool,
    undelivered: PendingWork,
}

/// A node of an append-only list, which can be read without a lock.
#[derive(Debug)]
struct Node {
    subscription: Subscription,
    next: OnceLock<Box<Node>>,
}

impl Emitter {
    pub(crate) fn new(backend: &'static str, scheduler: &Scheduler) -> Self {
        let undelivered = PendingWork::default();
        let log = Arc::new(Log::new(backend, undelivered.clone()));
        Self {
            streams: OnceLock::new(),
            subscriptions: OnceLock::new(),
            losses: LimitedLog::new(&log, "lost locks", scheduler),
            outages: LimitedLog::new(&log, "failing acquires", scheduler),
            log,
            subscriber_logs_losses: AtomicBool::new(false),
            undelivered,
        }
    }

    /// Only the first call has an effect.
    pub(crate) fn set_name(&self, name: &str) {
        self.log.set_name(name);
    }

    pub(crate) fn subscribe(&self) -> Events {
        let sender = self.streams.get_or_init(|| broadcast::Sender::new(STREAM_CAPACITY));
        Events { receiver: sender.subscribe(), missed: 0 }
    }

    pub(crate) fn add(&self, subscriber: Box<dyn Subscriber>) {
        let logs_losses = subscriber.logs_losses();
        let subscription = Subscription::new(subscriber, self.undelivered.clone());
        let mut node = Box::new(Node { subscription, next: OnceLock::new() });
        let mut slot = &self.subscriptions;
        while let Err(rejected) = slot.set(node) {
            node = rejected;
            let Some(occupant) = slot.get() else { return };
            slot = &occupant.next;
        }
        self.subscriber_logs_losses.fetch_or(logs_losses, Ordering::Release);
    }

    /// The current span, if there is a subscriber to pass it to.
    pub(crate) fn caller_span(&self) -> Option<CallerSpan> {
        self.subscriptions.get().and_then(|_| CallerSpan::current())
    }

    /// Emits the event that `make` returns. Does not call `make` if nothing has subscribed.
    pub(crate) fn emit(&self, make: impl FnOnce() -> (Option<Subject>, EventKind)) {
        let streams = self.streams.get();
        let first = self.subscriptions.get();
        if streams.is_none() && first.is_none() {
            return;
        }
        let (claim, kind) = make();
        let event = self.log.event(claim, kind);
        let caller = self.caller_span();
        for node in std::iter::successors(first, |node| node.next.get()) {
            node.subscription.send(&event, caller.as_ref());
        }
        if let Some(streams) = streams {
            // Sending fails only without receivers. It calls their wakers, which may panic.
            let _ = catch_unwind(AssertUnwindSafe(|| drop(streams.send(event))));
        }
    }

    /// Logs a warning through `tracing`, without delaying any lock.
    pub(crate) fn log_warning(&self, message: Arc<str>) {
        self.log.write(message);
    }

    /// Logs a loss at a limited rate, unless a subscriber logs it.
    pub(crate) fn log_loss(&self, key: &Key, reason: &LossReason) {
        if !self.subscriber_logs_losses.load(Ordering::Acquire) {
            self.log_loss_without_event(key, reason);
        }
    }

    /// Logs a loss that no subscriber receives, at a limited rate.
    pub(crate) fn log_loss_without_event(&self, key: &Key, reason: &LossReason) {
        self.losses.warn(Lost::new(key.clone(), reason.clone()));
    }

    /// Logs, at a limited rate, that the attempts of a waiter keep failing.
    pub(crate) fn log_outage(&self, key: &Key, lasted: Duration, error: &Error) {
        self.outages.warn(format_args!(
            "attempts to acquire `{key}` have been failing for {:?}; the last error was: {error}",
            rounded(lasted),
            key = key.redacted()
        ));
    }

    fn summarize_logs(&self) {
        // In a forked child, the counts are the parent's, and their mutexes may be locked forever.
        if background::running().is_some() {
            self.losses.summarize();
            self.outages.summarize();
        }
    }

    /// Waits until no event is queued. Returns `false` if `deadline` comes first.
    pub(crate) async fn flush(&self, deadline: BootInstant) -> bool {
        self.summarize_logs();

        // Waiting with a deadline needs the watchdog thread, which may not be running yet if the
        // client has only emitted warnings.
        self.undelivered.count() == 0
            || (background::get_or_start().is_ok()
                && self.undelivered.idle(&Scheduler::default(), deadline).await)
    }
}

impl Drop for Emitter {
    fn drop(&mut self) {
        self.summarize_logs();
    }
}
