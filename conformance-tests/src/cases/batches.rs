//! Concurrent acquires and releases of one client share requests, and keep every guarantee.
//!
//! Each case polls its requests from one task, so all but the first few are pending together.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use lockkit_core::{
    Contender, Deadline, DistributedLock, Error, Guard, LockExt, Renewal, Request, Stage,
};
use tokio::time::timeout;

use crate::cases::case::case_group;
use crate::fixture::check::{
    assert_busy, assert_safe, must_acquire, release, strictly_within, within,
};
use crate::fixture::contender::{REQUEST_TIMEOUT, contend, expect_grant, send_release};
use crate::fixture::context::{Client, Test, WAIT_LIMIT, close};
use crate::fixture::simulated::now;
use crate::fixture::timing::{max_validity, stretched};
use crate::servers::Toward;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "batches";
    duplicate_and_busy_keys_get_one_holder_each [Batches] safety;
    simultaneous_tries_have_one_winner [Batches] safety;
    cancelled_members_leave_no_claim [Batches] safety;
    lost_responses_cost_no_member_its_key [Batches Network] safety;
    slow_store_costs_no_member_its_key [Batches Network] progress;
}

const CLAIMS: usize = 24;

fn keys(t: &Test) -> Vec<String> {
    (0..CLAIMS).map(|_| t.key("é'\\ {n}")).collect()
}

/// With this TTL, expiry cannot explain a freed key or a grant.
fn request(t: &Test, key: &str) -> Request {
    t.request(key).ttl(t.long_ttl())
}

async fn acquire_all(t: &Test, client: &Client, keys: &[String]) -> Vec<Guard> {
    join_all(keys.iter().map(|key| must_acquire(&**client, request(t, key)))).await
}

async fn release_all(guards: &[Guard]) {
    join_all(guards.iter().map(release)).await;
}

/// Opens the connections that a burst needs, and asserts that it forms batches.
async fn warm_up(t: &Test, client: &Client, keys: &[String]) {
    t.warm_up(client, t.long_ttl()).await;
    // A nearby server can respond within the first poll, so that nothing is pending.
    let burst = async {
        while client.core().batched_requests() == 0 {
            release_all(&acquire_all(t, client, keys).await).await;
        }
    };
    within(WAIT_LIMIT, "concurrent requests form a batch", burst).await;
}

async fn assert_all_freed(t: &Test, keys: &[String], why: &str) {
    let client = t.client().await;
    release_all(&strictly_within(WAIT_LIMIT, why, acquire_all(t, &client, keys)).await).await;
}

async fn duplicate_and_busy_keys_get_one_holder_each(t: Test) {
    let keys = keys(&t);
    let client = t.client().await;
    let rival = t.client().await;
    warm_up(&t, &client, &keys).await;
    let mut holders = BTreeMap::new();
    for key in keys.iter().skip(5).step_by(4) {
        holders.insert(key.clone(), must_acquire(&*rival, request(&t, key)).await);
    }
    let mut last_fences = BTreeMap::new();
    let twice = keys.iter().flat_map(|key| [key, key]);
    let mut acquires: FuturesUnordered<_> =
        twice.map(|key| client.acquire(request(&t, key))).collect();
    while !acquires.is_empty() {
        // In each round, every key that is free and has a waiter gets a holder.
        let next = match timeout(Duration::from_millis(300), acquires.next()).await {
            Ok(next) => next.expect("an acquire is pending").expect("acquire failed"),
            Err(_) => {
                last_fences.extend(holders.iter().map(|(key, guard)| (key.clone(), guard.fence())));
                release_all(&std::mem::take(&mut holders).into_values().collect::<Vec<_>>()).await;
                continue;
            }
        };
        let key = next.key().as_str().to_owned();
        assert_safe!(!holders.contains_key(&key), "two holders of `{key}`");
        let last = last_fences.get(&key).copied().flatten();
        assert_safe!(next.fence() > last, "the token of `{key}` is not above {last:?}: {next:?}");
        holders.insert(key, next);
    }
    for guard in holders.values() {
        let holder = rival.inspect(guard.key()).await.expect("inspect failed");
        assert_eq!(holder.and_then(|holder| holder.token), Some(guard.token()));
        release(guard).await;
    }
}

async fn simultaneous_tries_have_one_winner(t: Test) {
    let clients = t.clients(2).await;
    let old_keys = keys(&t);
    for client in &clients {
        warm_up(&t, client, &old_keys).await;
    }
    let held = must_acquire(&*t.client().await, request(&t, &old_keys[CLAIMS / 2])).await;
    let keys = [old_keys, keys(&t)].concat();

    let twice = keys.iter().flat_map(|key| [key, key]);
    let patient = |key| request(&t, key).op_timeout(WAIT_LIMIT);
    let tries = twice.flat_map(|key| clients.iter().map(|client| client.try_acquire(patient(key))));
    let mut guards = Vec::new();
    let mut errors = Vec::new();
    for result in join_all(tries).await {
        match result {
            Ok(guard) => guards.extend(guard),
            Err(error) => errors.push(error),
        }
    }
    guards.push(held);

    let holders = |key: &String| guards.iter().filter(|guard| guard.key().as_str() == key).count();
    for key in &keys {
        assert_safe!(holders(key) <= 1, "two holders of `{key}`");
    }
    assert_unless_starved!(errors.is_empty(), "tries failed: {errors:?}");
    for key in &keys {
        assert_eq!(holders(key), 1, "every try found the free key `{key}` busy");
    }
    release_all(&guards).await;
}

