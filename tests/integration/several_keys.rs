//! Calls with many keys on a store that cannot serve them all at once.

use std::time::Duration;

use conformance_tests::faulty::{Fault, Faulty, Op};
use conformance_tests::servers::{Framing, Postgres, Proxy, Redis, Toward};
use lockkit::{Error, LockExt, Request};
use lockkit_core::Stage;

/// Read locks form no batches, so one connection serves them in turn.
#[tokio::test(flavor = "multi_thread")]
async fn a_small_postgres_pool_serves_more_keys_than_fit_into_one_op_timeout() {
    let server = Postgres::start().unwrap();
    let proxy = Proxy::start_framed(server.address(), Framing::Raw).unwrap();
    let url = server.url().replace(&server.address().to_string(), &proxy.address().to_string());
    let lock = lockkit::connect(&format!("{url}?pool=1&op_timeout=1s")).await.unwrap();
    lock.shared("warm").await.unwrap().release().await.unwrap();
    proxy.delay(Toward::Client, Duration::from_millis(40));

    let request = |number| Request::new(format!("k{number}")).shared().timeout(Duration::ZERO);
    lock.all((0..40).map(request)).await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_during_the_tries_on_redis_shows_the_progress() {
    let server = Redis::start().unwrap();
    let lock =
        Faulty::new(lockkit::connect(&format!("redis://{}", server.address())).await.unwrap());
    lock.every(Op::Attempt(Stage::Try), Fault::Delay(Duration::from_secs(60)));

    let requests = ["a", "b", "c"].map(|key| Request::new(key).timeout(Duration::from_secs(3)));
    let error = LockExt::all(&*lock, requests).await.unwrap_err();
    let Error::NotAcquired(details) = &error else { panic!("{error}") };
    assert!(!error.is_busy() && details.key.as_str() == "b", "{error}");
    assert!(error.to_string().contains("1 of 3"), "{error}");
}
