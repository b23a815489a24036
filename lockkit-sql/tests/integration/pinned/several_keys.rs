//! A call of `all` gets the connections for its keys together.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join_all, poll_immediate, try_join_all};
use lockkit_core::{DistributedLock, Error, LockExt, Request, Result, all};
use lockkit_sql::SqlLock;

use super::helpers::{PINNED_STRATEGIES, WAIT_TIMEOUT};
use crate::common::server::{Db, generous_request, grant};

const HOLD: Duration = Duration::from_millis(5);

fn request(key: impl AsRef<str>) -> Request {
    generous_request(key.as_ref()).timeout(WAIT_TIMEOUT)
}

async fn hold_briefly(client: &SqlLock, requests: Vec<Request>) -> Result<()> {
    let guards = client.all(requests).await?;
    tokio::time::sleep(HOLD).await;
    guards.release().await
}

/// The scenarios share their servers, which take longer to start than they do to run.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_for_several_keys_share_a_small_pool() {
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            let connect = || server.client(&format!("strategy={strategy}&pool=4"));
            let client = connect();
            let other = connect();
            disjoint_calls_do_not_deadlock(&client).await;
            overlapping_calls_do_not_deadlock(&client).await;
            calls_across_clients_do_not_deadlock(&client, &other).await;
            single_keys_do_not_starve_a_call(&client).await;
            a_stuck_key_does_not_fill_the_pool(&client, &other).await;
            a_call_that_does_not_fit_names_the_pool(&client).await;
            a_reentry_needs_no_connection(&client).await;
        }
    }
}

async fn disjoint_calls_do_not_deadlock(client: &SqlLock) {
    let transfer = |n| vec![request(format!("from:{n}")), request(format!("to:{n}"))];
    try_join_all((0..20).map(|n| hold_briefly(client, transfer(n)))).await.unwrap();
}

/// A claim that is ahead in the client's queue needs the connection of the call behind it.
async fn overlapping_calls_do_not_deadlock(client: &SqlLock) {
    let keys = |n: usize| (0..=n % 3).map(|step| request(format!("k{}", (n + step) % 5))).collect();
    try_join_all((0..30).map(|n| hold_briefly(client, keys(n)))).await.unwrap();
}

/// Half of the calls start in each pool.
async fn calls_across_clients_do_not_deadlock(client: &SqlLock, other: &SqlLock) {
    let calls = (0..16).map(|n| async move {
        let [first, second] = if n % 2 == 0 { [client, other] } else { [other, client] };
        let from = first.acquire(request(format!("from:{n}")));
        all([from, second.acquire(request(format!("to:{n}")))]).await?.release().await
    });
    try_join_all(calls).await.unwrap();
}

async fn single_keys_do_not_starve_a_call(client: &SqlLock) {
    let stream = join_all((0..12).map(|n| async move {
        loop {
            // Under this load, a single key may time out too.
            let _ = hold_briefly(client, vec![request(format!("single:{n}"))]).await;
        }
    }));
    let whole_pool = async {
        tokio::time::sleep(HOLD * 10).await;
        hold_briefly(client, ["a", "b", "c", "d"].map(request).into()).await
    };
    tokio::select! {
        result = whole_pool => result.unwrap(),
        _ = stream => {}
    }
}

async fn a_stuck_key_does_not_fill_the_pool(client: &SqlLock, other: &SqlLock) {
    let stuck = grant(other, "account").await;
    let transfer = |n| vec![request("account"), request(format!("to:{n}"))];
    let mut transfers = pin!(try_join_all((0..6).map(|n| hold_briefly(client, transfer(n)))));
    let unrelated = async {
        while client.core().waiting() == 0 {
            tokio::time::sleep(HOLD).await;
        }
        hold_briefly(client, ["x", "y"].map(request).into()).await
    };
    tokio::select! {
        result = unrelated => result.unwrap(),
        result = &mut transfers => panic!("the transfers ended first: {result:?}"),
    }
    stuck.release().await.unwrap();
    transfers.await.unwrap();
}

async fn a_call_that_does_not_fit_names_the_pool(client: &SqlLock) {
    let too_many = client.all(["a", "b", "c", "d", "e"].map(request));
    let error = poll_immediate(too_many).await.expect("not refused at once").unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error}");
    assert!(error.to_string().contains("`pool` to at least 5"), "{error}");

    let held = client.all(["a", "b", "c"].map(request)).await.unwrap();
    for timeout in [Duration::ZERO, HOLD] {
        let short = |key| request(key).timeout(timeout).op_timeout(HOLD * 10);
        let error = client.all(["x", "y"].map(short)).await.unwrap_err();
        assert!(error.is_retryable() && !error.is_busy(), "{error}");
        assert!(error.to_string().contains("`pool`"), "{error}");
        assert!(client.all(["a", "y"].map(short)).await.unwrap_err().is_busy());
    }

    let mut waiting = client.all(["x", "y"].map(request));
    assert!(poll_immediate(&mut waiting).await.is_none());
    grant(client, "z").await.release().await.unwrap();
    held.release().await.unwrap();
    waiting.await.unwrap().release().await.unwrap();
}

async fn a_reentry_needs_no_connection(client: &SqlLock) {
    let owned = |key| request(key).owner("me");
    let outer = client.all(["a", "b", "c"].map(owned)).await.unwrap();
    hold_briefly(client, ["a", "b", "c", "d"].map(owned).into()).await.unwrap();
    outer.release().await.unwrap();
}
