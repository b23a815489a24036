//! The task that maintains one pub/sub connection.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use lockkit_core::support::{Backoff, Disconnect, Reconnect, keep_connected};
use redis::Value;
use redis::aio::{PubSub, PubSubSink, PubSubStream};
use tokio::time::{sleep, timeout};

use super::channels::{Channels, UNSUBSCRIBE_DELAY};
use super::source::Source;
use crate::error::driver_error;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the connection stays open without subscriptions.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(20);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Spawns the subscriber task. Must be called in the context of the background runtime.
pub(super) fn start(channels: &Arc<Channels>, source: Arc<Source>, index: usize) {
    let subscriber = Subscriber { channels: Arc::downgrade(channels), source, index };
    let backoff = Backoff::exponential(MIN_RECONNECT_DELAY, MAX_RECONNECT_DELAY);
    tokio::spawn(keep_connected(subscriber, backoff));
}

struct Subscriber {
    /// Weak, so that the task ends when the client is dropped.
    channels: Weak<Channels>,
    source: Arc<Source>,
    index: usize,
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        // This also runs if the task is cancelled, so that the next waiter starts a new one.
        if let Some(channels) = self.channels.upgrade() {
            channels.disconnected(self.index);
            channels.stop_subscriber(self.index, true);
        }
    }
}

/// Without pings, a dead connection would be indistinguishable from a lock that is never released.
const PING_INTERVAL: Duration = Duration::from_secs(5);

enum Event {
    /// A message was delivered to the waiters.
    Message,
    /// The set of channels may have changed.
    Resync,
}

impl Reconnect for Subscriber {
    async fn connect_and_serve(&mut self) -> Disconnect {
        let result = match self.source.open().await {
            Ok(connection) => Ok(self.serve(connection).await),
            Err(error) => Err(error),
        };
        let Some(channels) = self.channels.upgrade() else { return Disconnect::Finished };
        match &result {
            Ok(Disconnect::Finished) => return Disconnect::Finished,
            Ok(_) => channels.disconnected(self.index),
            Err(error) => channels.warn_if_denied(error),
        }
        // Remove unused channels, so that the task can stop while the server is unreachable.
        channels.reconcile(self.index, &HashSet::new());
        if channels.stop_subscriber(self.index, false) {
            return Disconnect::Finished;
        }
        result.unwrap_or(Disconnect::Failed)
    }
}

impl Subscriber {
    async fn serve(&self, connection: PubSub) -> Disconnect {
        let (mut sink, mut messages) = connection.split();
        let mut subscribed = HashSet::new();
        let mut idle_since = None;
        let mut last_ping = Instant::now();
        loop {
            let Some(channels) = self.channels.upgrade() else { return Disconnect::Finished };
            if self.sync_subscriptions(&channels, &mut sink, &mut subscribed).await.is_none() {
                return if subscribed.is_empty() {
                    Disconnect::Failed
                } else {
                    Disconnect::Interrupted
                };
            }
            if subscribed.is_empty() {
                let since = *idle_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= IDLE_TIMEOUT && channels.stop_subscriber(self.index, false) {
                    return Disconnect::Finished;
                }
            } else {
                idle_since = None;
            }
            let tick = match (channels.has_unused(), subscribed.is_empty()) {
                (true, _) => UNSUBSCRIBE_DELAY / 2,
                (false, true) => IDLE_TIMEOUT / 4,
                (false, false) => Duration::MAX,
            };
            drop(channels);
            if last_ping.elapsed() >= PING_INTERVAL {
                if !matches!(timeout(RESPONSE_TIMEOUT, sink.ping::<Value>()).await, Ok(Ok(_))) {
                    return Disconnect::Interrupted;
                }
                last_ping = Instant::now();
            }
            loop {
                match self.next(&mut messages, tick).await {
                    Some(Event::Message) => {}
                    Some(Event::Resync) => break,
                    None => return Disconnect::Interrupted,
                }
            }
        }
    }

    /// Waits for the next event. Returns `None` if the connection must be replaced.
    async fn next(&self, messages: &mut PubSubStream, tick: Duration) -> Option<Event> {
        let changed = async {
            // The timeout limits how long this strong reference keeps a dropped client alive.
            if let Some(channels) = self.channels.upgrade() {
                let _ = timeout(IDLE_TIMEOUT, channels.changed(self.index)).await;
            }
        };
        tokio::select! {
            message = messages.next() => {
                let message = message?;
                let channel: Vec<u8> = message.get_channel().ok()?;
                if let Some(channels) = self.channels.upgrade() {
                    channels.deliver(self.index, &channel, message.get_payload_bytes());
                }
                Some(Event::Message)
            }
            () = self.source.moved() => None,
            () = changed => Some(Event::Resync),
            () = sleep(tick) => Some(Event::Resync),
        }
    }

    /// Subscribes and unsubscribes to match the current waiters. Returns `None` on failure.
    async fn sync_subscriptions(
        &self,
        channels: &Channels,
        sink: &mut PubSubSink,
        subscribed: &mut HashSet<Vec<u8>>,
    ) -> Option<()> {
        let (add, remove) = channels.reconcile(self.index, subscribed);
        if !add.is_empty() {
            if let Err(error) = timeout(RESPONSE_TIMEOUT, sink.subscribe(&add)).await.ok()? {
                let mut error = driver_error(&"the server", error);
                if error.is_retryable() && subscribed.is_empty() {
                    error = self.source.probe_subscribe(RESPONSE_TIMEOUT).await.unwrap_or(error);
                }
                channels.warn_if_denied(&error);
                return None;
            }
            channels.confirm(self.index, &add);
            subscribed.extend(add);
        }
        if !remove.is_empty() {
            timeout(RESPONSE_TIMEOUT, sink.unsubscribe(&remove)).await.ok()?.ok()?;
            subscribed.retain(|channel| !remove.contains(channel));
        }
        Some(())
    }
}
