//! Notifies waiters of releases, with one watch for each key that has waiters.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http_body_util::BodyExt;
use kube::client::Body;
use lockkit_core::support::{Backoff, Disconnect, Mutex, Reconnect, keep_connected};
use lockkit_core::{Bell, Core, Wake};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::client::Budget;
use crate::error::Code;
use crate::leases::{Leases, warn_about_permission};

/// Each watch occupies a connection. The waiters of further keys only poll.
const MAX_WATCHES: usize = 64;

/// How often a watch checks whether it still has waiters.
const IDLE_CHECK: Duration = Duration::from_millis(500);

/// A watch is reopened after this long, because its connection may have died silently.
const MAX_AGE: Duration = Duration::from_secs(60);

/// More than the largest object that the API server stores.
const MAX_EVENT_BYTES: usize = 4 << 20;

const CANNOT_WATCH: &str = "the Role does not allow `watch` on Leases, so waiters only poll; \
                            `lockkit schema k8s` prints the Role to grant";

#[derive(Debug)]
pub(crate) struct Notifier {
    core: Core,
    leases: Arc<Leases>,
    watches: Mutex<HashMap<String, Arc<Waiters>>>,
}

#[derive(Debug, Default)]
struct Waiters {
    bell: Bell,
    /// Whether the last event was a deletion that no waiter has acted on yet.
    is_deleted: AtomicBool,
    /// Whether the watch is open.
    is_live: AtomicBool,
}

impl Notifier {
    pub(crate) fn new(core: Core, leases: Arc<Leases>) -> Arc<Self> {
        Arc::new(Self { core, leases, watches: Mutex::default() })
    }

    /// Subscribes to the releases of the Lease `name`. Also returns whether it has just been deleted.
    pub(crate) fn subscribe(self: &Arc<Self>, name: &str) -> (Wake, bool) {
        let mut watches = self.watches.lock();
        if let Some(waiters) = watches.get(name) {
            let wake = waiters.bell.listen().reliable_if(waiters.is_live.load(Ordering::Acquire));
            return (wake, waiters.is_deleted.swap(false, Ordering::Relaxed));
        }
        if watches.len() >= MAX_WATCHES {
            return (Wake::never(), false);
        }
        let waiters = Arc::new(Waiters::default());
        let wake = waiters.bell.listen();
        watches.insert(name.to_owned(), Arc::clone(&waiters));
        tokio::spawn(Watch { notifier: Arc::clone(self), name: name.to_owned(), waiters }.run());
        (wake, false)
    }
}

struct Watch {
    notifier: Arc<Notifier>,
    name: String,
    waiters: Arc<Waiters>,
}

impl Watch {
    async fn run(self) {
        let backoff = Backoff::exponential(Duration::from_millis(100), Duration::from_secs(5));
        tokio::select! {
            () = keep_connected(&self, backoff) => {}
            () = self.remove_when_unused() => {}
        }
    }

    async fn remove_when_unused(&self) {
        loop {
            sleep(IDLE_CHECK).await;
            let mut watches = self.notifier.watches.lock();
            if self.waiters.bell.listeners() == 0 {
                watches.remove(&self.name);
                return;
            }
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
                self.waiters.is_deleted.store(is_deleted, Ordering::Relaxed);
                let spec = &event["object"]["spec"];
                let holder = spec["holderIdentity"].as_str();
                // Waiters sleep until the expiry that they last read, which `min_hold` can shorten.
                let before =
                    std::mem::replace(&mut duration, spec["leaseDurationSeconds"].as_i64());
                if is_deleted || holder.is_none_or(str::is_empty) || duration < before {
                    self.waiters.bell.ring();
                }
            }
        }
    }
}

impl Reconnect for &Watch {
    async fn connect_and_serve(&mut self) -> Disconnect {
        let Notifier { core, leases, .. } = &*self.notifier;
        // Version 0 starts at the server's cached state, which cannot have been compacted.
        let query = "watch=true&resourceVersion=0&fieldSelector=metadata.name%3D";
        let path = format!("{}?{query}{}", leases.path, self.name);
        let events =
            match leases.client.stream(&path, Budget::new(core.background_deadline())).await {
                Ok(events) => events,
                Err(error) => {
                    if error.code == Some(Code::Forbidden) {
                        warn_about_permission(core, CANNOT_WATCH);
                    }
                    if self.waiters.is_live.swap(false, Ordering::AcqRel) {
                        self.waiters.bell.ring();
                    }
                    return Disconnect::Failed;
                }
            };
        self.waiters.is_live.store(true, Ordering::Release);
        // A release before the start of the watch has no event.
        self.waiters.bell.ring();
        let opened = Instant::now();
        let _ = timeout(MAX_AGE, self.serve(events)).await;
        if opened.elapsed() >= IDLE_CHECK {
            return Disconnect::Interrupted;
        }
        self.waiters.is_live.store(false, Ordering::Release);
        Disconnect::Failed
    }
}
