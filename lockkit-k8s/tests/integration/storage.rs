//! What the backend stores, and how many requests it sends.

use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use lockkit_core::{
    Baseline, Deadline, DistributedLock, Error, LockExt, Released, Renewal, Request,
};
use serde_json::json;

use crate::fixture::*;

#[tokio::test]
async fn only_an_acquire_takes_two_requests() {
    let (_namespace, user) = namespace();
    let mut holder = contender(&client(&user, ""), "a", LONG);
    grant(&mut holder).await;
    for _ in 0..3 {
        assert!(matches!(
            holder.renew(Deadline::after(LIMIT)).await.unwrap(),
            Renewal::Extended(_)
        ));
    }
    assert_eq!(holder.release(Deadline::after(LIMIT)).await.unwrap(), Released::Freed);
    let mut requests = user.requests().unwrap();
    // The first grant starts a sweep.
    requests.retain(|verb| verb != "list");
    assert_eq!(requests, ["get", "create", "update", "update", "update", "delete"]);
}

#[tokio::test]
async fn released_keys_leave_no_leases() {
    let (namespace, user) = namespace();
    for params in ["", "names=raw"] {
        let lock = client(&user, params);
        for index in 0..10 {
            lock.acquire(format!("key-{index}")).await.unwrap().release().await.unwrap();
        }
        Baseline::of(&lock, "baseline").await.unwrap();
    }
    assert_eq!(namespace.leases().unwrap(), Vec::<serde_json::Value>::new());
}

#[tokio::test]
async fn a_short_lived_client_deletes_expired_leases_and_nothing_else() {
    let (namespace, user) = namespace();
    let lock = client(&user, "");
    let brief = Duration::from_secs(1);
    let held = lock.acquire("held").await.unwrap();
    lock.administer().raise_watermark(&key("mark"), 7).await.unwrap();
    namespace.put_lease(&foreign_lease("foreign", 1, "2001-01-01T00:00:00.000000Z")).unwrap();
    grant(&mut contender(&lock, "crashed", brief)).await;
    lock.acquire(Request::new("lingers").min_hold(brief)).await.unwrap().release().await.unwrap();

    eventually(Strict(LIMIT), "the expired Leases are deleted", async || {
        let job = client(&user, "clock_skew=0s");
        job.acquire("job").await.unwrap().release().await.unwrap();
        job.close(LIMIT).await;
        namespace.leases().unwrap().len() == 3
    })
    .await;
    held.release().await.unwrap();
    assert_eq!(lock.administer().watermark(&key("mark")).await.unwrap(), 7);
    assert!(namespace.lease("foreign").unwrap().is_some());
}

#[tokio::test]
async fn fencing_tokens_increase_across_deletions() {
    let (namespace, user) = namespace();
    let lock = client(&user, "");
    let mut last = 0;
    for round in 0..6 {
        let mut holder = contender(&lock, "a", LONG);
        let (fence, _) = grant(&mut holder).await;
        assert!(fence > last, "{fence} after {last}");
        last = fence;
        for _ in 0..2 {
            assert_eq!(lock.inspect(&key("a")).await.unwrap().unwrap().fence, Some(fence));
            holder.renew(Deadline::after(LIMIT)).await.unwrap();
        }
        if round % 2 == 0 {
            namespace.delete_lease(name_of(&only_lease(&namespace))).unwrap();
        } else {
            holder.release(Deadline::after(LIMIT)).await.unwrap();
        }
    }
}

#[tokio::test]
async fn an_unrelated_change_costs_a_retry_but_not_the_lock() {
    let (namespace, user) = namespace();
    let mut holder = contender(&client(&user, ""), "a", LONG);
    grant(&mut holder).await;
    let relabel = |value: &str| {
        let mut lease = only_lease(&namespace);
        lease["metadata"]["labels"]["team"] = value.into();
        namespace.put_lease(&lease).unwrap();
    };
    relabel("one");
    assert!(matches!(holder.renew(Deadline::after(LIMIT)).await.unwrap(), Renewal::Extended(_)));
    assert_eq!(only_lease(&namespace)["metadata"]["labels"]["team"], "one");
    relabel("two");
    assert_eq!(holder.release(Deadline::after(LIMIT)).await.unwrap(), Released::Freed);
    assert!(namespace.leases().unwrap().is_empty());
}

#[tokio::test]
async fn a_finalizer_does_not_block_a_released_key() {
    let (namespace, user) = namespace();
    let lock = client(&user, "");
    let guard = lock.acquire("a").await.unwrap();
    let mut lease = only_lease(&namespace);
    lease["metadata"]["finalizers"] = json!(["example.com/keep"]);
    namespace.put_lease(&lease).unwrap();
    guard.release().await.unwrap();
    assert!(lock.try_acquire("a").await.unwrap().is_some());
}

#[tokio::test]
async fn a_race_has_one_winner() {
    let (_namespace, user) = namespace();
    let clients = [(); 6].map(|()| client(&user, ""));
    for round in 0..5 {
        let tries =
            clients.each_ref().map(|lock| tokio::spawn(lock.try_acquire(round.to_string())));
        let mut guards = Vec::new();
        for task in tries {
            guards.extend(task.await.unwrap().unwrap());
        }
        assert_eq!(guards.len(), 1);
    }
}

#[tokio::test]
async fn a_changed_watermark_is_reported_and_kept() {
    let (namespace, user) = namespace();
    let lock = client(&user, "");
    lock.administer().raise_watermark(&key("a"), 1).await.unwrap();
    let mut lease = only_lease(&namespace);
    lease["metadata"]["annotations"]["lockkit/watermark"] = "many".into();
    namespace.put_lease(&lease).unwrap();
    assert!(matches!(
        lock.administer().raise_watermark(&key("a"), 2).await,
        Err(Error::Configuration(_))
    ));
    assert!(matches!(lock.administer().watermark(&key("a")).await, Err(Error::Configuration(_))));
}
