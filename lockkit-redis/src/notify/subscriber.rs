//! The task that maintains one pub/sub connection.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::support::{Backoff, Disconnect, ErrorClass, Listener, Reconnect, keep_connected};
use tokio::time::{sleep, timeout};

use super::channels::{Channels, UNSUBSCRIBE_DELAY};
use super::connection::{Connection, Incoming};
use super::source::Source;
use crate::error::driver_error;
use crate::format::redisson;

/// How often a quiet connection checks for channels that have lost their last waiter.
const RESYNC_INTERVAL: Duration = Duration::from_secs(1);

const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(20);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Subscriber {
    pub(super) channels: Arc<Channels>,
    pub(super) source: Arc<Source>,
    pub(super) index: usize,
}

impl Listener for Subscriber {
    const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(750);

    fn has_waiters(&self) -> bool {
        self.channels.remove_expired()
    }

    fn on_stopped(&self) {
        self.channels.disconnected(self.index);
    }
}

/// Without pings, a dead connection would be indistinguishable from a lock that is never released.
/// They become rare, because a waiter that has been idle for long must cost the server little.
const FIRST_PING: Duration = Duration::from_secs(5);
const PING_INTERVAL: Duration = Duration::from_secs(20);

impl Reconnect for &Subscriber {
    async fn connect_and_serve(&mut self) -> Disconnect {
        while !self.has_waiters() {
            self.channels.changed(self.index).await;
        }

        let connection = match self.source.open().await {
            Ok(connection) => connection,
            // Before Redis 6 there is no RESP3. The classic connection reports any other cause.
            Err(_) if self.source.is_sharded() => return Disconnect::Failed,
            Err(error) => {
                self.channels.warn_if_denied(&error);
                return Disconnect::Failed;
            }
        };

        // A subscription or ping in flight must not keep the subscriber on a failed node.
        let disconnect = tokio::select! {
            disconnect = self.serve(connection) => disconnect,
            () = self.source.moved() => Disconnect::Interrupted,
        };
        self.channels.disconnected(self.index);
        disconnect
    }
}

impl Subscriber {
    pub(super) async fn run(self: Arc<Self>) {
        let backoff = Backoff::exponential(MIN_RECONNECT_DELAY, MAX_RECONNECT_DELAY);
        keep_connected(&*self, backoff).await;
    }

    async fn serve(&self, mut connection: Connection) -> Disconnect {
        let mut subscribed = HashSet::new();
        let mut next_ping = Instant::now() + FIRST_PING;
        while self.sync_subscriptions(&mut connection, &mut subscribed).await.is_some() {
            if Instant::now() >= next_ping {
                let limit = self.channels.response_timeout();
                if !matches!(timeout(limit, connection.ping()).await, Ok(Ok(_))) {
                    return Disconnect::Interrupted;
                }
                next_ping = Instant::now() + PING_INTERVAL;
            }

            if self.deliver(&mut connection, &subscribed).await.is_none() {
                return Disconnect::Interrupted;
            }
        }
        if subscribed.is_empty() { Disconnect::Failed } else { Disconnect::Interrupted }
    }

    /// Delivers messages until the set of channels may have changed. Returns `None` if the
    /// connection must be replaced.
    async fn deliver(
        &self,
        connection: &mut Connection,
        subscribed: &HashSet<Vec<u8>>,
    ) -> Option<()> {
        let tick = if self.channels.has_unused() { UNSUBSCRIBE_DELAY / 2 } else { RESYNC_INTERVAL };
        loop {
            let incoming = tokio::select! {
                incoming = connection.next() => incoming?,
                () = self.channels.changed(self.index) => return Some(()),
                () = sleep(tick) => return Some(()),
            };
            match incoming {
                Incoming::Message(message) => {
                    let channel: Vec<u8> = message.get_channel().ok()?;
                    self.channels.deliver(self.index, &channel, message.get_payload_bytes());
                }
                Incoming::Unsubscribed(channel) if subscribed.contains(&channel) => return None,
                Incoming::Unsubscribed(_) => {}
            }
        }
    }

    /// Subscribes and unsubscribes to match the current waiters. Returns `None` on failure.
    async fn sync_subscriptions(
        &self,
        connection: &mut Connection,
        subscribed: &mut HashSet<Vec<u8>>,
    ) -> Option<()> {
        let channels = &self.channels;
        let limit = channels.response_timeout();
        let (mut missing, remove) = channels.reconcile(self.index, subscribed);
        // The ACL may allow only some kinds of channel, and one denial fails a whole command.
        while let Some(redisson_kind) = missing.iter().map(|c| redisson::channel_kind(c)).min() {
            let add: Vec<_> =
                missing.extract_if(.., |c| redisson::channel_kind(c) == redisson_kind).collect();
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
