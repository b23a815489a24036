//! Logs a client's warnings through `tracing`, whether or not the client has subscribers.

use std::sync::{Arc, OnceLock};

use super::Subscriber;
use super::subscription::Subscription;
use crate::runtime::{CallerSpan, PendingWork, background};
use crate::types::{Event, EventKind, Subject};
use crate::util::redact;

#[derive(Debug)]
pub(super) struct Log {
    backend: &'static str,
    name: OnceLock<Arc<str>>,
    subscription: OnceLock<Subscription>,
    undelivered: PendingWork,
}

impl Log {
    pub(super) fn new(backend: &'static str, undelivered: PendingWork) -> Self {
        Self { backend, name: OnceLock::new(), subscription: OnceLock::new(), undelivered }
    }

    pub(super) fn set_name(&self, name: &str) {
        self.name.get_or_init(|| redact(name).into());
    }

    /// Creates an event of this client.
    pub(super) fn event(&self, claim: Option<Subject>, kind: EventKind) -> Event {
        Event::new(self.backend, self.name.get().cloned(), claim, kind)
    }

    /// Logs on a separate thread. Before the background runtime has started, it logs synchronously,
    /// because there is no lock that a slow logger could delay.
    pub(super) fn write(&self, message: Arc<str>) {
        if background::running().is_none() {
            // The process may still fork, so this must not start a thread.
            return self.write_blocking(message);
        }
        self.subscription
            .get_or_init(|| Subscription::new(Box::new(Writer), self.undelivered.clone()))
            .send(&self.warning(message), CallerSpan::current().as_ref());
    }

    pub(super) fn write_blocking(&self, message: Arc<str>) {
        Writer.on_event(&self.warning(message));
    }

    fn warning(&self, message: Arc<str>) -> Event {
        self.event(None, EventKind::Warning { message })
    }
}

#[derive(Debug)]
struct Writer;

impl Subscriber for Writer {
    fn on_event(&self, event: &Event) {
        let message = match &event.kind {
            // A cause can quote the store's response, which must not be able to forge a log line.
            EventKind::Warning { message } => message.replace(char::is_control, " "),
            EventKind::EventsDropped { count } => {
                format!("{count} warning(s) were dropped because the logger is too slow")
            }
            _ => return,
        };
        let lock = event.name.as_deref();
        tracing::warn!(target: "lockkit", backend = event.backend, lock, "{message}");
    }
}
