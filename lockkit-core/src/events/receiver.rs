//! The two ways to receive events: a stream and a callback.

use std::fmt::Debug;

use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use crate::types::Event;

/// A stream of one client's events. A slow receiver never delays a lock: it loses the oldest
/// events, which [`missed`](Self::missed) counts.
#[derive(Debug)]
pub struct Events {
    pub(super) receiver: broadcast::Receiver<Event>,
    pub(super) missed: u64,
}

impl Events {
    /// Waits for the next event. Returns `None` once the client has been dropped.
    ///
    /// # Cancel safety
    /// Cancel-safe: no event is lost.
    pub async fn recv(&mut self) -> Option<Event> {
        loop {
            match self.receiver.recv().await {
                Ok(event) => return Some(event),
                Err(RecvError::Lagged(n)) => self.missed += n,
                Err(RecvError::Closed) => return None,
            }
        }
    }

    /// Returns the next event without waiting, or `None` if none is queued.
    pub fn try_recv(&mut self) -> Option<Event> {
        loop {
            match self.receiver.try_recv() {
                Ok(event) => return Some(event),
                Err(broadcast::error::TryRecvError::Lagged(n)) => self.missed += n,
                Err(_) => return None,
            }
        }
    }

    /// Returns the number of events lost because this receiver lagged.
    pub fn missed(&self) -> u64 {
        self.missed
    }
}

/// Receives a client's events in order, for metrics and traces.
///
/// Each subscriber runs on a dedicated thread, inside the `tracing` span in which the event
/// occurred. If it blocks, it delays neither locks nor other subscribers. Delivery is asynchronous:
/// [`Core::flush_events`](crate::Core::flush_events) and [`close`](crate::LockExt::close) wait for
/// it.
///
/// Once 16,384 events are queued for a subscriber, further ones are dropped and counted in
/// [`EventsDropped`](crate::EventKind::EventsDropped). The events that start and end a wait, a hold
/// or an outage are only dropped together, so gauges are correct again as soon as the subscriber
/// has caught up.
///
/// Because a logger can block, lockkit also discards the drivers' own `tracing` output during lock
/// requests. It cannot do that for the `log` crate. A blocked `log` logger can therefore delay renewals,
/// although holders still learn of a loss on time. Forward `log` to `tracing`, or turn off the targets
/// `sqlx`, `zookeeper_client`, `rustls`, `h2`, `hyper_util`, `tonic`, `tower` and `tracing::span`.
pub trait Subscriber: Debug + Send + Sync + 'static {
    /// Handles one event. A panic is caught and does not affect locks or later events.
    fn on_event(&self, event: &Event);

    /// Whether this subscriber logs [`Lost`](crate::EventKind::Lost) and
    /// [`ReleaseMismatch`](crate::EventKind::ReleaseMismatch) events, so that the client need not.
    /// It is called once, on subscribing. A subscriber that wraps another should forward it.
    ///
    /// The client limits the rate of its own messages about losses. `Traces` logs every one.
    fn logs_losses(&self) -> bool {
        false
    }
}
