//! Release notifications through PostgreSQL's `LISTEN` and `NOTIFY`.
//!
//! Each client runs one listener task with one connection, only while it has waiters. A broken
//! connection loses notifications, and a pooler accepts `LISTEN` but delivers nothing. The task
//! therefore sends itself a heartbeat at the start and then periodically. After the first heartbeat
//! arrives, it wakes all waiters, because they may have missed a release.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use lockkit_core::internal::step_by_step;
use lockkit_core::support::{Backoff, Disconnect, Mutex, Reconnect, keep_connected};
use lockkit_core::{Bell, Key, Wake};
use sqlx::postgres::{PgListener, PgPoolOptions};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};

use crate::server::client::Client;
use crate::server::driver::connection::Request;
use crate::server::driver::tls::handshake;
use crate::server::format::hex::push_hex;

/// Routes notifications to the waiters of one client, by key.
#[derive(Debug)]
pub(crate) struct Notifier {
    channel: String,
    subscribers: Mutex<HashMap<String, Bell>>,
    /// Whether notifications arrive.
    up: AtomicBool,
    /// The listener task, if one was started.
    task: Mutex<Option<AbortHandle>>,
}

impl Drop for Notifier {
    /// Ends the listener, which would otherwise keep its connection until its next wake-up.
    fn drop(&mut self) {
        if let Some(task) = self.task.lock().take() {
            task.abort();
        }
    }
}

/// How often the task checks for remaining waiters.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Heartbeats are rare, because a waiter that has been idle for long must cost the server little.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(50);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(10);

impl Notifier {
    pub(crate) fn new(channel: &str) -> Self {
        let (subscribers, task) = Default::default();
        Self { channel: channel.to_owned(), subscribers, up: AtomicBool::new(false), task }
    }

    /// Whether notifications are being delivered, so that requesting them is useful.
    pub(crate) fn is_up(&self) -> bool {
        self.up.load(Ordering::Acquire)
    }

    /// Subscribes to releases of `key`. The subscriber is also woken when delivery starts or stops.
    pub(crate) fn subscribe(self: &Arc<Self>, client: &Arc<Client>, key: &Key) -> Wake {
        let wake = self.subscribers.lock().entry(topic(key)).or_default().listen();
        let mut task = self.task.lock();
        if task.as_ref().is_none_or(AbortHandle::is_finished) {
            let listener =
                Listener { notifier: Arc::downgrade(self), client: Arc::downgrade(client) };
            let backoff = Backoff::exponential(MIN_RECONNECT_DELAY, MAX_RECONNECT_DELAY);
            // Requests are polled in the background runtime's context, so the task runs there.
            *task = Some(tokio::spawn(keep_connected(listener, backoff)).abort_handle());
        }
        wake
    }

    fn wake(&self, topic: &str) {
        if let Some(bell) = self.subscribers.lock().get(topic) {
            bell.ring();
        }
    }

    fn wake_all(&self) {
        self.subscribers.lock().values().for_each(Bell::ring);
    }

    /// Removes the keys that have no waiters, and returns whether any key remains.
    fn has_waiters(&self) -> bool {
        let mut subscribers = self.subscribers.lock();
        subscribers.retain(|_, bell| bell.listeners() > 0);
        !subscribers.is_empty()
    }
}

/// The notification payload for `key`, as the release statements encode it.
fn topic(key: &Key) -> String {
    let mut text = String::new();
    push_hex(&mut text, key.as_str().as_bytes());
    text
}

/// The listener task's state. Its references are weak, so that it does not keep the client alive.
struct Listener {
    notifier: Weak<Notifier>,
    client: Weak<Client>,
}

impl Reconnect for Listener {
    async fn connect_and_serve(&mut self) -> Disconnect {
        let started = Instant::now();
        listen_until_broken(&self.notifier, &self.client).await;
        let Some(notifier) = self.notifier.upgrade() else { return Disconnect::Finished };
        notifier.up.store(false, Ordering::Release);
        {
            // Under this mutex, a new subscriber is either counted here or starts a new task.
            let mut task = notifier.task.lock();
            if !notifier.has_waiters() || self.client.strong_count() == 0 {
                *task = None;
                return Disconnect::Finished;
            }
        }
        notifier.wake_all();
        if started.elapsed() > CHECK_INTERVAL * 2 {
            Disconnect::Interrupted
        } else {
            Disconnect::Failed
        }
    }
}

