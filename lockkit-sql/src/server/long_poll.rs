//! Release notifications for MySQL and MariaDB, which have no `LISTEN`.
//!
//! While a client has waiters, one task keeps a *long poll* running on a dedicated connection: a
//! request that returns as soon as an awaited row differs from what its waiter last read. Holders
//! need not cooperate, and a change cannot be missed while the task reconnects.
//!
//! The request needs no privilege and locks no rows. The server reads the rows every 2 ms, slowing
//! to 16 ms with 128 keys, and to 50 ms after 13 s without a change.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{
    Backoff, Disconnect, Listener, Mutex, OnDemand, Reconnect, keep_connected,
};
use lockkit_core::{Bell, Key, Wake};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::server::driver::connection::Connection;
use crate::server::format::long_poll::wait_for_change;
use crate::server::hosts::connector::Connector;

/// The duration of a request in which no row changes. A request cannot be interrupted, so this is
/// also how long a newly awaited key can go unwatched.
const REQUEST_DURATION: Duration = Duration::from_millis(250);

/// The bounds of the interval at which the server reads the rows.
const MIN_INTERVAL: Duration = Duration::from_millis(2);
const MAX_INTERVAL: Duration = Duration::from_millis(50);

/// The interval is at least this fraction of the time for which no row has changed, so that a
/// standby that waits for hours costs the server little.
const INTERVALS_PER_WAIT: u32 = 256;
const INTERVAL_PER_KEY: Duration = Duration::from_micros(125);

/// The maximum number of keys in one request. The waiters of further keys only poll.
const MAX_KEYS: usize = 128;

/// If a waiter reads the same state after this many notifications, the long poll is probably
/// connected to another server, such as a former primary.
const MAX_FALSE_NOTIFICATIONS: u32 = 2;

const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(50);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(10);

/// Notifies the waiters of one client when the rows of their keys change.
pub(crate) struct LongPoll(OnDemand<Poller>);

struct Poller {
    connector: Arc<Connector>,
    /// The SQL expression for the state of a row.
    state: &'static str,
    subscriptions: Mutex<HashMap<Key, Subscription>>,
    subscribed: Notify,
}

#[derive(Debug)]
struct Subscription {
    bell: Bell,
    /// The state that a waiter last read, and when it was first read.
    state: i64,
    since: Instant,
    /// Cleared by a notification, until a waiter has read the row again.
    is_armed: bool,
    /// The number of notifications since `state` was first read.
    notifications: u32,
}

impl LongPoll {
    pub(crate) fn new(connector: Arc<Connector>, state: &'static str) -> Self {
        let subscriptions = Mutex::default();
        let subscribed = Notify::new();
        Self(OnDemand::new(Poller { connector, state, subscriptions, subscribed }))
    }

    /// Notifies the caller once, when the row of `key` is missing or no longer has this `state`.
    pub(crate) fn subscribe(&self, key: &Key, state: i64) -> Wake {
        let new = || Subscription {
            bell: Bell::new(),
            state,
            since: Instant::now(),
            is_armed: true,
            notifications: 0,
        };
        let wake = {
            let mut subscriptions = self.0.listener().subscriptions.lock();
            let subscription = subscriptions.entry(key.clone()).or_insert_with(new);
            if subscription.state != state {
                // Dropping the old notifier wakes the waiters that read the old state.
                *subscription = new();
            }
            subscription.is_armed = true;
            subscription.bell.listen()
        };
        self.0.listener().subscribed.notify_one();
        self.0.ensure_running(Poller::run);
        wake
    }

    /// Closes the connection once its request has ended. A later subscription opens a new one.
    pub(crate) fn close(&self) {
        self.0.close();
    }
}

impl Listener for Poller {
    const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(3);

    fn has_waiters(&self) -> bool {
        self.awaited().is_some()
    }
}

impl Poller {
    async fn run(self: Arc<Self>) {
        let backoff = Backoff::exponential(MIN_RECONNECT_DELAY, MAX_RECONNECT_DELAY);
        keep_connected(&*self, backoff).await;
    }

