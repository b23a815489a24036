//! Blocked subscribers, loggers and drivers must not delay renewal or loss notification.

use std::sync::{Arc, Mutex, OnceLock, mpsc};

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use lockkit_core::{DistributedLock, Event, EventKind, LockExt, Memory, Request, Subscriber};
use tokio::time::timeout;
use tracing::field::Field;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use crate::common::{LIMIT, MS, poll_up_to};
use crate::events::gauges;

/// A subscriber and logger that blocks until it is resumed.
#[derive(Debug, Clone, Default)]
struct Blocked {
    resumed: Arc<OnceLock<()>>,
    events: Arc<Mutex<Vec<EventKind>>>,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Blocked {
    fn install_as_logger() -> Self {
        let logger = Self::default();
        let subscriber = tracing_subscriber::registry().with(logger.clone());
        tracing::subscriber::set_global_default(subscriber).unwrap();
        logger
    }

    fn resume(&self) {
        self.resumed.set(()).unwrap();
    }
}

impl Subscriber for Blocked {
    fn on_event(&self, event: &Event) {
        self.resumed.wait();
        self.events.lock().unwrap().push(event.kind.clone());
    }
}

impl<S: tracing::Subscriber> Layer<S> for Blocked {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        self.resumed.wait();
        event.record(&mut |field: &Field, value: &dyn std::fmt::Debug| {
            if field.name() == "message" {
                self.lines.lock().unwrap().push(format!("{value:?}"));
            }
        });
    }
}

/// Runs `test` in its own process, and fails instead of hanging if its thread blocks.
fn isolated(test: impl Future<Output = ()> + Send + 'static) {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let (done, finished) = mpsc::channel();
    std::thread::spawn(move || {
        tokio::runtime::Runtime::new().unwrap().block_on(test);
        done.send(()).unwrap();
    });
    finished.recv_timeout(LIMIT * 6).expect("the test failed or is blocked");
}

async fn assert_renews(lock: &Memory) {
    let guard = lock.acquire(Request::new("renewed").ttl(MS(3000))).await.unwrap();
    let first = guard.deadline();
    eventually(Strict(LIMIT), "the lock is renewed", || guard.deadline() > first).await;
}

async fn assert_reports_loss(lock: &Memory) {
    let guard = lock.acquire(Request::new("lost").max_hold(MS(200))).await.unwrap();
    // In a task, because any poll after the deadline detects the loss without a notification.
    timeout(LIMIT, tokio::spawn(guard.lost())).await.expect("the loss is reported").unwrap();
}

#[test]
fn a_blocked_subscriber_delays_neither_locks_nor_other_subscribers() {
    isolated(async {
        let lock = Memory::new();
        let other = Blocked::default();
        other.resume();
        lock.subscribe(Blocked::default());
        lock.subscribe(other.clone());
        assert_reports_loss(&lock).await;
        assert_renews(&lock).await;
        let received = || other.events.lock().unwrap().len() >= 4;
        eventually(Strict(LIMIT), "the other subscriber receives events", received).await;
        assert!(lock.close(LIMIT).await);
    });
}

#[test]
fn a_blocked_logger_does_not_block_a_driver() {
    isolated(async {
        let lock = Memory::new();
        // The application may install its logger after the background runtime has started.
        lock.acquire("first").await.unwrap().release().await.unwrap();
        let logger = Blocked::install_as_logger();
        assert_renews(&lock).await;
        let log = |source: &str| tracing::warn!("{source}");
        let driver = lock.core().run(async move {
            log("driver");
            Ok(())
        });
        timeout(LIMIT, driver).await.expect("the background runtime is not blocked").unwrap();
        // The application's own use of the same driver is still logged.
        logger.resume();
        log("application");
        assert_eq!(*logger.lines.lock().unwrap(), ["application"]);
    });
}

#[test]
fn loss_is_reported_while_the_background_runtime_is_blocked() {
    isolated(async {
        let lock = Memory::new();
        let (entered, blocked) = tokio::sync::oneshot::channel();
        let driver = lock.core().run(async {
            entered.send(()).unwrap();
            std::thread::sleep(LIMIT * 3);
            Ok(())
        });
        tokio::select! {
            _ = driver => panic!("the driver did not block"),
            _ = blocked => assert_reports_loss(&lock).await,
        }
    });
}

#[test]
fn warnings_are_logged_once_without_a_subscription_and_without_blocking() {
    isolated(async {
        let lock = Memory::new();
        let logger = Blocked::install_as_logger();
        let _held = lock.acquire("k").await.unwrap();
        lock.core().warn("from the caller");
        let core = lock.core().clone();
        let backend = lock.core().run(async move {
            core.warn("from the backend");
            core.warn("from the backend");
            Ok(())
        });
        backend.await.unwrap();
        logger.resume();
        lock.close(LIMIT).await;
        assert_eq!(*logger.lines.lock().unwrap(), ["from the caller", "from the backend"]);
    });
}

#[test]
fn logging_a_loss_delays_neither_other_losses_nor_renewals() {
    isolated(async {
        let lock = Memory::new();
        let logger = Blocked::install_as_logger();
        assert_reports_loss(&lock).await;
        assert_reports_loss(&lock).await;
        assert_renews(&lock).await;

        logger.resume();
        assert!(lock.core().flush_events(LIMIT).await);
        let line = "`lost` was lost: the `max_hold` limit was reached";
        assert_eq!(*logger.lines.lock().unwrap(), [line; 2]);
    });
}

#[test]
fn a_warning_before_the_first_lock_is_logged_at_once() {
    isolated(async {
        let logger = Blocked::install_as_logger();
        logger.resume();
        Memory::new().core().warn("early");
        assert_eq!(*logger.lines.lock().unwrap(), ["early"]);
    });
}

#[test]
fn a_full_queue_counts_what_it_drops_and_keeps_gauges_correct() {
    const CYCLES: usize = 20_000;
    isolated(async {
        let lock = Memory::new();
        let subscriber = Blocked::default();
        lock.subscribe(subscriber.clone());
        let mut stream = lock.core().events();
        let request = |key| Request::new(key).ttl(LIMIT * 60).timeout(LIMIT * 60);
        let wait = async |key| poll_up_to(lock.acquire(request(key)), 1).await.unwrap_err();
        let before = lock.acquire(request("before")).await.unwrap();
        let waits_from_before = wait("before").await;
        for _ in 0..CYCLES {
            lock.acquire(request("cycle")).await.unwrap().release().await.unwrap();
        }
        // The queue is full. Claims end, start, or do both.
        before.release().await.unwrap();
        let held = waits_from_before.await.unwrap();
        let next = wait("before").await;
        held.release().await.unwrap();
        next.await.unwrap().release().await.unwrap();
        let _held = lock.acquire(request("after")).await.unwrap();
        let _waiting = wait("after").await;
        drop(wait("after").await);

        assert!(!lock.core().flush_events(MS(10)).await);
        subscriber.resume();
        assert!(lock.core().flush_events(LIMIT).await);
        let mut events = subscriber.events.lock().unwrap().clone();
        let mut dropped = 0;
        events.retain(|kind| {
            let EventKind::EventsDropped { count } = kind else { return true };
            dropped += count;
            false
        });
        let emitted = std::iter::from_fn(|| stream.try_recv()).count() as u64 + stream.missed();
        // The batch that was being delivered, and the queue.
        assert!(events.len() < 2 * 16_400, "{} events were queued", events.len());
        assert_eq!(events.len() as u64 + dropped, emitted);
        assert_eq!(gauges(events), (1, 1), "the gauges are wrong");
    });
}
