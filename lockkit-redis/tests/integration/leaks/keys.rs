//! Key leaks on the server.

use std::num::NonZeroU32;
use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::Redis;
use lockkit_core::{LockExt, Request};
use tokio::task::JoinSet;

use super::workload::contend;
use crate::helpers::single_server::*;

/// The number of keys that remain once all holders and waiters have finished.
const EXPECTED_KEYS: i64 = 0;

/// The number of concurrent claims.
const CONCURRENCY: usize = 16;

fn name(n: usize) -> String {
    format!("order:lock:{n}")
}

fn mixed_request(n: usize) -> Request {
    let request = long_lived(&name(n));
    match n % 4 {
        0 => request,
        1 => request.owner("job-7"),
        2 => request.shared(),
        _ => request.permit(NonZeroU32::new(2).unwrap()),
    }
}

/// Runs `task` for each number, [`CONCURRENCY`] at a time.
async fn for_each<F>(numbers: std::ops::Range<usize>, task: impl Fn(usize) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut tasks = JoinSet::new();
    for n in numbers {
        if tasks.len() == CONCURRENCY {
            tasks.join_next().await.unwrap().unwrap();
        }
        tasks.spawn(task(n));
    }
    tasks.join_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_locks_leak_no_keys() {
    let server = Redis::start().unwrap();
    for (params, uncontended, contended) in [
        ("", 3_000, 600),
        ("fair=true", 1_000, 300),
        ("layout=hash&stored_reentrancy=true", 1_000, 300),
    ] {
        let one = client(&server, params);
        let two = client(&server, params);
        for_each(0..uncontended, |n| {
            let lock = one.clone();
            async move { must_acquire(&lock, mixed_request(n)).await.release().await.unwrap() }
        })
        .await;
        // Skip permits, which are incompatible with the holder's exclusive claim.
        let names = (uncontended..uncontended + contended).filter(|n| n % 4 != 3);
        contend(&one, &two, names.map(|n| (name(n), mixed_request(n)))).await;
        // Check immediately, because a leaked intent marker or queue entry expires within two
        // seconds.
        assert_eq!(
            key_count(&server),
            EXPECTED_KEYS,
            "{params}: {:?}",
            run_command(&server, &["KEYS", "*"])
        );
        assert!(one.close(TEST_TIMEOUT).await && two.close(TEST_TIMEOUT).await);
        assert_eq!(key_count(&server), EXPECTED_KEYS, "{params}: after closing the clients");
    }
}

fn key_count(server: &Redis) -> i64 {
    crate::helpers::keys(server).len().try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_claims_and_timed_out_waiters_leak_no_keys() {
    let server = Redis::start().unwrap();
    for params in ["", "fair=true", "layout=hash", "stored_reentrancy=true"] {
        let one = client(&server, params);
        let two = client(&server, params);
        for_each(0..300, |n| {
            let one = one.clone();
            let two = two.clone();
            async move {
                let brief = mixed_request(n).ttl(Duration::from_millis(1_200)).renew(false);
                let guard = must_acquire(&one, brief).await;
                let timeout = Duration::from_millis(50);
                let rival = two.acquire(long_lived(&name(n)).timeout(timeout)).await;
                assert!(rival.is_err(), "{n}: {rival:?}");
                std::mem::forget(guard);
            }
        })
        .await;
        eventually(TEST_TIMEOUT, "all keys expire", || key_count(&server) == EXPECTED_KEYS).await;
    }
}