async fn cancelled_members_leave_no_claim(t: Test) {
    let keys = keys(&t);
    let client = t.client().await;
    let rival = t.client().await;
    warm_up(&t, &client, &keys).await;
    // The first poll queues a request, and the second lets a leader send its batch.
    for polls in 1..=2 {
        let mut acquires: Vec<_> =
            keys.iter().map(|key| client.acquire(request(&t, key))).collect();
        let mut results: Vec<_> = keys.iter().map(|_| None).collect();
        for _ in 0..polls {
            for (acquire, result) in acquires.iter_mut().zip(&mut results) {
                *result = result.take().or(acquire.now_or_never());
            }
        }
        // Those with an even index are dropped, including the leader.
        let kept = acquires.into_iter().zip(results).skip(1).step_by(2);
        let finish = |(acquire, result)| async move {
            match result {
                Some(result) => result,
                None => acquire.await,
            }
        };
        let guards =
            within(WAIT_LIMIT, "the other members finish", join_all(kept.map(finish))).await;
        let guards: Vec<Guard> =
            guards.into_iter().map(|guard| guard.expect("acquire failed")).collect();
        let cancelled: Vec<_> = keys.iter().step_by(2).cloned().collect();
        assert_all_freed(&t, &cancelled, "a cancelled member is released").await;
        for guard in &guards {
            assert_busy(&*rival, t.request(guard.key().as_str()), "a member holds it").await;
        }
        release_all(&guards).await;
    }
}

async fn lost_responses_cost_no_member_its_key(t: Test) {
    let keys = keys(&t);
    let (client, network) = t.proxied_client().await;
    let observer = t.client().await;
    let lose_responses = async || {
        network.each(|proxy| proxy.blackhole(Toward::Client));
        tokio::time::sleep(stretched(Duration::from_millis(300))).await;
        network.heal();
    };
    warm_up(&t, &client, &keys).await;
    // Without its first response, a member must find its own claim or wait for a whole TTL.
    let acquire =
        strictly_within(WAIT_LIMIT, "the members acquire", acquire_all(&t, &client, &keys));
    let ((), guards) = tokio::join!(biased; lose_responses(), acquire);
    for guard in &guards {
        assert_busy(&*observer, t.request(guard.key().as_str()), "a member holds it").await;
    }
    let ((), results) =
        tokio::join!(biased; lose_responses(), join_all(guards.iter().map(Guard::release)));
    for result in results {
        let is_true = matches!(result, Ok(()) | Err(Error::Unavailable(_)));
        assert!(is_true, "a release that lost its response reported a loss: {result:?}");
    }
    assert_all_freed(&t, &keys, "a release with a lost response frees its key").await;
    assert_unless_starved!(close(&client).await, "the reconnected client did not close");
}

/// Renews `claims` in one batch, and returns the age of each lease when it arrives.
async fn renew_all(claims: &mut [Box<dyn Contender>]) -> Vec<Duration> {
    let renew = async |claim: &mut Box<dyn Contender>| match claim
        .renew(Deadline::after(stretched(REQUEST_TIMEOUT)))
        .await
        .expect("renewal failed")
    {
        Renewal::Extended(lease) => now().since(lease.sent),
        Renewal::Gone => panic!("a held claim was not renewed"),
    };
    join_all(claims.iter_mut().map(renew)).await
}

async fn slow_store_costs_no_member_its_key(t: Test) {
    let keys = keys(&t);
    let round_trip = stretched(Duration::from_millis(300));
    let (client, network) = t.proxied_client().await;
    warm_up(&t, &client, &keys).await;
    let mut held = ["a", "b", "c"].map(|label| contend(&client, request(&t, &t.key(label))));
    for claim in &mut held {
        expect_grant(claim, Stage::Try).await;
    }
    // The first renewal may have to open a connection.
    renew_all(&mut held).await;

    let batched = client.core().batched_requests();
    network.each(|proxy| proxy.delay(Toward::Client, round_trip));
    let acquire = async |(index, key): (usize, &String)| {
        // The leader gives up before the response arrives, which must not affect the others.
        let limit = if index == 4 { round_trip / 2 } else { WAIT_LIMIT * 2 };
        let request = request(&t, key).timeout(limit).op_timeout(round_trip * 2 / 3);
        let guard = client.acquire(request).await;
        assert_eq!(guard.is_ok(), index != 4, "member {index}: {guard:?}");
        let guard = guard.ok()?;
        // The lease of etcd is shared, but its keep-alives are delayed as well.
        let latest = now() - round_trip / 2 + max_validity(t.long_ttl());
        assert_safe!(guard.deadline() < Some(latest), "the lease counts from the response");
        Some(guard)
    };
    let guards = join_all(keys.iter().enumerate().map(acquire)).await;
    assert!(client.core().batched_requests() > batched, "no batch was confirmed");
    for age in renew_all(&mut held).await {
        assert_safe!(age >= round_trip / 2, "a renewed lease counts from the response: {age:?}");
    }

    network.each(|proxy| proxy.delay(Toward::Client, Duration::ZERO));
    for mut claim in held {
        send_release(&mut claim).await;
    }
    for guard in guards.into_iter().flatten() {
        let result = guard.release().await;
        assert!(!matches!(result, Err(Error::Lost(_))), "a slow store cost the lock: {result:?}");
    }
    assert_all_freed(&t, &keys, "every member is released").await;
    assert!(close(&client).await, "the client did not close");
}
