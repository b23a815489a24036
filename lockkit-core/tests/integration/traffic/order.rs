//! Who goes next, and when the order must not change.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{DistributedLock, LockExt, Mode, Request, Settings};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::store::{Kind, Store};
use crate::common::MS;

/// Starts a caller that holds the key for 100 ms, and returns the time of its grant.
async fn call(client: &Arc<dyn DistributedLock>, request: Request) -> JoinHandle<Option<Instant>> {
    let acquire = client.acquire(request);
    let caller = tokio::spawn(async {
        let _guard = acquire.await.ok()?;
        let granted = Instant::now();
        sleep(MS(100)).await;
        Some(granted)
    });
    sleep(MS(50)).await;
    caller
}

async fn grants(callers: Vec<JoinHandle<Option<Instant>>>) -> Vec<Instant> {
    let mut times = Vec::new();
    for caller in callers {
        times.push(caller.await.unwrap().expect("a caller was not served"));
    }
    times
}

fn unlimited() -> Request {
    Request::new("k").wait_forever()
}

#[tokio::test(start_paused = true)]
async fn readers_go_together_up_to_the_next_writer() {
    let client = Store::new(Kind::Unordered, MS(20)).client(Settings::default());
    let guard = client.acquire("k").await.unwrap();
    let mut callers = Vec::new();
    for mode in [Mode::Shared; 5].into_iter().chain([Mode::Exclusive, Mode::Shared]) {
        callers.push(call(&client, unlimited().mode(mode)).await);
    }
    drop(guard);

    let mut times = grants(callers).await;
    // The readers send their attempts together, so any of them can be first.
    times[..5].sort();
    assert!(times.is_sorted(), "{times:?}");
    assert!(times[4] - times[0] <= MS(20), "the readers went one after another");
    assert!(times[6] - times[5] >= MS(100));
}

#[tokio::test(start_paused = true)]
async fn permit_waiters_go_together_as_far_as_there_is_room() {
    let store = Store::new(Kind::Unordered, MS(20));
    let client = store.client(Settings::default());
    let request = || unlimited().permit(NonZeroU32::new(8).unwrap());
    let mut guards = Vec::new();
    let mut callers = Vec::new();
    for _ in 0..8 {
        guards.push(client.acquire(request()).await.unwrap());
    }
    for _ in 0..12 {
        callers.push(call(&client, request()).await);
    }
    drop(guards);

    let mut times = grants(callers).await;
    times.sort();
    assert!(times[7] - times[0] <= MS(20), "the waiters went one after another");
    assert!(times[8] - times[0] >= MS(100));
}

