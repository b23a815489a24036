//! The task that maintains one pub/sub connection.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use lockkit_core::support::{Backoff, Disconnect, ErrorClass, Reconnect, keep_connected};
use tokio::time::{sleep, timeout};

use super::channels::{Channels, UNSUBSCRIBE_DELAY};
use super::connection::{Connection, Incoming};
use super::source::Source;
use crate::error::driver_error;
use crate::format::redisson;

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
/// They become rare, because a waiter that has been idle for long must cost the server little.
const FIRST_PING: Duration = Duration::from_secs(5);
const PING_INTERVAL: Duration = Duration::from_secs(20);

enum Event {
    /// A message was delivered to the waiters.
    Message,
    /// The set of channels may have changed.
    Resync,
    /// The server has ended the subscription to this channel.
    Unsubscribed(Vec<u8>),
}

impl Reconnect for Subscriber {
    async fn connect_and_serve(&mut self) -> Disconnect {
        let result = match self.source.open().await {
            // A subscription or ping in flight must not keep the subscriber on a failed node.
            Ok(connection) => Ok(tokio::select! {
                disconnect = self.serve(connection) => disconnect,
                () = self.source.moved() => Disconnect::Interrupted,
            }),
            Err(error) => Err(error),
        };
        let Some(channels) = self.channels.upgrade() else { return Disconnect::Finished };
        match &result {
            Ok(Disconnect::Finished) => return Disconnect::Finished,
            Ok(_) => channels.disconnected(self.index),
            // Before Redis 6 there is no RESP3. The classic connection reports any other cause.
            Err(_) if self.source.is_sharded() => {}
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
    async fn serve(&self, mut connection: Connection) -> Disconnect {
        let mut subscribed = HashSet::new();
        let mut idle_since = None;
        let mut next_ping = Instant::now() + FIRST_PING;
        loop {
            let Some(channels) = self.channels.upgrade() else { return Disconnect::Finished };
            if self.sync_subscriptions(&channels, &mut connection, &mut subscribed).await.is_none()
            {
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
            let limit = channels.response_timeout();
            drop(channels);
            if Instant::now() >= next_ping {
                if !matches!(timeout(limit, connection.ping()).await, Ok(Ok(_))) {
                    return Disconnect::Interrupted;
                }
                next_ping = Instant::now() + PING_INTERVAL;
            }
            loop {
                match self.next(&mut connection, tick).await {
                    Some(Event::Message) => {}
                    Some(Event::Resync) => break,
                    Some(Event::Unsubscribed(channel)) => {
                        if subscribed.contains(&channel) {
                            return Disconnect::Interrupted;
                        }
                    }
                    None => return Disconnect::Interrupted,
                }
            }
        }
    }

    /// Waits for the next event. Returns `None` if the connection must be replaced.
    async fn next(&self, connection: &mut Connection, tick: Duration) -> Option<Event> {
        let changed = async {
            // The timeout limits how long this strong reference keeps a dropped client alive.
            if let Some(channels) = self.channels.upgrade() {
                let _ = timeout(IDLE_TIMEOUT, channels.changed(self.index)).await;
            }
        };
        tokio::select! {
            incoming = connection.next() => {
                let message = match incoming? {
                    Incoming::Message(message) => message,
                    Incoming::Unsubscribed(channel) => return Some(Event::Unsubscribed(channel)),
                };
                let channel: Vec<u8> = message.get_channel().ok()?;
                if let Some(channels) = self.channels.upgrade() {
                    channels.deliver(self.index, &channel, message.get_payload_bytes());
                }
                Some(Event::Message)
            }
            () = changed => Some(Event::Resync),
            () = sleep(tick) => Some(Event::Resync),
        }
    }

    /// Subscribes and unsubscribes to match the current waiters. Returns `None` on failure.
    async fn sync_subscriptions(
        &self,
        channels: &Channels,
        connection: &mut Connection,
        subscribed: &mut HashSet<Vec<u8>>,
    ) -> Option<()> {
        let limit = channels.response_timeout();
        let (add, remove) = channels.reconcile(self.index, subscribed);
        // The ACL may allow only some kinds of channel, and one denial fails a whole command.
        let mut by_kind = BTreeMap::<_, Vec<_>>::new();
        for channel in add {
            by_kind.entry(redisson::channel_kind(&channel)).or_default().push(channel);
        }
        for (redisson_kind, add) in by_kind {
            if let Err(error) = timeout(limit, connection.subscribe(&add)).await.ok()? {
                let mut error = driver_error(&"the server", error);
                let Some(kind) = redisson_kind else {
                    if error.is_retryable() && subscribed.is_empty() {
                        error = self.source.probe_subscribe(limit).await.unwrap_or(error);
                    }
                    channels.warn_if_denied(&error);
                    return None;
                };
                // Redisson's channels are optional. After a permanent error they count as
                // subscribed, so that they are not requested again.
                match error.class {
                    ErrorClass::Permission if self.source.expects_redisson() => {
                        channels.warn_of_denied_redisson_channel(kind, self.source.is_sharded());
                    }
                    _ if error.is_retryable() => return None,
                    // Redisson is not expected, or the server predates sharded channels.
                    _ => {}
                }
            }
            channels.confirm(self.index, &add);
            subscribed.extend(add);
        }
        if !remove.is_empty() {
            timeout(limit, connection.unsubscribe(&remove, subscribed.len())).await.ok()??;
            subscribed.retain(|channel| !remove.contains(channel));
        }
        Some(())
    }
}