/// Returns when no waiters remain or when notifications are not delivered.
async fn listen_until_broken(notifier: &Weak<Notifier>, client: &Weak<Client>) {
    let (Some(live_notifier), Some(live_client)) = (notifier.upgrade(), client.upgrade()) else {
        return;
    };
    let Some(mut listener) = open(&live_notifier, &live_client).await else { return };
    drop((live_notifier, live_client));
    let mut verified = false;
    let mut next_heartbeat = Instant::now();
    loop {
        let (Some(live_notifier), Some(live_client)) = (notifier.upgrade(), client.upgrade())
        else {
            return;
        };
        if verified && !live_notifier.has_waiters() {
            return;
        }
        if Instant::now() < next_heartbeat {
            drop((live_notifier, live_client));
            if dispatch(notifier, &mut listener, None, CHECK_INTERVAL).await {
                continue;
            }
            return;
        }
        next_heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
        let limit = live_client.connector.core.silence_limit();
        let heartbeat = format!("proof {:016x}", fastrand::u64(..));
        if !send_heartbeat(&live_client, &live_notifier.channel, &heartbeat).await {
            return;
        }
        drop((live_notifier, live_client));
        if !dispatch(notifier, &mut listener, Some(&heartbeat), limit).await {
            return;
        }
        if let (false, Some(notifier)) = (verified, notifier.upgrade()) {
            verified = true;
            notifier.up.store(true, Ordering::Release);
            notifier.wake_all();
        }
        if !dispatch(notifier, &mut listener, None, CHECK_INTERVAL).await {
            return;
        }
    }
}

async fn open(notifier: &Notifier, client: &Client) -> Option<PgListener> {
    let options = client.connector.listener_options().await?;
    let verifies = handshake::postgres_verifies(&options);
    let core = &client.connector.core;
    let pool = PgPoolOptions::new()
        .max_connections(1)
        .idle_timeout(None)
        .max_lifetime(None)
        .acquire_timeout(core.background_deadline().timeout())
        .connect_lazy_with(options);
    let open = async {
        let connect = async move { PgListener::connect_with(&pool).await };
        let mut listener = handshake::run(verifies, connect).await?;
        listener.eager_reconnect(false);
        listener.listen(&notifier.channel).await?;
        Ok::<_, sqlx::Error>(listener)
    };
    step_by_step(open, core.silence_limit(), || ()).await?.ok()
}

/// Uses a connection other than the listener's: a pooler does deliver a session's own
/// notifications, which would hide that it drops the notifications of other sessions.
async fn send_heartbeat(client: &Client, channel: &str, payload: &str) -> bool {
    let deadline = client.background_deadline();
    let text = format!("SELECT pg_notify('{channel}', '{payload}') IS NULL");
    let Ok(mut conn) = client.pool.acquire(deadline).await else { return false };
    deadline
        .limit(conn.send_watched(Request::Text(&text), None))
        .await
        .is_ok_and(|response| response.is_ok())
}

/// Wakes the waiters of each notified key until the `expected` payload arrives or `time` elapses.
/// Returns `false` if the connection broke or the payload did not arrive.
async fn dispatch(
    notifier: &Weak<Notifier>,
    listener: &mut PgListener,
    expected: Option<&str>,
    time: Duration,
) -> bool {
    let end = Instant::now() + time;
    loop {
        match timeout_at(end, listener.try_recv()).await {
            Ok(Ok(Some(notice))) if Some(notice.payload()) == expected => return true,
            Ok(Ok(Some(notice))) => {
                let Some(notifier) = notifier.upgrade() else { return false };
                notifier.wake(notice.payload());
            }
            Ok(_) => return false,
            Err(_) => return expected.is_none(),
        }
    }
}