    /// Removes the keys that have no waiters. Returns the keys to watch with their states, and the
    /// interval at which to read them.
    fn awaited(&self) -> Option<(Vec<(Key, i64)>, Duration)> {
        let mut subscriptions = self.subscriptions.lock();
        subscriptions.retain(|_, subscription| subscription.bell.listeners() > 0);
        let armed = || subscriptions.iter().filter(|(_, s)| s.is_armed).take(MAX_KEYS);
        let unchanged_for = armed().map(|(_, s)| s.since).max()?.elapsed();
        let rows: Vec<_> = armed().map(|(key, s)| (key.clone(), s.state)).collect();
        let for_keys = INTERVAL_PER_KEY * u32::try_from(rows.len()).unwrap_or(0);
        let interval = (unchanged_for / INTERVALS_PER_WAIT).max(for_keys);
        Some((rows, interval.clamp(MIN_INTERVAL, MAX_INTERVAL)))
    }

    /// Wakes the waiters that read these states. Returns whether the notifications are plausible.
    fn notify(&self, changed: &[(Key, i64)]) -> bool {
        let mut subscriptions = self.subscriptions.lock();
        let mut is_plausible = true;
        for (key, state) in changed {
            if let Some(subscription) = subscriptions.get_mut(key).filter(|s| s.state == *state) {
                is_plausible &= subscription.notifications < MAX_FALSE_NOTIFICATIONS;
                subscription.notifications = subscription.notifications.saturating_add(1);
                subscription.is_armed = false;
                subscription.bell.ring();
            }
        }
        is_plausible
    }

    /// Sends one request. Returns the connection, the rows with a committed change, and whether the wait
    /// ended early, or `None` if the request failed.
    async fn poll(
        &self,
        mut conn: Box<Connection>,
        mut rows: Vec<(Key, i64)>,
        interval: Duration,
        duration: Duration,
    ) -> Option<(Box<Connection>, Vec<(Key, i64)>, bool)> {
        let text = wait_for_change(self.connector.table(), self.state, &rows, interval, duration);
        let limit = duration + self.connector.core.silence_limit();
        // The request outlives a stopped poller, because a server that cannot send its response logs an
        // aborted connection.
        let request = tokio::spawn(async move {
            let result = timeout(limit, conn.driver.run_text(text)).await.ok()?.ok()?;
            Some((conn, result))
        });
        let (conn, result) = request.await.ok()??;
        let unchanged: HashSet<_> =
            result.rows.iter().map(|row| row.ascii(0).ok()).collect::<Option<_>>()?;
        rows.retain(|(key, _)| !unchanged.contains(key.as_str()));
        Some((conn, rows, unchanged.contains("")))
    }
}

impl Reconnect for &Poller {
    async fn connect_and_serve(&mut self) -> Disconnect {
        while !self.has_waiters() {
            self.subscribed.notified().await;
        }

        let Ok(mut conn) = self.connector.open().await else { return Disconnect::Failed };
        let mut on_error = Disconnect::Failed;
        let mut uncommitted_since = None;
        let mut notified = Vec::<(Key, i64)>::new();
        let mut notified_at = Instant::now();
        loop {
            let Some((rows, interval)) = self.awaited() else {
                uncommitted_since = None;
                self.subscribed.notified().await;
                continue;
            };
            // A notified waiter that loses the race subscribes again. Keep requests short until then.
            notified.retain(|(key, _)| rows.iter().all(|(awaited, _)| awaited != key));
            let duration = if notified.is_empty() {
                REQUEST_DURATION
            } else {
                (notified_at.elapsed() / 2).clamp(interval, REQUEST_DURATION)
            };
            let polled = self.poll(conn, rows, interval, duration).await;
            let Some((returned, changed, ended_early)) = polled else { return on_error };
            conn = returned;
            if !self.notify(&changed) {
                return Disconnect::Failed;
            }
            on_error = Disconnect::Interrupted;
            if changed.is_empty() && ended_early {
                // Every request returns at once until the change is committed, or while the server
                // limits its concurrency.
                let waited = uncommitted_since.get_or_insert_with(Instant::now).elapsed();
                sleep((waited / 4).min(REQUEST_DURATION)).await;
            } else {
                uncommitted_since = None;
            }
            if !changed.is_empty() {
                notified = changed;
                notified_at = Instant::now();
            }
        }
    }
}
