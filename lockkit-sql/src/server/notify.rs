//! Release notifications through PostgreSQL's `LISTEN` and `NOTIFY`.
//!
//! Each client runs one listener task with one connection, only while it has waiters. A broken
//! connection loses notifications, and a pooler accepts `LISTEN` but delivers nothing. The task
//! therefore sends itself a heartbeat at the start and then periodically. After the first heartbeat
//! arrives, it wakes all waiters, because they may have missed a release.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit_core::support::{
    Backoff, Disconnect, Listener, Mutex, OnDemand, Reconnect, keep_connected, step_by_step,
};
use lockkit_core::{Bell, Key, Wake};
use sqlx::postgres::{PgListener, PgPool, PgPoolOptions};
use tokio::time::{Instant, timeout_at};

use crate::server::client::Client;
use crate::server::driver::probe::Queryable;
use crate::server::driver::tls::handshake;

/// Routes notifications to the waiters of one client, by key.
#[derive(Debug)]
pub(crate) struct Notifier(OnDemand<Channel>);

#[derive(Debug)]
struct Channel {
    name: String,
    subscribers: Mutex<HashMap<String, Bell>>,
    /// Whether notifications arrive.
    up: AtomicBool,
}

/// A connection that breaks sooner than this counts as failed.
const MIN_AGE: Duration = Duration::from_secs(10);

/// Heartbeats are rare, because a waiter that has been idle for long must cost the server little.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(50);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(10);

impl Notifier {
    pub(crate) fn new(channel: &str) -> Self {
        let name = channel.to_owned();
        let channel = Channel { name, subscribers: Mutex::default(), up: AtomicBool::new(false) };
        Self(OnDemand::new(channel))
    }

    /// Whether notifications are being delivered, so that requesting them is useful.
    pub(crate) fn is_up(&self) -> bool {
        self.0.listener().up.load(Ordering::Acquire)
    }

    /// Subscribes to releases of `key`. The subscriber is also woken when delivery starts or stops.
    pub(crate) fn subscribe(&self, client: &Arc<Client>, key: &Key) -> Wake {
        let wake = self.0.listener().subscribers.lock().entry(topic(key)).or_default().listen();
        self.0.ensure_running(|channel| {
            let backoff = Backoff::exponential(MIN_RECONNECT_DELAY, MAX_RECONNECT_DELAY);
            keep_connected(Receiver { channel, client: Arc::clone(client) }, backoff)
        });
        wake
    }

    /// Closes the connection. A later subscription opens a new one.
    pub(crate) fn close(&self) {
        self.0.close();
        self.0.listener().set_up(false);
    }
}

impl Channel {
    fn wake(&self, topic: &str) {
        if let Some(bell) = self.subscribers.lock().get(topic) {
            bell.ring();
        }
    }

    fn set_up(&self, up: bool) {
        if self.up.swap(up, Ordering::AcqRel) != up {
            self.subscribers.lock().values().for_each(Bell::ring);
        }
    }
}

impl Listener for Channel {
    const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(2500);

    /// Removes the keys that have no waiters, and returns whether any key remains.
    fn has_waiters(&self) -> bool {
        let mut subscribers = self.subscribers.lock();
        subscribers.retain(|_, bell| bell.listeners() > 0);
        !subscribers.is_empty()
    }

    fn on_stopped(&self) {
        self.set_up(false);
    }
}

/// The notification payload for `key`, as the release statements encode it.
fn topic(key: &Key) -> String {
    hex::encode(key.as_str())
}

struct Receiver {
    channel: Arc<Channel>,
    client: Arc<Client>,
}

impl Reconnect for Receiver {
    async fn connect_and_serve(&mut self) -> Disconnect {
        if !self.channel.has_waiters() {
            // Check again after the shortest delay, until a waiter arrives or the task is stopped.
            return Disconnect::Interrupted;
        }

        let started = Instant::now();
        listen_until_broken(&self.channel, &self.client).await;
        self.channel.set_up(false);
        if started.elapsed() > MIN_AGE { Disconnect::Interrupted } else { Disconnect::Failed }
    }
}

/// Returns when notifications are not delivered.
async fn listen_until_broken(channel: &Channel, client: &Client) {
    let Some((mut listener, _pool)) = open(&channel.name, client).await else { return };
    loop {
        let limit = client.connector.core.silence_limit();
        let heartbeat = format!("proof {:016x}", fastrand::u64(..));
        if !send_heartbeat(client, &channel.name, &heartbeat).await
            || !dispatch(channel, &mut listener, Some(&heartbeat), limit).await
        {
            return;
        }

        channel.set_up(true);
        if !dispatch(channel, &mut listener, None, HEARTBEAT_INTERVAL).await {
            return;
        }
    }
}

/// The pool that the driver's listener needs. The driver ends the connection with the protocol's closing
/// message only if that returns to a closed pool.
struct ListenerPool(PgPool);

impl Drop for ListenerPool {
    fn drop(&mut self) {
        // The call closes the pool. Its future would only wait for the connection.
        drop(self.0.close());
    }
}

async fn open(channel: &str, client: &Client) -> Option<(PgListener, ListenerPool)> {
    let options = client.connector.listener_options().await?;
    let verifies = handshake::postgres_verifies(&options);
    let core = &client.connector.core;
    let pool = PgPoolOptions::new()
        .max_connections(1)
        .idle_timeout(None)
        .max_lifetime(None)
        .acquire_timeout(core.background_deadline().timeout())
        .connect_lazy_with(options);
    let closing_pool = ListenerPool(pool.clone());
    let open = async {
        let connect = async move { PgListener::connect_with(&pool).await };
        let mut listener = handshake::run(verifies, connect).await?;
        listener.eager_reconnect(false);
        listener.listen(channel).await?;
        Ok::<_, sqlx::Error>((listener, closing_pool))
    };
    step_by_step(open, core.silence_limit(), || ()).await?.ok()
}

/// Uses a connection other than the listener's: a pooler does deliver a session's own
/// notifications, which would hide that it drops the notifications of other sessions.
async fn send_heartbeat(client: &Client, channel: &str, payload: &str) -> bool {
    let deadline = client.background_deadline();
    let text = format!("SELECT pg_notify('{channel}', '{payload}') IS NULL");
    let Ok(mut conn) = client.pool.acquire(deadline).await else { return false };
    deadline.limit(conn.query(&text)).await.is_ok_and(|response| response.is_ok())
}

/// Wakes the waiters of each notified key until the `expected` payload arrives or `time` elapses.
/// Returns `false` if the connection broke or the payload did not arrive.
async fn dispatch(
    channel: &Channel,
    listener: &mut PgListener,
    expected: Option<&str>,
    time: Duration,
) -> bool {
    let end = Instant::now() + time;
    loop {
        match timeout_at(end, listener.try_recv()).await {
            Ok(Ok(Some(notice))) if Some(notice.payload()) == expected => return true,
            Ok(Ok(Some(notice))) => channel.wake(notice.payload()),
            Ok(_) => return false,
            Err(_) => return expected.is_none(),
        }
    }
}
