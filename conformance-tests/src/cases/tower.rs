//! The tower layer: requests that name a key are handled one at a time.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use lockkit_core::tower::LockLayer;
use lockkit_core::{DistributedLock, Error, Key, Mode, Request, Which};
use tokio::runtime::Handle;
use tokio::time::sleep;
use tower_layer::Layer;
use tower_service::Service;

use super::cancel::assert_no_leftovers;
use crate::cases::case::case_group;
use crate::fixture::check::{assert_free, assert_safe, must_acquire, release, timed, within};
use crate::fixture::context::{SLACK, Test, WAIT_LIMIT};
use crate::fixture::critical_section::CriticalSection;
use crate::fixture::eventually::eventually;
use crate::fixture::timing::check_elapsed;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "tower";
    requests_for_one_key_are_serialized engine;
    busy_or_lost_key_rejects_the_request engine;
    dropped_request_finishes_under_its_lock engine;
    dropped_request_finishes_without_a_runtime;
    dropped_request_gets_one_ttl engine;
    dropped_request_gets_its_max_hold engine;
    loss_cancels_a_dropped_request [ForcedRelease] engine;
    request_dropped_while_waiting_is_not_handled engine;
    connected_request_can_outlast_the_ttl engine;
}

/// A service request: the lock it needs, its handling time, and the fencing token that the layer
/// attaches.
#[derive(Debug, Clone)]
struct Job {
    lock: Option<Request>,
    duration: Duration,
    fence: Option<Option<u64>>,
    /// Measures `duration`, so that the handler itself needs no runtime.
    runtime: Handle,
}

impl Job {
    fn new(lock: impl Into<Option<Request>>, duration: Duration) -> Self {
        Self { lock: lock.into(), duration, fence: None, runtime: Handle::current() }
    }
}

/// A service that responds with the attached fencing token.
#[derive(Debug, Clone, Default)]
struct Handler {
    section: CriticalSection,
    finished: Arc<AtomicUsize>,
}

impl Handler {
    fn finished(&self) -> usize {
        self.finished.load(Ordering::SeqCst)
    }
}

type Reply = Result<Option<Option<u64>>, &'static str>;

impl Service<Job> for Handler {
    type Response = Reply;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Reply, Infallible>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, job: Job) -> Self::Future {
        let handler = self.clone();
        Box::pin(async move {
            let _inside = handler.section.enter();
            let work = {
                let _timers = job.runtime.enter();
                sleep(job.duration)
            };
            work.await;
            handler.finished.fetch_add(1, Ordering::SeqCst);
            Ok(Ok(job.fence))
        })
    }
}

async fn call(lock: &Arc<dyn DistributedLock>, handler: &Handler, job: Job) -> Reply {
    let refuse = |error: Error| -> Reply { Err(error.reason()) };
    let layer = LockLayer::new(Arc::clone(lock), |job: &Job| job.lock.clone(), refuse)
        .attach(|job, guard| job.fence = Some(guard.fence()));
    let mut service = layer.layer(handler.clone());
    poll_fn(|cx| service.poll_ready(cx)).await.expect("the service is not ready");
    service.call(job).await.expect("request failed")
}

async fn requests_for_one_key_are_serialized(t: Test) {
    let key = t.key("a");
    let handler = Handler::default();
    let mut tasks = Vec::new();
    for client in t.clients(2).await {
        for _ in 0..3 {
            let job = Job::new(t.request(&key), Duration::from_millis(5));
            let client = Arc::clone(&client);
            let handler = handler.clone();
            tasks.push(tokio::spawn(async move { call(&client, &handler, job).await }));
        }
    }
    for task in tasks {
        let response =
            within(WAIT_LIMIT, "every request is handled", task).await.expect("task panicked");
        assert!(response.expect("request failed").is_some(), "handled without the lock");
    }
    let client = t.client().await;
    let guard = must_acquire(&*t.client().await, t.request(&key)).await;
    let free = call(&client, &handler, Job::new(None, Duration::ZERO)).await;
    assert_eq!(free, Ok(None), "a request without a key must not take a lock");
    release(&guard).await;
}

async fn busy_or_lost_key_rejects_the_request(t: Test) {
    let key = t.key("a");
    let handler = Handler::default();
    let client = t.client().await;
    let other = t.client().await;
    let guard = must_acquire(&*other, t.request(&key)).await;
    let busy = Job::new(t.request(&key).timeout(Duration::ZERO), Duration::ZERO);
    assert_eq!(call(&client, &handler, busy).await, Err("timeout"));
    release(&guard).await;
    let lost = Job::new(t.request(&key).max_hold(t.short_ttl() / 2), WAIT_LIMIT);
    let response =
        within(t.short_ttl() + SLACK, "the loss ends the request", call(&client, &handler, lost))
            .await;
    assert_eq!(response, Err("lost"));
    assert!(handler.section.is_empty(), "the handler is still running after the loss");
}

