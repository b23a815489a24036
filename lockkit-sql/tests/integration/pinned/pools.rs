//! The connection pool after cancellation and when it is exhausted.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use lockkit_core::{LockExt, Request};

use super::helpers::{PINNED_STRATEGIES, WAIT_TIMEOUT, request};
use crate::common::server::{Db, KEY, generous_request, grant};

/// Polls `future` at most `times` times and returns whether it completed.
async fn poll_times<F: Future>(future: F, times: usize) -> bool {
    let mut future = pin!(future);
    let mut polled = 0;
    poll_fn(|cx| {
        if polled == times {
            return Poll::Ready(false);
        }
        polled += 1;
        future.as_mut().poll(cx).map(|_| true)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_future_dropped_at_any_poll_leaves_no_transaction_open() {
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            // A short TTL shortens the slices of a wait, so cancelled waiters leave the pool soon.
            let cancelled = || Request::new(KEY).ttl(Duration::from_secs(1)).timeout(WAIT_TIMEOUT);
            let client = server.client(&format!("strategy={strategy}&pool=2"));
            let holder = server.client(&format!("strategy={strategy}"));
            for held in [false, true] {
                let guard = match held {
                    true => Some(holder.acquire(request()).await.unwrap()),
                    false => None,
                };
                for polls in 0..if held { 8 } else { 40 } {
                    let acquire = poll_times(client.acquire(cancelled()), polls);
                    // A blocked waiter is not woken again, so it may never reach the poll count.
                    let limit = Duration::from_millis(if held { 30 } else { 2000 });
                    if tokio::time::timeout(limit, acquire).await == Ok(true) {
                        break;
                    }
                }
                drop(guard);
                // The pool has only two connections, so a leaked connection or lock blocks this
                // call.
                client.acquire(request()).await.unwrap().release().await.unwrap();
            }
            assert!(client.close(Duration::from_secs(10)).await);
            assert!(holder.close(Duration::from_secs(10)).await);
            server.wait_for_transactions_to_end();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exhausted_pool_is_reported_and_recovers() {
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            let client = server.client(&format!("strategy={strategy}&pool=1"));
            let first = client.acquire(request()).await.unwrap();
            let other = generous_request("other").timeout(Duration::from_millis(500));
            let error = client.acquire(other).await.unwrap_err().to_string();
            assert!(error.contains("`pool`"), "{error}");
            assert!(first.is_held());
            first.release().await.unwrap();
            grant(&client, "other").await.release().await.unwrap();
        }
    }
}