#[tokio::test(start_paused = true)]
async fn only_a_waiter_that_is_out_of_time_is_skipped() {
    for (left, is_served) in [(MS(15), false), (MS(100), true)] {
        let store = Store::new(Kind::Unordered, MS(20));
        let client = store.client(Settings::default());
        let guard = store.client(Settings::default()).acquire("k").await.unwrap();
        let first = call(&client, Request::new("k").timeout(MS(120) + left)).await;
        let second = call(&client, unlimited()).await;
        guard.release().await.unwrap();
        let freed = Instant::now();

        assert_eq!(first.await.unwrap().is_some(), is_served);
        let waited = second.await.unwrap().unwrap() - freed;
        assert_eq!(waited > MS(20), is_served, "{waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn cancellations_do_not_reorder_the_other_waiters() {
    for kind in [Kind::Unordered, Kind::Fifo] {
        let client = Store::new(kind, MS(20)).client(Settings::default());
        let guard = client.acquire("k").await.unwrap();
        let mut callers = Vec::new();
        for _ in 0..12 {
            callers.push(call(&client, unlimited()).await);
        }
        for caller in callers.drain(..6) {
            caller.abort();
            sleep(MS(50)).await;
        }
        drop(guard);
        assert!(grants(callers).await.is_sorted(), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_fifo_store_keeps_its_order_if_callers_time_out_behind_a_long_holder() {
    let store = Store::new(Kind::Fifo, MS(20));
    let clients = [(); 2].map(|()| store.client(Settings::default()));
    let guard = clients[1].acquire("k").await.unwrap();
    for _ in 0..100 {
        tokio::spawn(clients[0].acquire(Request::new("k").timeout(MS(725))));
        call(&clients[0], Request::new("k").timeout(MS(700))).await;
        assert_eq!(clients[0].core().waiting(), 0, "a waiter was held back");
    }

    let mut callers = Vec::new();
    for index in [0, 0, 0, 1, 0, 1] {
        callers.push(call(&clients[index], unlimited()).await);
    }
    sleep(MS(1000)).await;
    drop(guard);
    assert!(grants(callers).await.is_sorted());
}

#[tokio::test(start_paused = true)]
async fn a_fifo_store_keeps_its_order_if_callers_give_up_far_from_the_front() {
    let store = Store::new(Kind::Fifo, MS(2));
    let clients = [(); 2].map(|()| store.client(Settings::default()));
    let mut callers = Vec::new();
    for index in 0..40 {
        let client = &clients[index % 3 % 2];
        callers.push(call(client, unlimited()).await);
        if index > 10 {
            tokio::spawn(client.acquire(Request::new("k").timeout(MS(200))));
        }
        assert_eq!(client.core().waiting(), 0, "a waiter was held back");
    }
    assert!(grants(callers).await.is_sorted());
}

#[tokio::test(start_paused = true)]
async fn timeouts_behind_a_long_holder_do_not_reorder_the_other_waiters() {
    for kind in [Kind::Unordered, Kind::ReadsFirst, Kind::Fifo] {
        let store = Store::new(kind, MS(20));
        let client = store.client(Settings::default());
        let guard = store.client(Settings::default()).acquire("k").await.unwrap();
        let mut callers = Vec::new();
        for _ in 0..7 {
            sleep(MS(500)).await;
            callers.push(call(&client, Request::new("k").timeout(MS(5000))).await);
            sleep(MS(450)).await;
        }
        drop(guard);
        assert!(grants(callers.split_off(2)).await.is_sorted(), "{kind:?}");
    }
}

/// Sends 100 requests per second for 10 s, which is more than the key can serve.
async fn oversubscribe(client: &Arc<dyn DistributedLock>) {
    for _ in 0..1000 {
        let acquire = client.acquire(Request::new("k").timeout(Duration::from_secs(1)));
        tokio::spawn(async { drop(acquire.await) });
        sleep(MS(10)).await;
    }
    assert!(client.core().waiting() > 0);
}

#[tokio::test(start_paused = true)]
async fn waiters_are_held_back_from_a_fifo_store_only_during_the_overload() {
    let client = Store::new(Kind::Fifo, MS(20)).client(Settings::default());
    oversubscribe(&client).await;
    // The last callers give up after one timeout, and are remembered for two more.
    sleep(MS(3100)).await;
    for _ in 0..40 {
        call(&client, unlimited()).await;
    }
    assert_eq!(client.core().waiting(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_owner_with_a_short_timeout_reenters_past_a_waiter() {
    let store = Store::new(Kind::Unordered, MS(2));
    let client = store.client(Settings::default());
    let request = || Request::new("k").owner("a").timeout(MS(80));
    let _guard = store.client(Settings::default()).acquire(request()).await.unwrap();
    call(&client, unlimited()).await;
    for _ in 0..5 {
        client.acquire(request()).await.unwrap().release().await.unwrap();
    }
}

/// One client has a backlog of short requests, and the other one holds every permit but one.
#[tokio::test(start_paused = true)]
async fn clients_take_turns_on_the_last_permit() {
    const LIMIT: NonZeroU32 = NonZeroU32::new(40).unwrap();
    let request = || Request::new("k").permit(LIMIT);
    for kind in [Kind::Unordered, Kind::ReadsFirst] {
        for round_trip in [MS(2), MS(30), MS(100)] {
            let store = Store::new(kind, round_trip);
            let other = store.client(Settings::default());
            let mut held = Vec::new();
            for _ in 1..LIMIT.get() {
                held.push(other.acquire(request()).await.unwrap());
            }

            let busy = store.client(Settings::default());
            let load = tokio::spawn(async move {
                loop {
                    let acquire = busy.acquire(request());
                    tokio::spawn(async {
                        let _guard = acquire.await;
                        sleep(MS(20)).await;
                    });
                    sleep(MS(15)).await;
                }
            });
            for _ in 0..20 {
                sleep(MS(700)).await;
                let last = other.acquire(request().timeout(MS(3000))).await;
                assert!(last.is_ok(), "a client starved on {kind:?} at {round_trip:?}");
            }
            load.abort();
        }
    }
}
