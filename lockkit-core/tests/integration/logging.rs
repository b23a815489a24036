//! What a client logs without a subscriber.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use conformance_tests::faulty::{Fault, Faulty};
use lockkit_core::testing::TestLock;
use lockkit_core::{DistributedLock, Key, LockExt, Request, Which};
use tokio::time::{sleep, timeout};
use tracing::field::Field;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use crate::common::{LIMIT, fixture};

const SECONDS: fn(u64) -> Duration = Duration::from_secs;

#[derive(Clone, Default)]
struct Logger(Arc<Mutex<Vec<String>>>);

impl Logger {
    /// Returns `None` if the test has already passed in its own process.
    fn install() -> Option<Self> {
        if conformance_tests::passed_in_own_process() {
            return None;
        }
        let logger = Self::default();
        let subscriber = tracing_subscriber::registry().with(logger.clone());
        tracing::subscriber::set_global_default(subscriber).unwrap();
        Some(logger)
    }

    /// Asserts how each line since the previous call starts, and returns those lines.
    #[track_caller]
    fn assert_logged(&self, starts: &[&str]) -> Vec<String> {
        let lines = std::mem::take(&mut *self.0.lock().unwrap());
        assert_eq!(lines.len(), starts.len(), "{lines:#?}");
        assert!(
            lines.iter().zip(starts).all(|(line, start)| line.starts_with(start)),
            "{lines:#?}"
        );
        lines
    }
}

impl<S: tracing::Subscriber> Layer<S> for Logger {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn std::fmt::Debug| {
            if field.name() == "message" {
                self.0.lock().unwrap().push(format!("{value:?}"));
            }
        });
    }
}

fn campaign(lock: Arc<Faulty>) {
    tokio::spawn(async move { lock.lead("leader", |_| std::future::pending::<()>()).await });
}

async fn lose_locks(lock: &TestLock, count: usize) {
    for index in 0..count {
        let key = format!("key:{index}");
        let _guard = lock.acquire(key.as_str()).await.unwrap();
        assert!(lock.expire(&key));
    }
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_logs_its_loss_and_then_the_outage() {
    let Some(logger) = Logger::install() else { return };
    let fixture = fixture();
    campaign(Arc::clone(&fixture.faulty));
    sleep(SECONDS(1)).await;
    fixture.faulty.all(&Fault::Refuse);

    sleep(SECONDS(100)).await;
    let lines = logger.assert_logged(&["`leader` was lost", "attempts to acquire `leader`"]);
    assert!(lines.iter().all(|line| line.contains("injected")), "{lines:#?}");
    sleep(SECONDS(60)).await;
    logger.assert_logged(&["attempts to acquire `leader`"]);

    fixture.faulty.all(&Fault::None);
    sleep(SECONDS(120)).await;
    logger.assert_logged(&[]);
}

#[tokio::test(start_paused = true)]
async fn a_candidate_logs_a_store_that_never_responds() {
    let Some(logger) = Logger::install() else { return };
    let fixture = fixture();
    fixture.faulty.all(&Fault::Hang);
    campaign(Arc::clone(&fixture.faulty));

    sleep(SECONDS(29)).await;
    logger.assert_logged(&[]);
    sleep(SECONDS(30)).await;
    logger.assert_logged(&["attempts to acquire `leader`"]);
}

#[tokio::test(start_paused = true)]
async fn waiting_short_outages_and_releases_log_nothing() {
    let Some(logger) = Logger::install() else { return };
    let fixture = fixture();
    let lock = &fixture.faulty;
    let _leader = fixture.other.acquire("leader").await.unwrap();
    campaign(Arc::clone(lock));
    for _ in 0..4 {
        lock.all(&Fault::Refuse);
        sleep(SECONDS(20)).await;
        lock.all(&Fault::None);
        sleep(SECONDS(40)).await;
    }

    lock.acquire("released").await.unwrap().release().await.unwrap();
    drop(lock.acquire(Request::new("dropped").min_hold(SECONDS(1))).await.unwrap());
    let _ticket = lock.acquire("detached").await.unwrap().detach().await.unwrap();
    let _held = lock.acquire("held").await.unwrap();
    lock.close(LIMIT).await;
    sleep(SECONDS(60)).await;
    logger.assert_logged(&[]);
}

#[tokio::test(start_paused = true)]
async fn a_polled_pool_logs_a_lasting_outage() {
    let Some(logger) = Logger::install() else { return };
    let lock = TestLock::new();
    lock.set_available(false);
    let request = |key| Request::new(key).timeout(SECONDS(600)).attempts(std::num::NonZeroU32::MAX);
    timeout(SECONDS(60), lock.any(["a", "b"].map(request))).await.unwrap_err();
    logger.assert_logged(&["attempts to acquire `a`"]);
}

#[tokio::test(start_paused = true)]
async fn a_loss_that_the_release_finds_is_logged_with_an_escaped_key() {
    let Some(logger) = Logger::install() else { return };
    let lock = TestLock::new();
    let key = Key::new("a\nb").unwrap();
    let guard = lock.acquire(key.as_str()).await.unwrap();
    lock.force_release(&key, Which::Whoever).await.unwrap();
    drop(guard);
    lock.close(LIMIT).await;
    logger.assert_logged(&[r"`a\nb` was lost: the store no longer has it"]);
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_losses_is_counted_and_later_ones_are_logged() {
    let Some(logger) = Logger::install() else { return };
    let lock = TestLock::new();
    lose_locks(&lock, 1000).await;
    logger.assert_logged(&["`key:"; 10]);
    sleep(SECONDS(11)).await;
    logger.assert_logged(&["suppressed 990 more warning(s) about lost locks"]);

    lose_locks(&lock, 12).await;
    logger.assert_logged(&["`key:"; 10]);
    lock.close(LIMIT).await;
    logger.assert_logged(&["suppressed 2 more"]);
    assert!(lock.core().warnings().is_empty(), "losses must not accumulate in memory");
}
