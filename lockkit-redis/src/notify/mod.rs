//! Release notifications, over one pub/sub connection per server for all keys.
//!
//! Pub/sub does not store messages. A waiter therefore retries after its subscription is confirmed,
//! a late or repeated confirmation wakes all waiters, and polling remains the fallback.
//!
//! A manual deletion and the end of `min_hold` notify no waiter.
//!
//! Releases are announced on lockkit's own channel, because keyspace notifications need a server
//! setting. The `redis` crate's automatic resubscription is not used, because it needs Redis 6.

mod channels;
mod connection;
pub(crate) mod shards;
pub(crate) mod source;
mod subscriber;

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::OnDemand;
use lockkit_core::{Bell, Core, Deadline, Token, Wake};

use self::channels::Channels;
use self::source::Source;
use self::subscriber::Subscriber;

/// Delivers release notifications to the waiters of one client.
pub(crate) struct Notifier {
    channels: Arc<Channels>,
    subscribers: Vec<OnDemand<Subscriber>>,
}

impl Notifier {
    /// A subscription or release counts once `quorum` of the `sources` have reported it. Warnings
    /// are emitted through `core`.
    pub(crate) fn new(core: Core, sources: Vec<Arc<Source>>, quorum: usize) -> Self {
        let channels = Arc::new(Channels::new(core, sources.len(), quorum));
        let subscribers = sources.into_iter().enumerate().map(|(index, source)| {
            OnDemand::new(Subscriber { channels: Arc::clone(&channels), source, index })
        });
        Self { subscribers: subscribers.collect(), channels }
    }

    /// Subscribes the waiter with `token` to `channel`.
    pub(crate) fn subscribe(&self, channel: Vec<u8>, token: Token) -> Subscription {
        let bell = Arc::new(Bell::new());
        let own = self.register(channel, token, &bell);
        Subscription { bell, own, extra: Vec::new(), sharded: Vec::new(), first_wait: true }
    }

    /// Adds `channels` to `subscription`, unless it has been extended already.
    pub(crate) fn extend(&self, subscription: &mut Subscription, channels: &[Vec<u8>]) {
        if subscription.extra.is_empty() {
            subscription.extra = self.register_all(channels, subscription);
        }
    }

    fn register_all(&self, channels: &[Vec<u8>], waiter: &Subscription) -> Vec<Registration> {
        let register = |name: &Vec<u8>| self.register(name.clone(), waiter.own.token, &waiter.bell);
        let registrations = channels.iter().map(register).collect();
        // The waiter may have missed a message since its attempt. A channel that is subscribed
        // already gets no confirmation that would wake it.
        waiter.bell.ring();
        registrations
    }

    fn register(&self, channel: Vec<u8>, token: Token, bell: &Arc<Bell>) -> Registration {
        self.channels.add(&channel, token, Arc::clone(bell));
        for subscriber in &self.subscribers {
            subscriber.ensure_running(Subscriber::run);
        }
        Registration { channels: Arc::clone(&self.channels), channel, token }
    }
}

/// One waiter's subscription, which ends on drop.
#[derive(Debug)]
pub(crate) struct Subscription {
    bell: Arc<Bell>,
    /// lockkit's channel.
    own: Registration,
    /// Another library's classic channels.
    extra: Vec<Registration>,
    /// Another library's sharded channels.
    sharded: Vec<Registration>,
    /// Whether `ready` has not been called yet.
    first_wait: bool,
}

/// A waiter's entry in one channel, which is removed on drop.
#[derive(Debug)]
struct Registration {
    channels: Arc<Channels>,
    channel: Vec<u8>,
    token: Token,
}

/// How long a waiter waits for the server to confirm its subscription before it attempts to
/// acquire. A later confirmation wakes the waiter.
const CONFIRMATION_WAIT: Duration = Duration::from_millis(100);

impl Subscription {
    /// Returns a receiver for future notifications.
    ///
    /// The first call waits for the server's confirmation, but only briefly. A
    /// server that accepts commands but not subscriptions must not prevent the acquire attempt.
    pub(crate) async fn ready(&mut self, deadline: Deadline) -> Wake {
        if std::mem::take(&mut self.first_wait)
            && let Some(mut confirmed) = self.own.channels.confirmed(&self.own.channel)
        {
            let quorum = self.own.channels.quorum();
            let limit = CONFIRMATION_WAIT.min(deadline.short_delay());
            let _ = tokio::time::timeout(limit, confirmed.wait_for(|n| *n >= quorum)).await;
        }
        // Create the receiver last, so that the confirmation does not trigger a redundant attempt.
        self.bell.listen()
    }

    /// Whether enough servers deliver notifications. The waiter is woken when that ends.
    pub(crate) fn is_confirmed(&self) -> bool {
        let channels = &self.own.channels;
        channels.confirmed(&self.own.channel).is_some_and(|n| *n.borrow() >= channels.quorum())
    }
}

impl Registration {
    fn belongs_to(&self, notifier: &Notifier) -> bool {
        Arc::ptr_eq(&self.channels, &notifier.channels)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.channels.remove(&self.channel, self.token);
    }
}
