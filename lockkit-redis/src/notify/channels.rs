//! Tracks the waiters on each channel and delivers messages to them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::support::Mutex;
use lockkit_core::{Bell, Core, Token};
use tokio::sync::{Notify, watch};

use crate::error::BackendError;
use crate::format::redisson;

/// How long a channel stays subscribed after its last waiter. Under contention, the next waiter
/// usually arrives within this time.
pub(super) const UNSUBSCRIBE_DELAY: Duration = Duration::from_millis(200);

/// State shared by a client's waiters and its subscriber tasks. Redlock has one subscriber per
/// instance, identified by index. Other deployments have one in total.
#[derive(Debug)]
pub(super) struct Channels {
    core: Core,
    quorum: usize,
    by_name: Mutex<HashMap<Vec<u8>, Channel>>,
    /// Wakes each subscriber when a channel is added.
    changed: Vec<Notify>,
}

#[derive(Debug)]
struct Channel {
    waiters: HashMap<Token, Arc<Bell>>,
    /// The subscribers whose servers have confirmed this channel.
    confirmed_by: HashSet<usize>,
    /// Publishes the size of `confirmed_by`.
    confirmed: watch::Sender<usize>,
    /// When the last waiter left.
    idle_since: Option<Instant>,
    /// The subscribers that received a release since the last wake-up, and the time of the latest
    /// message.
    reporters: (HashSet<usize>, Instant),
}

/// Release messages count towards the same quorum if they are at most this far apart.
///
/// Leftover messages from a minority must expire, or they would count towards the next release. The
/// window is generous because instances may be distant, and a spurious wake-up costs only one
/// acquire attempt.
const QUORUM_WINDOW: Duration = Duration::from_millis(100);

impl Channels {
    pub(super) fn new(core: Core, subscribers: usize, quorum: usize) -> Self {
        let changed = (0..subscribers).map(|_| Notify::new()).collect();
        Self { core, quorum, by_name: Mutex::default(), changed }
    }

    /// Emits a warning if the user lacks the permission to subscribe.
    pub(super) fn warn_if_denied(&self, error: &BackendError) {
        if !error.is_retryable() {
            self.core.warn(format!(
                "waiters fall back to polling, because subscribing to release notifications was \
                 denied: {error}"
            ));
        }
    }

    /// `kind` is the result of [`redisson::channel_kind`].
    pub(super) fn warn_of_denied_redisson_channel(&self, kind: usize, is_sharded: bool) {
        let command = if is_sharded { "SSUBSCRIBE" } else { "SUBSCRIBE" };
        self.core.warn(format!(
            "waiters may detect Redisson's releases only by polling, because the ACL denied \
             `{command}` on `{}*`",
            redisson::CHANNELS[kind]
        ));
    }

    /// How long the server may take to respond to a subscriber.
    pub(super) fn response_timeout(&self) -> Duration {
        self.core.silence_limit()
    }

    pub(super) fn quorum(&self) -> usize {
        self.quorum
    }

    pub(super) fn add(&self, channel: &[u8], token: Token, bell: Arc<Bell>) {
        let mut by_name = self.by_name.lock();
        let entry = by_name.entry(channel.to_vec()).or_insert_with(|| Channel {
            waiters: HashMap::new(),
            confirmed_by: HashSet::new(),
            confirmed: watch::Sender::new(0),
            idle_since: None,
            reporters: (HashSet::new(), Instant::now()),
        });
        entry.waiters.insert(token, bell);
        entry.idle_since = None;
        let unconfirmed = entry.confirmed_by.len() < self.changed.len();
        drop(by_name);
        if unconfirmed {
            self.notify_subscribers();
        }
    }

    pub(super) fn remove(&self, channel: &[u8], token: Token) {
        let mut by_name = self.by_name.lock();
        let Some(entry) = by_name.get_mut(channel) else { return };
        entry.waiters.remove(&token);
        if entry.waiters.is_empty() {
            entry.idle_since.get_or_insert_with(Instant::now);
        }
    }

    fn notify_subscribers(&self) {
        for changed in &self.changed {
            changed.notify_one();
        }
    }