/// Drops the response future of `job` once its handler has started, as a server does for a client that
/// has disconnected.
async fn disconnect(lock: &Arc<dyn DistributedLock>, handler: &Handler, job: Job) {
    tokio::select! {
        response = call(lock, handler, job) => panic!("{response:?}"),
        () = eventually(WAIT_LIMIT, "the handler starts", || !handler.section.is_empty()) => {}
    }
}

/// Returns how long it takes until a rival has `key`, by when the handler must have ended.
async fn time_until_free(t: &Test, key: &str, handler: &Handler) -> Duration {
    let rival = t.client().await;
    let (waited, guard) = timed(must_acquire(&*rival, t.request(key))).await;
    assert_safe!(handler.section.is_empty(), "the handler runs without its lock");
    release(&guard).await;
    waited
}

async fn dropped_request_finishes_under_its_lock(t: Test) {
    let key = t.key("a");
    let handler = Handler::default();
    let job = Job::new(t.request(&key).ttl(t.long_ttl()), t.short_ttl());
    disconnect(&t.client().await, &handler, job).await;

    time_until_free(&t, &key, &handler).await;
    assert_eq!(handler.finished(), 1, "the handler was cancelled");
}

async fn dropped_request_finishes_without_a_runtime(t: Test) {
    let key = t.key("a");
    let handler = Handler::default();
    let client = t.client().await;
    let job = Job::new(t.request(&key).ttl(t.long_ttl()), t.short_ttl());
    let server = std::thread::spawn({
        let handler = handler.clone();
        move || {
            let mut response = pin!(call(&client, &handler, job));
            while handler.section.is_empty() {
                let poll = response.as_mut().poll(&mut Context::from_waker(Waker::noop()));
                assert!(poll.is_pending(), "{poll:?}");
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    });
    eventually(WAIT_LIMIT, "the response future is dropped", || server.is_finished()).await;
    server.join().expect("the server's thread panicked");

    time_until_free(&t, &key, &handler).await;
    assert_eq!(handler.finished(), 1, "the handler was cancelled");
}

async fn dropped_request_gets_one_ttl(t: Test) {
    let key = t.key("a");
    let handler = Handler::default();
    disconnect(&t.client().await, &handler, Job::new(t.short_request(&key), t.long_ttl())).await;

    let waited = time_until_free(&t, &key, &handler).await;
    assert!(waited >= t.short_ttl() / 10 * 9, "the handler got only {waited:?}");
    check_elapsed(waited, t.short_ttl() * 3 / 2, "the handler is cancelled after one TTL");
}

async fn dropped_request_gets_its_max_hold(t: Test) {
    let key = t.key("a");
    let handler = Handler::default();
    let max_hold = t.short_ttl() * 3;
    let job = Job::new(t.short_request(&key).max_hold(max_hold), t.long_ttl());
    disconnect(&t.client().await, &handler, job).await;

    let waited = time_until_free(&t, &key, &handler).await;
    assert!(waited >= max_hold / 10 * 9, "the handler got only {waited:?}");
    check_elapsed(waited, max_hold + t.short_ttl() / 2, "the handler is cancelled at `max_hold`");
}

async fn loss_cancels_a_dropped_request(t: Test) {
    let key = t.key("a");
    let handler = Handler::default();
    let client = t.client().await;
    let job = Job::new(t.short_request(&key).max_hold(t.long_ttl()), t.long_ttl());
    disconnect(&client, &handler, job).await;

    let stored = Key::new(key).expect("invalid key");
    client.force_release(&stored, Which::Whoever).await.expect("force_release() failed");
    eventually(t.short_ttl() + SLACK, "the handler ends", || handler.section.is_empty()).await;
    assert_eq!(handler.finished(), 0);
}

async fn request_dropped_while_waiting_is_not_handled(t: Test) {
    let key = t.key("a");
    let handler = Handler::default();
    let [client, other] = [t.client().await, t.client().await];
    let guard = must_acquire(&*other, t.request(&key)).await;
    let waiting = call(&client, &handler, Job::new(t.request(&key), Duration::ZERO));
    tokio::time::timeout(t.short_ttl(), waiting).await.expect_err("the key was not busy");
    release(&guard).await;

    assert_no_leftovers(&t, &other, &key, Mode::Exclusive, "the request was dropped").await;
    assert_free(&*client, t.request(&key), "the request was dropped").await;
    assert_eq!(handler.finished(), 0, "a request without a caller was started");
}

async fn connected_request_can_outlast_the_ttl(t: Test) {
    let job = Job::new(t.short_request(&t.key("a")), t.short_ttl() * 3);
    let response = call(&t.client().await, &Handler::default(), job).await;
    assert!(response.is_ok(), "{response:?}");
}
