//! Logs, traces and metrics.

use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::faulty::{Fault, Faulty, Op};
use lockkit::{DistributedLock, Error, LockExt, Memory, Metrics, Traces, Which};
use metrics::{Counter, Gauge, Histogram, KeyName, Metadata, Recorder, SharedString, Unit};
use tracing::field::Field;
use tracing::span::{Attributes, Id};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use super::{HOUR, KEY, assert_masked, key, request};

const LIMIT: Duration = Duration::from_secs(30);

/// Keeps one line for each log event, span and time series.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<String>>>);

impl Lines {
    fn push(&self, line: String) {
        self.0.lock().unwrap().push(line);
    }

    /// Waits until each of `expected` is in a line with the key, and asserts that the key is masked.
    async fn assert_masked(&self, expected: &[&str]) {
        let has_key = |line: &String| line.contains("sync:");
        for text in expected {
            let matches = |line: &String| has_key(line) && line.contains(text);
            eventually(LIMIT, text, || self.0.lock().unwrap().iter().any(matches)).await;
        }

        let mut lines = std::mem::take(&mut *self.0.lock().unwrap());
        lines.retain(has_key);
        assert_masked(&lines);
    }
}

impl<S: tracing::Subscriber> Layer<S> for Lines {
    fn on_new_span(&self, attributes: &Attributes<'_>, _: &Id, _: Context<'_, S>) {
        self.push(format!("{} {}", attributes.metadata().name(), attributes.values()));
    }

    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut line = String::new();
        event.record(&mut |_: &Field, value: &dyn Debug| line.push_str(&format!("{value:?} ")));
        self.push(line);
    }
}

impl Recorder for Lines {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &metrics::Key, _: &Metadata<'_>) -> Counter {
        self.push(key.to_string());
        Counter::noop()
    }

    fn register_gauge(&self, key: &metrics::Key, _: &Metadata<'_>) -> Gauge {
        self.push(key.to_string());
        Gauge::noop()
    }

    fn register_histogram(&self, key: &metrics::Key, _: &Metadata<'_>) -> Histogram {
        self.push(key.to_string());
        Histogram::noop()
    }
}

/// Runs a job, waits for a busy key, fails to renew it, and loses it.
async fn exercise(lock: &Faulty) {
    let _ = lock.once_per(request(), HOUR, async |_| Ok::<_, Error>(())).await.unwrap();

    let guard = lock.acquire(request()).await.unwrap();
    lock.acquire(request().timeout(Duration::from_millis(50))).await.unwrap_err();
    lock.next(Op::Renew, Fault::Refuse);
    let _ = guard.extend().await;
    lock.force_release(&key(), Which::Whoever).await.unwrap();
    guard.extend().await.unwrap_err();
}

#[tokio::test]
async fn logs_traces_and_metrics_mask_the_password() {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let lines = Lines::default();
    let subscriber = tracing_subscriber::registry().with(lines.clone());
    tracing::subscriber::set_global_default(subscriber).unwrap();
    assert!(metrics::set_global_recorder(lines.clone()).is_ok());

    let lock = Faulty::new(Arc::new(Memory::new()));
    lock.subscribe(Traces::new());
    lock.subscribe(Metrics::new().by_key());
    exercise(&lock).await;
    let traces = ["lock wait", "lock hold", "renewal failed", "was lost", "a call of a job"];
    let metrics = ["lockkit_held", "lockkit_waiting", "lockkit_job_calls_total"];
    lines.assert_masked(&[&traces[..], &metrics].concat()).await;

    let without_subscribers = Faulty::new(Arc::new(Memory::new()));
    exercise(&without_subscribers).await;
    lines.assert_masked(&["was lost"]).await;

    let other = Memory::new();
    other.core().warn_if_encoded(&KEY.parse().unwrap(), "", None);
    lines.assert_masked(&["is stored as"]).await;
}
