//! The spans that `Traces` adds to a caller's trace.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use conformance_tests::faulty::{Fault, Faulty, Op};
use lockkit::blocking::Lock;
use lockkit::{DistributedLock, EventKind, LockExt, Memory, Request, Traces};
use lockkit_core::Stage;
use lockkit_core::testing::TestLock;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Instrument, Subscriber, info_span};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;

#[derive(Debug, Clone, Default)]
struct RecordedSpan {
    name: &'static str,
    parent: Option<&'static str>,
    fields: HashMap<&'static str, String>,
}

impl Visit for RecordedSpan {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.fields.insert(field.name(), format!("{value:?}").trim_matches('"').to_owned());
    }
}

/// Records every span.
#[derive(Clone, Default)]
struct Exporter(Arc<Mutex<HashMap<u64, RecordedSpan>>>);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Exporter {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let span = context.span(id).unwrap();
        let mut recorded = RecordedSpan {
            name: span.name(),
            parent: span.parent().map(|parent| parent.name()),
            ..RecordedSpan::default()
        };
        attributes.record(&mut recorded);
        self.0.lock().unwrap().insert(id.into_u64(), recorded);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, _: Context<'_, S>) {
        let mut spans = self.0.lock().unwrap();
        values.record(spans.get_mut(&id.into_u64()).unwrap());
    }
}

impl Exporter {
    /// Returns the name, parent and outcome of each span for `key`, sorted.
    fn spans_for(&self, key: &str) -> Vec<(&'static str, Option<&'static str>, String)> {
        let spans = self.0.lock().unwrap();
        let matching =
            spans.values().filter(|span| span.fields.get("key").is_some_and(|k| k == key));
        let outcome = |span: &RecordedSpan| span.fields.get("outcome").cloned().unwrap_or_default();
        let mut summaries: Vec<_> = matching.map(|s| (s.name, s.parent, outcome(s))).collect();
        summaries.sort_unstable();
        summaries
    }
}

fn hold_and_wait_spans(parent: &'static str) -> Vec<(&'static str, Option<&'static str>, String)> {
    vec![
        ("lock hold", Some(parent), "released".to_owned()),
        ("lock wait", Some(parent), "acquired".to_owned()),
    ]
}

/// The parent must not depend on which thread emits the event. All scenarios share one test because
/// the global `tracing` subscriber can be set only once.
#[tokio::test(flavor = "multi_thread")]
async fn lock_spans_are_children_of_the_callers_span() {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let exporter = Exporter::default();
    let subscriber = tracing_subscriber::registry().with(exporter.clone());
    tracing::subscriber::set_global_default(subscriber).unwrap();

    let faulty = Faulty::new(Arc::new(Memory::new()));
    let lock: Arc<dyn DistributedLock> = faulty.clone();
    lock.core().set_name("stock");
    lock.subscribe(Traces::new());
    let mut events = lock.core().events();
    let flush = async || assert!(lock.core().flush_events(Duration::from_secs(10)).await);
    let mut until_waiting = async || {
        while !matches!(events.recv().await.unwrap().kind, EventKind::Waiting) {}
    };

    let holder = lock.acquire("async").await.unwrap();
    let waiter = tokio::spawn(lock.acquire("async").instrument(info_span!("request")));
    until_waiting().await;
    holder.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    flush().await;
    let is_named =
        |span: &RecordedSpan| span.fields.get("lock").is_some_and(|name| name == "stock");
    assert_eq!(exporter.0.lock().unwrap().values().filter(|span| is_named(span)).count(), 3);
    let mut summaries = exporter.spans_for("async");
    assert_eq!(summaries.remove(0), ("lock hold", None, "released".to_owned()), "the first holder");
    assert_eq!(summaries, hold_and_wait_spans("request"));

    let holder = lock.acquire("blocking").await.unwrap();
    let blocking = Lock::new(Arc::clone(&lock));
    let waiter = std::thread::spawn(move || {
        info_span!("job").in_scope(|| blocking.with("blocking", |_guard| ())).unwrap();
    });
    until_waiting().await;
    holder.release().await.unwrap();
    tokio::task::spawn_blocking(|| waiter.join().unwrap()).await.unwrap();
    flush().await;
    assert_eq!(exporter.spans_for("blocking")[1..], hold_and_wait_spans("job"));

    // A request that takes over 50 ms is handed off to the background runtime.
    faulty.next(Op::Attempt(Stage::First), Fault::Hold);
    let acquire = lock.acquire(Request::new("slow")).instrument(info_span!("slow request"));
    let (guard, ()) = tokio::join!(acquire, async {
        until_waiting().await;
        faulty.unblock();
    });
    guard.unwrap().release().await.unwrap();
    flush().await;
    assert_eq!(exporter.spans_for("slow"), hold_and_wait_spans("slow request"));
}

/// Records the target of every log line.
#[derive(Clone, Default)]
struct Targets(Arc<Mutex<Vec<&'static str>>>);

impl<S: Subscriber> Layer<S> for Targets {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        self.0.lock().unwrap().push(event.metadata().target());
    }
}

#[tokio::test]
async fn a_loss_is_logged_once_with_or_without_traces() {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let targets = Targets::default();
    let subscriber = tracing_subscriber::registry().with(targets.clone());
    tracing::subscriber::set_global_default(subscriber).unwrap();

    let lock = TestLock::new();
    let lose = async |key: &str| {
        let _guard = lock.acquire(key).await.unwrap();
        assert!(lock.expire(key));
        assert!(lock.core().flush_events(Duration::from_secs(10)).await);
    };
    lose("before").await;
    lock.subscribe(Traces::new());
    lose("after").await;
    assert_eq!(*targets.0.lock().unwrap(), ["lockkit", "lockkit::traces"]);
}
