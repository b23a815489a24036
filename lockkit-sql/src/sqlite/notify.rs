//! Wakes waiters when any process commits to the file.
//!
//! Each client runs one task, only while it has waiters. The task watches the file with inotify,
//! checks that a commit is visible, and wakes all waiters, which then read their keys. On other
//! platforms, waiters poll.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit_core::support::{Listener, OnDemand};
use lockkit_core::{Bell, Wake};

use crate::sqlite::client::Client;

/// Whether this platform can notify waiters of releases by other processes.
pub(super) const SUPPORTS_NOTIFICATIONS: bool = cfg!(target_os = "linux");

pub(super) struct Notifier(OnDemand<Watcher>);

struct Watcher {
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    client: Arc<Client>,
    bell: Bell,
    is_watching: AtomicBool,
}

impl Notifier {
    pub(super) fn new(client: Arc<Client>) -> Self {
        let watcher = Watcher { client, bell: Bell::new(), is_watching: AtomicBool::new(false) };
        Self(OnDemand::new(watcher))
    }

    /// Subscribes to all future commits.
    pub(super) fn subscribe(&self) -> Wake {
        let wake = self.0.listener().bell.listen();
        #[cfg(target_os = "linux")]
        self.0.ensure_running(platform::run);
        wake
    }
}

impl Listener for Watcher {
    const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

    fn has_waiters(&self) -> bool {
        self.bell.listeners() > 0
    }

    fn on_stopped(&self) {
        // A woken waiter retries, which starts a new task. If the file cannot be watched, that
        // would be a busy loop, so waiters poll instead.
        if self.is_watching.swap(false, Ordering::AcqRel) {
            self.bell.ring();
        }
    }
}

#[cfg(target_os = "linux")]
mod platform {
    use std::io;
    use std::os::fd::OwnedFd;
    use std::path::Path;
    use std::time::Duration;

    use lockkit_core::support::jitter;
    use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
    use rustix::io::Errno;
    use sqlx::Row;
    use tokio::net::unix::pipe::Receiver;
    use tokio::time::{sleep, timeout};

    use super::{Arc, Client, Ordering, Watcher};

    /// The delays between checks after a write. inotify reports a write before readers can see the
    /// commit. On a slow disk, the gap can be long. The remaining checks run even after a change is
    /// found, because that change may come from a different commit.
    const CHECK_DELAYS: [Duration; 6] = [
        Duration::from_millis(1),
        Duration::from_millis(4),
        Duration::from_millis(16),
        Duration::from_millis(64),
        Duration::from_millis(256),
        Duration::from_millis(750),
    ];

    /// The mean delay that merges a burst of commits into one notification.
    const DEBOUNCE: Duration = Duration::from_micros(1250);

    /// How long a check may wait for the read connection.
    const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

    /// The size of a `struct inotify_event` about a watched file, which has no name. Its second 32-bit
    /// field is the mask.
    const EVENT_BYTES: usize = 16;

    /// Returns when the file cannot be watched. Wakes all waiters once the watch is in place, so
    /// that they miss no commit.
    pub(super) async fn run(watcher: Arc<Watcher>) {
        let Ok(Ok(watch)) = watcher.client.db.blocking.run(watch).await else { return };
        // `AsyncFd`'s safe constructors are deprecated. Its pipe receiver accepts any descriptor
        // that can be polled and read.
        let Ok(watch) = Receiver::from_owned_fd_unchecked(watch) else { return };
        watcher.is_watching.store(true, Ordering::Release);

        let mut version = None;
        // Starts with a full series of checks, to catch commits that were already in progress.
        let mut delays = CHECK_DELAYS.iter();
        while let Some(current) = data_version(&watcher.client).await {
            if version != Some(current) {
                version = Some(current);
                watcher.bell.ring();
            }
            sleep(jitter(DEBOUNCE)).await;

            let next_check = delays.next().copied().unwrap_or(Duration::MAX);
            if let Ok(readable) = timeout(next_check, watch.readable()).await {
                if readable.is_err() || drain_and_check_removed(&watch) {
                    return;
                }
                delays = CHECK_DELAYS.iter();
            }
        }
    }

    fn watch(path: &Path) -> Result<OwnedFd, Errno> {
        let fd = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        let gone = WatchFlags::ATTRIB | WatchFlags::DELETE_SELF | WatchFlags::MOVE_SELF;
        // SQLite derives the WAL file name from the resolved path. The client itself keeps the
        // unresolved path, so that it detects a symbolic link that is pointed at another file.
        let path = &path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let mut log = path.as_os_str().to_owned();
        log.push("-wal");
        // With write-ahead logging, writes to the main file are only checkpoints.
        match inotify::add_watch(&fd, Path::new(&log), gone | WatchFlags::MODIFY) {
            Ok(_) => inotify::add_watch(&fd, path, gone)?,
            Err(_) => inotify::add_watch(&fd, path, gone | WatchFlags::MODIFY)?,
        };
        Ok(fd)
    }

    /// Drains the pending events, and returns whether a watched file may have been removed.
    fn drain_and_check_removed(watch: &Receiver) -> bool {
        let gone = ReadFlags::ATTRIB
            | ReadFlags::DELETE_SELF
            | ReadFlags::MOVE_SELF
            | ReadFlags::IGNORED
            | ReadFlags::UNMOUNT;
        let mut buffer = [[0; EVENT_BYTES]; 128];
        let mut found = false;
        // Reads until `WouldBlock`, because only that clears tokio's readiness flag.
        loop {
            let length = match watch.try_read(buffer.as_flattened_mut()) {
                Ok(0) => return true,
                Ok(length) => length,
                Err(error) => return found || error.kind() != io::ErrorKind::WouldBlock,
            };
            for &[_, _, _, _, a, b, c, d, ..] in buffer.iter().take(length / EVENT_BYTES) {
                let mask = u32::from_ne_bytes([a, b, c, d]);
                found |= ReadFlags::from_bits_retain(mask).intersects(gone);
            }
        }
    }

    /// Reads a number that changes whenever another connection commits. Returns `None` on an error.
    /// It opens no connection: the waiters have already opened one, unless the client was closed
    /// since.
    async fn data_version(client: &Client) -> Option<i64> {
        let mut conn = client.reader.lock(&client.db, CHECK_TIMEOUT).await.ok()?;
        let rows = conn.rows(sqlx::query("PRAGMA data_version")).await.ok()?;
        rows.first()?.try_get(0).ok()
    }
}
