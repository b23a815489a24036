//! A caller whose claim is withdrawn from a FIFO store's queue continues to wait with its spare claim.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{DistributedLock, Error, EventKind, LockExt, Request, Result, Settings};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::store::{Kind, Store};
use crate::common::MS;

const TIMEOUT: Duration = Duration::from_secs(1);

/// Sends 300 requests in 3 s, and returns the result and the duration of each.
async fn oversubscribe(client: &Arc<dyn DistributedLock>) -> Vec<(Result<()>, Duration)> {
    let mut callers = JoinSet::new();
    for _ in 0..300 {
        let acquire = client.acquire(Request::new("k").timeout(TIMEOUT));
        let start = Instant::now();
        callers.spawn(async move { (acquire.await.map(drop), start.elapsed()) });
        sleep(MS(10)).await;
    }
    callers.join_all().await
}

#[tokio::test(start_paused = true)]
async fn a_withdrawn_caller_fails_at_its_own_timeout() {
    let client = Store::new(Kind::Fifo, MS(20)).client(Settings::default());
    let mut failures = 0;
    for (result, took) in oversubscribe(&client).await {
        let Err(error) = result else { continue };
        assert!(error.is_busy(), "{error}");
        assert!(matches!(&error, Error::NotAcquired(busy) if busy.waited == took), "{error}");
        assert!(took.abs_diff(TIMEOUT) <= MS(1), "{took:?}");
        failures += 1;
    }
    assert!(failures > 150, "{failures}");
}

#[tokio::test(start_paused = true)]
async fn one_event_ends_the_wait_of_each_claim() {
    let client = Store::new(Kind::Fifo, MS(20)).client(Settings::default());
    let mut events = client.core().events();
    oversubscribe(&client).await;

    let mut waiting = HashSet::new();
    let mut withdrawn = 0;
    while let Some(event) = events.try_recv() {
        let Some(claim) = event.claim else { continue };
        withdrawn += usize::from(matches!(event.kind, EventKind::AcquireCancelled { .. }));
        match event.kind {
            EventKind::Waiting => assert!(waiting.insert(claim.token)),
            EventKind::Acquired { after_waiting, .. }
            | EventKind::AcquireFailed { after_waiting, .. }
            | EventKind::AcquireCancelled { after_waiting, .. } => {
                assert_eq!(waiting.remove(&claim.token), after_waiting);
            }
            _ => {}
        }
    }
    assert_eq!(events.missed(), 0);
    assert!(withdrawn > 0);
    assert!(waiting.is_empty(), "{waiting:?}");
}

#[tokio::test(start_paused = true)]
async fn callers_that_are_not_dropped_like_the_others_are_served() {
    let store = Store::new(Kind::Fifo, MS(20));
    let client = store.client(Settings::default());
    let mut patient = JoinSet::new();
    for index in 0..300 {
        let acquire = client.acquire(Request::new("k").wait_forever());
        if index % 10 == 0 {
            patient.spawn(async { drop(acquire.await.unwrap()) });
        } else {
            tokio::spawn(async { drop(tokio::time::timeout(TIMEOUT, acquire).await) });
        }
        sleep(MS(10)).await;
    }

    let served = tokio::time::timeout(TIMEOUT * 5, patient.join_all()).await;
    assert!(served.is_ok(), "a caller without a timeout starved");
    sleep(TIMEOUT).await;
    assert_eq!(store.entries(), 0);
}

#[tokio::test(start_paused = true)]
async fn closing_the_client_does_not_end_the_wait_of_a_withdrawn_caller() {
    // The client withdraws claims in this period.
    for closed_after in (1200..2000).step_by(100).map(MS) {
        let client = Store::new(Kind::Fifo, MS(20)).client(Settings::default());
        let close = async {
            sleep(closed_after).await;
            client.core().close(Duration::ZERO).await;
        };
        let (results, ()) = tokio::join!(oversubscribe(&client), close);
        for (result, took) in results {
            let Err(error) = result else { continue };
            assert!(error.is_busy() || took.is_zero(), "after {took:?}: {error}");
        }
    }
}
