//! Release notifications, over one pub/sub connection per server for all keys.
//!
//! Pub/sub does not store messages. A waiter therefore retries after its subscription is confirmed,
//! a late or repeated confirmation wakes all waiters, and polling remains the fallback.

mod channels;
pub(crate) mod source;
mod subscriber;

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{Core, Token, Wake};

use self::channels::Channels;
use self::source::Source;

/// Delivers release notifications to the waiters of one client.
#[derive(Debug)]
pub(crate) struct Notifier {
    channels: Arc<Channels>,
    sources: Vec<Arc<Source>>,
}

impl Notifier {
    /// A subscription or release counts once `quorum` of the `sources` have reported it. Warnings
    /// are emitted through `core`.
    pub(crate) fn new(core: Core, sources: Vec<Arc<Source>>, quorum: usize) -> Self {
        Self { channels: Arc::new(Channels::new(core, sources.len(), quorum)), sources }
    }

    /// Subscribes the waiter with `token` to `channel`.
    pub(crate) fn subscribe(&self, channel: Vec<u8>, token: Token) -> Subscription {
        let channels = Arc::clone(&self.channels);
        let subscription = Subscription { channels, channel, token, first_wait: true };
        self.channels.add(&subscription.channel, token);
        for index in self.channels.reserve_stopped_subscribers() {
            if let Some(source) = self.sources.get(index) {
                subscriber::start(&self.channels, Arc::clone(source), index);
            }
        }
        subscription
    }
}

/// One waiter's subscription, which ends on drop.
#[derive(Debug)]
pub(crate) struct Subscription {
    channels: Arc<Channels>,
    channel: Vec<u8>,
    token: Token,
    /// Whether `ready` has not been called yet.
    first_wait: bool,
}

/// How long a waiter waits for the server to confirm its subscription before it attempts to
/// acquire. A later confirmation wakes the waiter.
const CONFIRMATION_WAIT: Duration = Duration::from_millis(100);

impl Subscription {
    /// Returns a receiver for future notifications.
    ///
    /// The first call waits for the server's confirmation, for at most a quarter of `timeout`. A
    /// server that accepts commands but not subscriptions must not prevent the acquire attempt.
    pub(crate) async fn ready(&mut self, timeout: Duration) -> Wake {
        if std::mem::take(&mut self.first_wait)
            && let Some(mut confirmed) = self.channels.confirmed(&self.channel)
        {
            let quorum = self.channels.quorum();
            let limit = CONFIRMATION_WAIT.min(timeout / 4);
            let _ = tokio::time::timeout(limit, confirmed.wait_for(|n| *n >= quorum)).await;
        }
        // Create the receiver last, so that the confirmation does not trigger a redundant attempt.
        self.channels.wake(&self.channel, self.token)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.channels.remove(&self.channel, self.token);
    }
}
