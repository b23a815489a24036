//! Wakes waiters when any process commits to the file.
//!
//! Each client runs one task, only while it has waiters. The task watches the file with inotify,
//! checks that a commit is visible, and wakes all waiters, which then read their keys. On other
//! platforms, waiters poll.

use std::sync::{Arc, Weak};

use lockkit_core::support::Mutex;
use lockkit_core::{Bell, Wake};

use crate::sqlite::client::Client;

/// Whether this platform can notify waiters of releases by other processes.
pub(super) const SUPPORTS_NOTIFICATIONS: bool = cfg!(target_os = "linux");

#[derive(Debug)]
pub(super) struct Notifier {
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    client: Arc<Client>,
    bell: Bell,
    /// Shows whether the watcher task is alive. The task holds the only strong reference, which is
    /// dropped even if the runtime cancels the task.
    task: Mutex<Weak<()>>,
}

impl Notifier {
    pub(super) fn new(client: Arc<Client>) -> Self {
        Self { client, bell: Bell::default(), task: Mutex::default() }
    }

    /// Subscribes to all future commits.
    pub(super) fn subscribe(self: &Arc<Self>) -> Wake {
        let wake = self.bell.listen();
        let mut task = self.task.lock();
        if task.strong_count() == 0 {
            let alive = Arc::new(());
            if platform::start(self, Arc::clone(&alive)) {
                *task = Arc::downgrade(&alive);
            }
        }
        wake
    }
}

#[cfg(not(target_os = "linux"))]
mod platform {
    use super::{Arc, Notifier};

    pub(super) fn start(_: &Arc<Notifier>, _: Arc<()>) -> bool {
        false
    }
}

#[cfg(target_os = "linux")]
mod platform {
    use std::io;
    use std::os::fd::OwnedFd;
    use std::path::Path;
    use std::slice::Iter;
    use std::time::Duration;

    use lockkit_core::support::jitter;
    use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
    use rustix::io::Errno;
    use sqlx::Row;
    use tokio::net::unix::pipe::Receiver;

    use super::{Arc, Notifier, Weak};

    /// How often the task checks for remaining waiters.
    const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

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

    /// Starts the task, and returns whether that worked. The task wakes all waiters once its watch
    /// is in place, so they miss no commit.
    pub(super) fn start(notifier: &Arc<Notifier>, alive: Arc<()>) -> bool {
        // Acquire futures run in the background runtime's context, so the task runs there.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return false };
        let notifier = Arc::clone(notifier);
        runtime.spawn(async move {
            // Without a watch, waiters poll.
            let Ok(Ok(watch)) = notifier.client.db.blocking.run(watch).await else { return };
            let weak = Arc::downgrade(&notifier);
            drop(notifier);
            run(weak, watch, alive).await;
        });
        true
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

    /// `_alive` marks the task as running until it is dropped.
    async fn run(notifier: Weak<Notifier>, watch: OwnedFd, _alive: Arc<()>) {
        // `AsyncFd`'s safe constructors are deprecated. Its pipe receiver accepts any descriptor
        // that can be polled and read.
        if let Ok(watch) = Receiver::from_owned_fd_unchecked(watch) {
            watch_until_idle(&notifier, &watch).await;
        }
        // Any remaining waiter retries, which starts a new task.
        if let Some(notifier) = notifier.upgrade() {
            *notifier.task.lock() = Weak::new();
            notifier.bell.ring();
        }
    }

    /// Returns when no waiters remain or the file can no longer be watched.
    async fn watch_until_idle(notifier: &Weak<Notifier>, watch: &Receiver) {
        let mut version = None;
        // Starts with a full series of checks, to catch commits that were already in progress.
        let mut delays = CHECK_DELAYS.iter();
        loop {
            let Some(current) = data_version(notifier).await else { return };
            if version != Some(current) {
                version = Some(current);
                wake_all(notifier);
            }
            tokio::time::sleep(jitter(DEBOUNCE)).await;
            delays = match wait(notifier, watch, delays).await {
                Some(delays) => delays,
                None => return,
            };
        }
    }

    /// Waits until the next check is due. Returns the remaining delays, or `None` to stop the task.
    async fn wait<'a>(
        notifier: &Weak<Notifier>,
        watch: &Receiver,
        mut delays: Iter<'a, Duration>,
    ) -> Option<Iter<'a, Duration>> {
        loop {
            let delay = delays.next();
            match tokio::time::timeout(*delay.unwrap_or(&IDLE_CHECK_INTERVAL), watch.readable())
                .await
            {
                Ok(Ok(())) if !drain_and_check_removed(watch) => return Some(CHECK_DELAYS.iter()),
                Ok(_) => return None,
                Err(_) if delay.is_some() => return Some(delays),
                Err(_) if has_waiters(notifier) => {}
                Err(_) => return None,
            }
        }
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

    /// Reads a number that changes whenever another connection commits. Returns `None` on an error
    /// or if the client is gone. It opens no connection: the waiters have already opened one,
    /// unless the client was closed since.
    async fn data_version(notifier: &Weak<Notifier>) -> Option<i64> {
        let notifier = notifier.upgrade()?;
        let client = &notifier.client;
        let mut conn = client.reader.lock(&client.db, CHECK_TIMEOUT).await.ok()?;
        let rows = conn.rows(sqlx::query("PRAGMA data_version")).await.ok()?;
        rows.first()?.try_get(0).ok()
    }

    fn wake_all(notifier: &Weak<Notifier>) {
        if let Some(notifier) = notifier.upgrade() {
            notifier.bell.ring();
        }
    }

    fn has_waiters(notifier: &Weak<Notifier>) -> bool {
        notifier.upgrade().is_some_and(|notifier| notifier.bell.listeners() > 0)
    }
}
