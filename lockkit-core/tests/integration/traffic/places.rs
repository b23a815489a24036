//! A backlogged client keeps few places in a FIFO store's queue, and its callers share them.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{DistributedLock, Error, EventKind, LockExt, Mode, Request, Result, Settings};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::sale::{CAPACITY, Sale};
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
async fn a_caller_fails_at_its_own_timeout() {
    let client = Store::new(Kind::Fifo, MS(20)).client(Settings::default());
    let mut failures = 0;
    for (result, took) in oversubscribe(&client).await {
        let Err(error) = result else { continue };
        assert!(error.is_busy(), "{error}");
        assert!(matches!(&error, Error::NotAcquired(busy) if busy.waited == took), "{error}");
        assert!(took.abs_diff(TIMEOUT) <= MS(1), "{took:?}");
        failures += 1;
    }
    assert!(failures > 75, "the key was not oversubscribed: {failures} failures");
}

#[tokio::test(start_paused = true)]
async fn one_event_ends_the_wait_of_each_claim() {
    let client = Store::new(Kind::Fifo, MS(20)).client(Settings::default());
    let mut events = client.core().events();
    oversubscribe(&client).await;

    let mut waiting = HashSet::new();
    let mut ended = 0;
    while let Some(event) = events.try_recv() {
        let Some(claim) = event.claim else { continue };
        match event.kind {
            EventKind::Waiting => assert!(waiting.insert(claim.token)),
            EventKind::Acquired { after_waiting, .. }
            | EventKind::AcquireFailed { after_waiting, .. }
            | EventKind::AcquireCancelled { after_waiting, .. } => {
                assert_eq!(waiting.remove(&claim.token), after_waiting);
                ended += 1;
            }
            _ => {}
        }
    }
    assert_eq!(events.missed(), 0);
    assert_eq!(ended, 300);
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
async fn closing_the_client_does_not_end_the_wait_of_a_caller() {
    // The client becomes backlogged in this period.
    for closed_after in (200..1400).step_by(100).map(MS) {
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

#[tokio::test(start_paused = true)]
async fn the_key_is_used_whatever_the_timeout_and_the_number_of_clients() {
    for (instances, timeout) in [(3, 30_000), (3, 2000), (30, 500), (3, 100)] {
        let sale = Sale::new(instances, timeout);
        let outcome = sale.run().await;
        assert!(outcome.rate >= CAPACITY * 0.8, "{sale:?}: {outcome:?}");
        assert!(outcome.longest_queue <= 128, "{sale:?}: {outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn callers_with_their_own_labels_are_held_back_too() {
    for (instances, timeout) in [(3, 30_000), (10, 2000), (15, 500)] {
        let sale = Sale { has_labels: true, ..Sale::new(instances, timeout) };
        let outcome = sale.run().await;
        assert!(outcome.rate >= CAPACITY * 0.8, "{sale:?}: {outcome:?}");
        assert!(outcome.longest_queue <= 128, "{sale:?}: {outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rarely_used_client_is_served_beside_busy_ones() {
    for (instances, timeout) in [(3, 2000), (30, 2000), (3, 500), (15, 500)] {
        let sale = Sale { rate: 300.0, ..Sale::new(instances, timeout) };
        let outcome = sale.run().await;
        assert!(outcome.quiet_share >= 0.8, "{sale:?}: {outcome:?}");
    }
}

/// The clients rest for longer than a timeout, so only a check can find the key free.
#[tokio::test(start_paused = true)]
async fn a_resting_client_gets_a_key_that_the_others_have_left() {
    let store = Store::new(Kind::Fifo, MS(20));
    let clients: Vec<_> = (0..30).map(|_| store.client(Settings::default())).collect();
    let request = || Request::new("k").timeout(MS(500));
    for client in clients.iter().cycle().take(3000) {
        let acquire = client.acquire(request());
        tokio::spawn(async { drop(acquire.await) });
        sleep(MS(5)).await;
    }

    sleep(MS(500)).await;
    for (client, timeout) in clients.iter().zip([60, 60, 60, 60, 500, 500]) {
        client.acquire(request().timeout(MS(timeout))).await.unwrap().release().await.unwrap();
    }
}

/// The callers differ in every option that they need not share, and in two that they must.
#[tokio::test(start_paused = true)]
async fn a_caller_gets_a_claim_with_its_own_options() {
    let store = Store::new(Kind::Fifo, MS(20));
    let client = store.client(Settings::default());
    let mut callers = JoinSet::new();
    for index in 0..400_u64 {
        let label = format!("group {}", index % 2);
        let ttl = MS(10_000 * (1 + index / 2 % 2));
        let max_hold = MS(100 + index);
        let request = Request::new("k").timeout(TIMEOUT).ttl(ttl).max_hold(max_hold);
        let acquire = client.acquire(request.label(label.as_str()));
        let store = Arc::clone(&store);
        callers.spawn(async move {
            let guard = acquire.await.ok()?;
            let claim = store.claim(guard.token());
            assert_eq!((claim.label.as_deref(), claim.ttl), (Some(label.as_str()), ttl));
            assert_eq!(guard.remaining(), max_hold);
            Some(())
        });
        sleep(MS(10)).await;
    }
    assert!(callers.join_all().await.into_iter().flatten().count() > 80);
}

#[tokio::test(start_paused = true)]
async fn a_place_outlasts_the_caller_that_took_it() {
    let store = Store::new(Kind::Fifo, MS(20));
    let [holder, busy, other] = [(); 3].map(|()| store.client(Settings::default()));
    let guard = holder.acquire("k").await.unwrap();
    let mut callers = Vec::new();
    for _ in 0..40 {
        callers.push(tokio::spawn(busy.acquire(Request::new("k").wait_forever())));
        sleep(MS(50)).await;
    }
    assert_eq!(store.entries(), 2, "the client has kept more than one run");

    let _behind = tokio::spawn(other.acquire(Request::new("k").wait_forever()));
    for caller in callers.drain(..10) {
        sleep(MS(50)).await;
        caller.abort();
    }
    drop(guard);
    let oldest = tokio::time::timeout(TIMEOUT, callers.remove(0)).await;
    assert!(matches!(oldest, Ok(Ok(Ok(_)))), "{oldest:?}");
}

#[tokio::test(start_paused = true)]
async fn callers_that_are_dropped_earlier_than_the_others_are_served_too() {
    for kind in [Kind::Unordered, Kind::Fifo] {
        let client = Store::new(kind, MS(20)).client(Settings::default());
        let mut callers = JoinSet::new();
        for index in 0..1500 {
            let acquire = client.acquire(Request::new("k").wait_forever());
            let is_early = index % 2 == 0;
            let call = async { acquire.await.unwrap().release().await.unwrap() };
            let call = tokio::time::timeout(if is_early { TIMEOUT / 2 } else { TIMEOUT }, call);
            callers.spawn(async move { (is_early, call.await.is_ok() && index > 500) });
            sleep(MS(7)).await;
        }
        let results = callers.join_all().await;
        let served = [true, false]
            .map(|class| results.iter().filter(|each| **each == (class, true)).count());
        assert!(served.iter().all(|count| *count > 40), "{kind:?}: {served:?}");
    }
}

/// Returns how many readers and writers are served per second, if this share of the calls are writers.
async fn read_and_write(share_of_writers: f64) -> [f64; 2] {
    fastrand::seed(1);
    let store = Store::new(Kind::Fifo, MS(20));
    let clients = [(); 3].map(|()| store.client(Settings::default()));
    let start = Instant::now();
    let mut callers = JoinSet::new();
    for _ in 0..3000 {
        let mode = if fastrand::f64() < share_of_writers { Mode::Exclusive } else { Mode::Shared };
        let request = Request::new("k").mode(mode).timeout(TIMEOUT * 2);
        let acquire = clients[fastrand::usize(..clients.len())].acquire(request);
        callers.spawn(async move {
            let _guard = acquire.await.ok()?;
            sleep(MS(3)).await;
            Some(mode)
        });
        sleep(MS(fastrand::u64(1..=8))).await;
    }

    let served = callers.join_all().await;
    [Mode::Shared, Mode::Exclusive].map(|mode| {
        let count = served.iter().filter(|each| **each == Some(mode)).count();
        count as f64 / start.elapsed().as_secs_f64()
    })
}

/// In the order of arrival, a writer is followed by a group of readers unless the next call is a writer too.
#[tokio::test(start_paused = true)]
async fn neither_readers_nor_writers_are_served_less_than_in_their_order() {
    for share in [0.1, 0.5] {
        let writers_in_order = CAPACITY / (2.0 - share);
        let readers_in_order = writers_in_order * (1.0 - share) / share;
        let [readers, writers] = read_and_write(share).await;
        assert!(writers >= writers_in_order, "{writers:.1} writers per second, of {share}");
        assert!(readers >= readers_in_order, "{readers:.1} readers per second, of {share}");
    }
}

/// The early readers do not learn of their grants, and then give up. Their places have old tokens.
#[tokio::test(start_paused = true)]
async fn a_reader_gets_no_token_below_that_of_a_grant_before_its_call() {
    let store = Store::new(Kind::FifoWithChains, MS(20));
    let [writer, busy, other] = [(); 3].map(|()| store.client(Settings::default()));
    let read = || Request::new("k").shared().wait_forever();
    let guard = writer.acquire("k").await.unwrap();
    let mut early: JoinSet<_> = (0..40).map(|_| busy.acquire(read())).collect();
    sleep(MS(200)).await;

    store.state().loses_notifications = true;
    guard.release().await.unwrap();
    let earlier = other.acquire(read()).await.unwrap();
    store.state().loses_notifications = false;

    // The next writer makes the late reader wait.
    let next = writer.acquire("k");
    tokio::spawn(async { drop(next.await) });
    sleep(MS(20)).await;
    let late = tokio::spawn(busy.acquire(read()));
    sleep(MS(100)).await;
    early.shutdown().await;
    earlier.release().await.unwrap();
    let late = late.await.unwrap().unwrap();
    assert!(late.fence() > earlier.fence(), "{late:?} began after the grant of {earlier:?}");
}

/// The same for the place of a waiter that has stopped polling.
#[tokio::test(start_paused = true)]
async fn a_permit_gets_no_token_below_that_of_a_grant_before_its_call() {
    let store = Store::new(Kind::FifoWithChains, MS(20));
    let [holder, busy, other] = [(); 3].map(|()| store.client(Settings::default()));
    let permit = || Request::new("k").permit(2.try_into().unwrap()).wait_forever();
    let guards = [holder.acquire(permit()).await.unwrap(), holder.acquire(permit()).await.unwrap()];
    let early = tokio::spawn(busy.acquire(permit()));
    sleep(TIMEOUT * 5).await;

    store.state().loses_notifications = true;
    drop(guards);
    sleep(MS(100)).await;
    let earlier = other.acquire(permit()).await.unwrap();
    store.state().loses_notifications = false;

    let mut late: JoinSet<_> = (0..40).map(|_| busy.acquire(permit())).collect();
    sleep(MS(200)).await;
    early.abort();
    let late = late.join_next().await.unwrap().unwrap().unwrap();
    assert!(late.fence() > earlier.fence(), "{late:?} began after the grant of {earlier:?}");
}
