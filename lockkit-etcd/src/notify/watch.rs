//! The state of one watch, which decides when to notify its waiter.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use etcd_client::{Event, EventType, KeyValue, WatchFilterType, WatchOptions};

use super::WatchTarget;
use super::handle::WatchStatus;

#[derive(Debug)]
pub(crate) struct Watch {
    /// Identifies the watch within the client.
    pub(super) id: i64,
    /// Identifies the watch on the current stream.
    pub(super) stream_id: i64,
    target: WatchTarget,
    /// The first revision that has not been processed.
    next_revision: i64,
    /// Whether a server has confirmed the watch, on this stream or an earlier one.
    started: bool,
    /// How many more deletions the waiter needs.
    remaining: usize,
    status: Arc<WatchStatus>,
}

impl Watch {
    pub(super) fn new(id: i64, target: WatchTarget, from: i64, status: Arc<WatchStatus>) -> Self {
        let remaining = match &target {
            WatchTarget::Key(_) => 1,
            WatchTarget::Older { count, .. } => *count,
        };
        Self { id, stream_id: 0, target, next_revision: from, started: false, remaining, status }
    }

    /// Builds the watch request. A new watch starts at the server's current revision, because etcd
    /// serves watches that start in the past only every 100 ms. After a reconnect, the watch
    /// resumes where it stopped.
    pub(super) fn request(&self) -> (Vec<u8>, WatchOptions) {
        let mut options = WatchOptions::new()
            .with_watch_id(self.stream_id)
            .with_filters([WatchFilterType::NoPut]);
        if self.started {
            options = options.with_start_revision(self.next_revision);
        }
        match &self.target {
            WatchTarget::Key(key) => (key.clone(), options),
            WatchTarget::Older { range, .. } => {
                (range.start.clone(), options.with_range(range.end.clone()).with_prev_key())
            }
        }
    }

    /// Handles the server's confirmation, which reports its current `revision`.
    pub(super) fn on_started(&mut self, revision: i64) {
        self.status.live.store(true, Ordering::Release);
        if std::mem::replace(&mut self.started, true) {
            return;
        }
        self.status.changed_at.fetch_max(revision, Ordering::AcqRel);
        if revision >= self.next_revision {
            // The deletion may have happened between the waiter's read and the start of the watch.
            self.next_revision = revision + 1;
            self.status.bell.ring();
        }
    }

    /// Handles the end of the stream. The waiter polls until the watch has started again.
    pub(super) fn on_interrupted(&self) {
        if self.status.live.swap(false, Ordering::AcqRel) {
            self.status.bell.ring();
        }
    }

    pub(super) fn on_event(&mut self, event: &Event) {
        let Some(kv) = event.kv() else { return };
        if event.event_type() != EventType::Delete {
            return;
        }
        let created = event.prev_kv().map(KeyValue::create_revision);
        self.on_delete(kv.mod_revision(), created);
    }

    /// Handles the deletion of a key with the create revision `created`, if that is known.
    fn on_delete(&mut self, revision: i64, created: Option<i64>) {
        if revision < self.next_revision {
            // Already processed before a reconnect.
            return;
        }
        self.status.changed_at.fetch_max(revision, Ordering::AcqRel);
        let counts = match &self.target {
            WatchTarget::Key(_) => true,
            WatchTarget::Older { created_before, .. } => {
                created.is_none_or(|created| created < *created_before)
            }
        };
        if counts {
            self.remaining = self.remaining.saturating_sub(1);
        }
        if self.remaining == 0 {
            self.status.bell.ring();
        }
    }

    /// Call this after a whole response, because one revision can delete several keys.
    pub(super) fn advance_past(&mut self, revision: i64) {
        self.next_revision = self.next_revision.max(revision + 1);
    }

    /// Marks the watch as broken, and notifies the waiter so that it reads the queue again.
    pub(super) fn fail(self) {
        self.status.broken.store(true, Ordering::Release);
        self.status.bell.ring();
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::notify::WatchHandle;
    use lockkit_core::Wake;

    fn is_notified(wake: &mut Wake) -> bool {
        let mut woken = std::pin::pin!(wake.woken());
        woken.as_mut().poll(&mut Context::from_waker(Waker::noop())) == Poll::Ready(())
    }

    fn watch(target: WatchTarget) -> (Watch, Wake) {
        let status = Arc::<WatchStatus>::default();
        let wake = status.bell.listen();
        (Watch::new(1, target, 10, status), wake)
    }

    fn handle(watch: &Watch) -> WatchHandle {
        let target = watch.target.clone();
        let status = Arc::clone(&watch.status);
        let (commands, _) = tokio::sync::mpsc::unbounded_channel();
        WatchHandle::new(watch.id, target, status, commands, Arc::default())
    }

    #[test]
    fn deleting_the_key_notifies_the_waiter() {
        let (mut watch, mut wake) = watch(WatchTarget::Key(b"a".to_vec()));
        watch.on_delete(9, None);
        assert!(!is_notified(&mut wake), "the deletion predates the watch");
        watch.on_delete(10, None);
        assert!(is_notified(&mut wake));
    }

    #[test]
    fn older_keys_are_counted() {
        let range = b"a/".to_vec()..b"a0".to_vec();
        let (mut watch, mut wake) =
            watch(WatchTarget::Older { range, created_before: 5, count: 2 });
        watch.on_delete(10, Some(3));
        watch.on_delete(11, Some(6));
        assert!(!is_notified(&mut wake), "a newer key must not count");
        watch.advance_past(11);
        watch.on_delete(10, Some(3));
        assert!(!is_notified(&mut wake), "a replayed deletion must not count");
        watch.on_delete(12, Some(4));
        assert!(is_notified(&mut wake));
    }

    #[test]
    fn watch_that_starts_late_notifies_the_waiter() {
        let (mut prompt, mut wake) = watch(WatchTarget::Key(b"a".to_vec()));
        prompt.on_started(9);
        assert!(!is_notified(&mut wake), "no revision was missed");
        let (mut late, mut wake) = watch(WatchTarget::Key(b"a".to_vec()));
        late.on_started(10);
        assert!(is_notified(&mut wake));
        let (mut resumed, mut wake) = watch(WatchTarget::Key(b"a".to_vec()));
        resumed.on_started(9);
        resumed.on_started(12);
        assert!(!is_notified(&mut wake), "a resumed watch misses no revision");
    }

    #[test]
    fn failure_notifies_the_waiter() {
        let (watch, mut wake) = watch(WatchTarget::Key(b"a".to_vec()));
        let handle = handle(&watch);
        watch.fail();
        assert!(is_notified(&mut wake) && handle.is_broken());
    }

    #[test]
    fn reused_watch_misses_no_deletion() {
        let (mut watch, _) = watch(WatchTarget::Key(b"a".to_vec()));
        let handle = handle(&watch);
        watch.on_started(9);
        assert!(is_notified(&mut handle.subscribe_from(9)), "the watch started too late");
        watch.on_delete(12, None);
        assert!(is_notified(&mut handle.subscribe_from(12)), "the deletion preceded the reuse");
        let mut wake = handle.subscribe_from(13);
        assert!(!is_notified(&mut wake), "the waiter has seen that deletion");
        watch.on_delete(15, None);
        assert!(is_notified(&mut wake));
    }
}
