//! A popular key runs at the speed of the work, and other clients still get it.

use lockkit_core::{LockExt, Settings};
use tokio::time::{Instant, sleep};

use super::sale::Sale;
use super::store::{Kind, Store};
use crate::common::MS;

const KINDS: [Kind; 2] = [Kind::FifoWithChains, Kind::UnorderedWithChains];

/// The grants per second of a local mutex.
const LIMIT: f64 = 1000.0 / 3.0;

#[tokio::test(start_paused = true)]
async fn every_caller_of_a_sale_is_served() {
    for kind in KINDS {
        for (instances, has_labels) in [(1, false), (3, false), (3, true)] {
            let sale = Sale { kind, has_labels, ..Sale::new(instances, 2000) };
            let outcome = sale.run().await;
            assert!(outcome.rate >= sale.rate * 0.9, "{sale:?}: {outcome:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_oversubscribed_key_is_held_most_of_the_time() {
    for kind in KINDS {
        for instances in [1, 3] {
            let sale = Sale { kind, rate: 600.0, ..Sale::new(instances, 2000) };
            let outcome = sale.run().await;
            assert!(outcome.rate >= LIMIT * 0.6, "{sale:?}: {outcome:?}");
        }
    }
}

/// The oldest waiters always give up before their attempt could end.
#[tokio::test(start_paused = true)]
async fn chains_continue_with_a_timeout_of_three_round_trips() {
    let kind = Kind::UnorderedWithChains;
    for (instances, rate, share) in [(1, 150.0, 0.2), (1, 600.0, 0.6), (3, 600.0, 0.4)] {
        let sale = Sale { kind, rate, ..Sale::new(instances, 60) };
        let outcome = sale.run().await;
        assert!(outcome.rate >= LIMIT * share, "{sale:?}: {outcome:?}");
    }
}

/// A place then waits for longer than its link is valid.
#[tokio::test(start_paused = true)]
async fn chains_continue_with_a_short_ttl() {
    let sale =
        Sale { kind: Kind::FifoWithChains, rate: 600.0, ttl: MS(1500), ..Sale::new(3, 2000) };
    let outcome = sale.run().await;
    assert!(outcome.rate >= LIMIT * 0.4, "{sale:?}: {outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn runs_shrink_so_that_a_rarely_used_client_is_served() {
    for (instances, timeout) in [(3, 500), (10, 2000), (30, 2000)] {
        let sale =
            Sale { kind: Kind::FifoWithChains, rate: 600.0, ..Sale::new(instances, timeout) };
        let outcome = sale.run().await;
        assert!(outcome.quiet_share >= 0.9, "{sale:?}: {outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_cannot_follow_is_still_notified() {
    let store = Store::new(Kind::FifoWithChains, MS(2));
    store.state().refuses_followers = true;
    let client = store.client(Settings::default());
    let guard = client.acquire("k").await.unwrap();
    let waiter = tokio::spawn(client.acquire("k"));
    sleep(MS(20)).await;

    let released = Instant::now();
    drop(guard);
    let _next = waiter.await.unwrap().unwrap();
    assert!(released.elapsed() < MS(20), "the waiter had to poll: {:?}", released.elapsed());
}
