//! What waiting costs the store.

use lockkit_core::url::ConnectUrl;
use lockkit_core::{LockExt, Request, Settings};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::store::{Kind, Store};
use crate::common::MS;

#[tokio::test(start_paused = true)]
async fn a_moving_queue_is_quiet() {
    for kind in [Kind::Unordered, Kind::Fifo] {
        let store = Store::new(kind, MS(2));
        let client = store.client(Settings::default());
        let mut callers = JoinSet::new();
        for _ in 0..200 {
            let acquire = client.acquire(Request::new("k").timeout(MS(40_000)));
            callers.spawn(async {
                let _guard = acquire.await.unwrap();
                sleep(MS(50)).await;
            });
        }
        callers.join_all().await;
        let requests = store.state().requests.len();
        assert!(requests <= 200 * 5, "{kind:?}: {requests} requests for 200 grants");
    }
}

#[tokio::test(start_paused = true)]
async fn an_explicit_poll_max_is_honoured_even_if_it_equals_the_default() {
    for (url, expected) in [("memory:", 10..40), ("memory:?poll_max=500ms", 120..600)] {
        let settings = Settings::default().read(&mut ConnectUrl::parse(url).unwrap().into_params());
        let store = Store::new(Kind::Unordered, MS(2));
        let client = store.client(settings.unwrap());
        let _guard = store.client(Settings::default()).acquire("k").await.unwrap();
        client.acquire(Request::new("k").timeout(MS(60_000))).await.unwrap_err();
        let requests = store.state().requests.len();
        assert!(expected.contains(&requests), "{url}: {requests} requests in a minute");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_blocks_others_is_quiet_while_it_has_its_turn() {
    let store = Store::new(Kind::Fifo, MS(2));
    store.state().waiters_block_others = true;
    let _guard = store.client(Settings::default()).acquire("k").await.unwrap();
    let request = Request::new("k").timeout(MS(60_000));
    store.client(Settings::default()).acquire(request).await.unwrap_err();
    let requests = store.state().requests.len();
    assert!(requests < 40, "{requests} requests in a minute");
}