    pub(super) fn confirmed(&self, channel: &[u8]) -> Option<watch::Receiver<usize>> {
        self.by_name.lock().get(channel).map(|entry| entry.confirmed.subscribe())
    }

    /// Removes expired channels, and returns whether any channel remains.
    pub(super) fn remove_expired(&self) -> bool {
        let mut by_name = self.by_name.lock();
        by_name.retain(|_, entry| {
            entry.idle_since.is_none_or(|since| since.elapsed() < UNSUBSCRIBE_DELAY)
        });
        !by_name.is_empty()
    }

    /// Completes when the subscriber should call [`Self::reconcile`].
    pub(super) async fn changed(&self, index: usize) {
        self.changed[index].notified().await;
    }

    /// Removes expired channels. Returns the channels to subscribe to and those to unsubscribe
    /// from.
    pub(super) fn reconcile(
        &self,
        index: usize,
        subscribed: &HashSet<Vec<u8>>,
    ) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
        self.remove_expired();

        let mut by_name = self.by_name.lock();
        // Another subscriber may have removed an entry that a waiter then re-created, while this
        // subscriber stayed subscribed.
        for (_, entry) in by_name.iter_mut().filter(|(channel, _)| subscribed.contains(*channel)) {
            if entry.confirmed_by.insert(index) {
                entry.confirmed.send_replace(entry.confirmed_by.len());
            }
        }
        let add = by_name.keys().filter(|c| !subscribed.contains(*c)).cloned().collect();
        let remove = subscribed.iter().filter(|c| !by_name.contains_key(*c)).cloned().collect();
        (add, remove)
    }

    /// Whether any channel has no waiters and is due to expire.
    pub(super) fn has_unused(&self) -> bool {
        self.by_name.lock().values().any(|entry| entry.idle_since.is_some())
    }

    /// Records confirmed subscriptions and wakes their waiters, which may have missed a release.
    pub(super) fn confirm(&self, index: usize, channels: &[Vec<u8>]) {
        let mut by_name = self.by_name.lock();
        for channel in channels {
            let Some(entry) = by_name.get_mut(channel) else { continue };
            entry.confirmed_by.insert(index);
            entry.confirmed.send_replace(entry.confirmed_by.len());
            entry.waiters.values().for_each(|bell| bell.ring());
        }
    }

    /// Clears the confirmations of a subscriber that lost its connection, and wakes the waiters that
    /// must now poll.
    pub(super) fn disconnected(&self, index: usize) {
        for entry in self.by_name.lock().values_mut() {
            if entry.confirmed_by.remove(&index) {
                entry.confirmed.send_replace(entry.confirmed_by.len());
                if entry.confirmed_by.len() < self.quorum {
                    entry.waiters.values().for_each(|bell| bell.ring());
                }
            }
        }
    }

    /// Delivers a message. If the payload is a claim token, wakes the waiter with that token. An
    /// empty payload wakes all waiters on the channel, once a quorum of subscribers has received
    /// it. So does any message on a Redisson channel.
    pub(super) fn deliver(&self, index: usize, channel: &[u8], payload: &[u8]) {
        let mut by_name = self.by_name.lock();
        let Some(entry) = by_name.get_mut(channel) else { return };
        if payload.is_empty() || redisson::channel_kind(channel).is_some() {
            if self.quorum == 1 || entry.record_release(index, self.quorum) {
                entry.waiters.values().for_each(|bell| bell.ring());
            }
        } else if let Some(token) = std::str::from_utf8(payload).ok().and_then(|t| t.parse().ok()) {
            entry.waiters.get(&token).into_iter().for_each(|bell| bell.ring());
        }
    }
}

impl Channel {
    /// Records a release message and returns whether it completes a quorum.
    fn record_release(&mut self, index: usize, quorum: usize) -> bool {
        let (reporters, last) = &mut self.reporters;
        let now = Instant::now();
        if now.duration_since(*last) > QUORUM_WINDOW {
            reporters.clear();
        }
        *last = now;
        reporters.insert(index);
        let enough = reporters.len() >= quorum;
        if enough {
            reporters.clear();
        }
        enough
    }
}
