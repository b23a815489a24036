//! The tower layer: requests that name a key are handled one at a time.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use lockkit_core::tower::LockLayer;
use lockkit_core::{DistributedLock, Error, Mode, Request};
use tower_layer::Layer;
use tower_service::Service;

use super::cancel::assert_no_leftovers;
use crate::cases::case::case_group;
use crate::fixture::check::{assert_free, must_acquire, release, within};
use crate::fixture::context::{SLACK, Test, WAIT_LIMIT};
use crate::fixture::critical_section::CriticalSection;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "tower";
    requests_for_one_key_are_serialized engine;
    busy_or_lost_key_rejects_the_request engine;
    dropped_request_frees_its_key engine;
}

/// A service request: the lock it needs, its handling time, and the fencing token that the layer
/// attaches.
#[derive(Debug, Clone)]
struct Job {
    lock: Option<Request>,
    duration: Duration,
    fence: Option<Option<u64>>,
}

impl Job {
    fn new(lock: impl Into<Option<Request>>, duration: Duration) -> Self {
        Self { lock: lock.into(), duration, fence: None }
    }
}

/// A service that responds with the attached fencing token.
#[derive(Debug, Clone, Default)]
struct Handler(CriticalSection);

type Reply = Result<Option<Option<u64>>, &'static str>;

impl Service<Job> for Handler {
    type Response = Reply;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Reply, Infallible>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, job: Job) -> Self::Future {
        let section = self.0.clone();
        Box::pin(async move {
            let _inside = section.enter();
            tokio::time::sleep(job.duration).await;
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
    let (key, handler) = (t.key("a"), Handler::default());
    let mut tasks = Vec::new();
    for client in t.clients(2).await {
        for _ in 0..3 {
            let job = Job::new(t.request(&key), Duration::from_millis(5));
            let (client, handler) = (Arc::clone(&client), handler.clone());
            tasks.push(tokio::spawn(async move { call(&client, &handler, job).await }));
        }
    }
    for task in tasks {
        let response =
            within(WAIT_LIMIT, "every request is handled", task).await.expect("task panicked");
        assert!(response.expect("request failed").is_some(), "handled without the lock");
    }
    let (client, guard) =
        (t.client().await, must_acquire(&*t.client().await, t.request(&key)).await);
    let free = call(&client, &handler, Job::new(None, Duration::ZERO)).await;
    assert_eq!(free, Ok(None), "a request without a key must not take a lock");
    release(&guard).await;
}

async fn busy_or_lost_key_rejects_the_request(t: Test) {
    let (key, handler) = (t.key("a"), Handler::default());
    let (client, other) = (t.client().await, t.client().await);
    let guard = must_acquire(&*other, t.request(&key)).await;
    let busy = Job::new(t.request(&key).timeout(Duration::ZERO), Duration::ZERO);
    assert_eq!(call(&client, &handler, busy).await, Err("timeout"));
    release(&guard).await;
    let lost = Job::new(t.request(&key).max_hold(t.short_ttl() / 2), WAIT_LIMIT);
    let response =
        within(t.short_ttl() + SLACK, "the loss ends the request", call(&client, &handler, lost))
            .await;
    assert_eq!(response, Err("lost"));
    assert!(handler.0.is_empty(), "the handler is still running after the loss");
}

async fn dropped_request_frees_its_key(t: Test) {
    let (key, handler) = (t.key("a"), Handler::default());
    let (client, other) = (t.client().await, t.client().await);
    let job = Job::new(t.request(&key).ttl(t.long_ttl()), WAIT_LIMIT);
    let handling = call(&client, &handler, job);
    let inside = async {
        while handler.0.is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        response = handling => panic!("{response:?}"),
        () = inside => {}
    }
    assert_no_leftovers(&t, &other, &key, Mode::Exclusive, "dropping the request frees the key")
        .await;
    assert_free(&*client, t.request(&key), "the request was dropped").await;
}
