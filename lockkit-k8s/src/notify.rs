//! Notifies waiters of releases, with one watch for each key that has waiters.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http_body_util::BodyExt;
use kube::client::Body;
use lockkit_core::support::{
    Backoff, Disconnect, Listener, Mutex, OnDemand, Reconnect, keep_connected,
};
use lockkit_core::{Bell, Wake};
use serde_json::Value;
use tokio::time::{Instant, timeout};

use crate::client::Budget;
use crate::error::Code;
use crate::leases::{Leases, warn_about_permission};

/// Each watch occupies a connection. The waiters of further keys only poll.
const MAX_WATCHES: usize = 64;

/// A watch that ends sooner than this counts as failed.
const MIN_AGE: Duration = Duration::from_millis(500);

/// A watch is reopened after this long, because its connection may have died silently.
const MAX_AGE: Duration = Duration::from_secs(60);

/// More than the largest object that the API server stores.
const MAX_EVENT_BYTES: usize = 4 << 20;

const CANNOT_WATCH: &str = "the Role does not allow `watch` on Leases, so waiters only poll; \
                            `lockkit schema k8s` prints the Role to grant";

pub(crate) struct Notifier {
    leases: Arc<Leases>,
    watches: Mutex<HashMap<String, OnDemand<Watch>>>,
}

struct Watch {
    leases: Arc<Leases>,
    name: String,
    bell: Bell,
    /// Whether the last event was a deletion that no waiter has acted on yet.
    is_deleted: AtomicBool,
    /// Whether the watch is open.
    is_live: AtomicBool,
}

impl Notifier {
    pub(crate) fn new(leases: Arc<Leases>) -> Self {
        Self { leases, watches: Mutex::default() }
    }

    /// Subscribes to the releases of the Lease `name`. Also returns whether it has just been deleted.
    pub(crate) fn subscribe(&self, name: &str) -> (Wake, bool) {
        let mut watches = self.watches.lock();
        if !watches.contains_key(name) {
            watches.retain(|_, task| task.is_running());
            if watches.len() < MAX_WATCHES {
                watches.insert(name.to_owned(), OnDemand::new(self.new_watch(name)));
            }
        }
        let Some(task) = watches.get(name) else { return (Wake::never(), false) };

        let watch = task.listener();
        let wake = watch.bell.listen();
        task.ensure_running(Watch::run);
        let wake = wake.reliable_if(watch.is_live.load(Ordering::Acquire));
        (wake, watch.is_deleted.swap(false, Ordering::Relaxed))
    }

    fn new_watch(&self, name: &str) -> Watch {
        Watch {
            leases: Arc::clone(&self.leases),
            name: name.to_owned(),
            bell: Bell::new(),
            is_deleted: AtomicBool::new(false),
            is_live: AtomicBool::new(false),
        }
    }
}

impl Listener for Watch {
    const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

    fn has_waiters(&self) -> bool {
        self.bell.listeners() > 0
    }

    fn on_stopped(&self) {
        self.is_deleted.store(false, Ordering::Relaxed);
        self.on_closed();
    }
}

impl Watch {
    async fn run(self: Arc<Self>) {
        let backoff = Backoff::exponential(Duration::from_millis(100), Duration::from_secs(5));
        keep_connected(&*self, backoff).await;
    }

    /// Wakes the waiters that relied on the watch, which must now poll.
    fn on_closed(&self) {
        if self.is_live.swap(false, Ordering::AcqRel) {
            self.bell.ring();
        }
    }

    /// Handles events, one per line, until the stream ends or reports an error.
    async fn serve(&self, mut events: Body) {
        let mut buffer = Vec::new();
        let mut duration = None;
        while let Some(Ok(frame)) = events.frame().await
            && buffer.len() < MAX_EVENT_BYTES
        {
            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let event: Value = serde_json::from_slice(&buffer[..end]).unwrap_or_default();
                buffer.drain(..=end);
                let is_deleted = match event["type"].as_str() {
                    Some("DELETED") => true,
                    Some("ADDED" | "MODIFIED") => false,
                    // Errors, such as 410 after a compaction, arrive as events.
                    _ => return,
                };
                self.is_deleted.store(is_deleted, Ordering::Relaxed);
                let spec = &event["object"]["spec"];
                let holder = spec["holderIdentity"].as_str();
                // Waiters sleep until the expiry that they last read, which `min_hold` can shorten.
                let before =
                    std::mem::replace(&mut duration, spec["leaseDurationSeconds"].as_i64());
                if is_deleted || holder.is_none_or(str::is_empty) || duration < before {
                    self.bell.ring();
                }
            }
        }
    }
}

impl Reconnect for &Watch {
    async fn connect_and_serve(&mut self) -> Disconnect {
        let Leases { core, client, path, .. } = &*self.leases;
        // Version 0 starts at the server's cached state, which cannot have been compacted.
        let query = "watch=true&resourceVersion=0&fieldSelector=metadata.name%3D";
        let path = format!("{path}?{query}{}", self.name);
        let events = match client.stream(&path, Budget::new(core.background_deadline())).await {
            Ok(events) => events,
            Err(error) => {
                if error.code == Some(Code::Forbidden) {
                    warn_about_permission(core, CANNOT_WATCH);
                }
                self.on_closed();
                return Disconnect::Failed;
            }
        };
        self.is_live.store(true, Ordering::Release);
        // A release before the start of the watch has no event.
        self.bell.ring();
        let opened = Instant::now();
        let _ = timeout(MAX_AGE, self.serve(events)).await;
        if opened.elapsed() >= MIN_AGE {
            return Disconnect::Interrupted;
        }
        self.on_closed();
        Disconnect::Failed
    }
}
