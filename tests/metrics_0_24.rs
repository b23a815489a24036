//! An application that uses metrics 0.24 receives lockkit's metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lockkit::{LockExt, Memory, Metrics};
use metrics_0_24::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder};
use metrics_0_24::{SharedString, Unit};

/// Keeps one counter and one gauge of the in-process backend.
#[derive(Debug, Default, Clone)]
struct Application {
    failed: Arc<AtomicU64>,
    held: Arc<AtomicU64>,
}

fn is(key: &Key, name: &str) -> bool {
    key.name() == name && key.labels().any(|label| label.value() == "memory")
}

impl Recorder for Application {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        if is(key, "lockkit_acquire_failed_total") {
            return Counter::from_arc(Arc::clone(&self.failed));
        }
        Counter::noop()
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        if is(key, "lockkit_held") {
            return Gauge::from_arc(Arc::clone(&self.held));
        }
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[tokio::test]
async fn the_recorder_of_the_application_receives_the_metrics() {
    let application = Application::default();
    metrics_0_24::set_global_recorder(application.clone()).unwrap();
    let lock = Memory::new();
    lock.subscribe(Metrics::new());
    let _held = lock.acquire("held").await.unwrap();
    lock.acquire("released").await.unwrap().release().await.unwrap();
    assert!(lock.try_acquire("held").await.unwrap().is_none());

    // Subscribers run in the background, in the order of the events.
    let received = async {
        while application.failed.load(Ordering::SeqCst) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), received).await.expect("nothing was counted");
    assert_eq!(f64::from_bits(application.held.load(Ordering::SeqCst)), 1.0);
}
