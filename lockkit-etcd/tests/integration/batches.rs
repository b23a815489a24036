//! Concurrent requests share a transaction.

use std::time::Duration;

use conformance_tests::servers::Etcd;
use lockkit_core::{
    Attempt, Claim, Contender, Deadline, DistributedLock, Key, Mode, Renewal, Stage,
};
use lockkit_etcd::EtcdLock;
use tokio::task::JoinSet;

use crate::clients::*;

pub(crate) const LIMIT: Duration = Duration::from_secs(20);

/// Acquires the keys `k0`, `k1` and so on. The claims are renewed only by [`renew_all`].
pub(crate) async fn hold(lock: &EtcdLock, count: usize, ttl: Duration) -> Vec<Box<dyn Contender>> {
    let mut holders = Vec::new();
    for n in 0..count {
        let key = Key::new(format!("k{n}")).unwrap();
        let mut holder = lock.contend(Claim::new(key, Mode::Exclusive, ttl));
        assert!(matches!(
            holder.attempt(Stage::Try, Deadline::after(LIMIT)).await,
            Ok(Attempt::Granted { .. })
        ));
        holders.push(holder);
    }
    holders
}

/// Renews all claims at once, and returns the indices of those that are gone.
pub(crate) async fn renew_all(holders: &mut Vec<Box<dyn Contender>>) -> Vec<usize> {
    let mut tasks = JoinSet::new();
    for (n, mut holder) in holders.drain(..).enumerate() {
        tasks
            .spawn(async move { (n, holder.renew(Deadline::after(LIMIT)).await.unwrap(), holder) });
    }
    let mut results = tasks.join_all().await;
    results.sort_unstable_by_key(|(n, ..)| *n);
    let mut gone = Vec::new();
    for (n, renewal, holder) in results {
        gone.extend(matches!(renewal, Renewal::Gone).then_some(n));
        holders.push(holder);
    }
    gone
}

#[tokio::test]
async fn simultaneous_renewals_share_requests() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "");
    let mut holders = hold(&lock, 300, LIMIT * 3).await;
    let reads = || server.messages("Range").unwrap() + server.messages("Txn").unwrap();
    let before = reads();
    assert!(renew_all(&mut holders).await.is_empty(), "a claim was reported as gone");
    let reads = reads() - before;
    assert!(reads <= 30, "300 renewals sent {reads} reads");
}

#[tokio::test]
async fn a_batch_does_not_confirm_a_deleted_or_recreated_key() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "");
    let mut holders = hold(&lock, 8, LIMIT * 3).await;
    let [deleted, recreated] =
        [2, 5].map(|n| server.keys(format!("{PREFIX}k{n}/")).unwrap().remove(0));
    assert!(server.delete(deleted.name()).unwrap() && server.delete(recreated.name()).unwrap());
    server.put(recreated.name(), "", recreated.lease).unwrap();
    assert_eq!(renew_all(&mut holders).await, [2, 5], "the claims that are gone");
}

#[tokio::test]
async fn renewals_succeed_if_the_server_allows_only_small_transactions() {
    let server = Etcd::builder().arg("--max-txn-ops=8").start().unwrap();
    let lock = client(&[server.address()], "");
    let mut holders = hold(&lock, 40, LIMIT * 3).await;
    assert!(renew_all(&mut holders).await.is_empty(), "a claim was reported as gone");
}

/// Makes the first attempts for `keys` at once, and returns those that are granted.
async fn attempt_all(lock: &EtcdLock, keys: &[&'static str]) -> Vec<&'static str> {
    let mut tasks = JoinSet::new();
    for &key in keys {
        let mut claim = lock.contend(Claim::new(Key::new(key).unwrap(), Mode::Exclusive, LIMIT));
        tasks.spawn(async move {
            (key, claim.attempt(Stage::First, Deadline::after(LIMIT)).await.unwrap(), claim)
        });
    }
    let results = tasks.join_all().await;
    let granted =
        results.iter().filter(|(_, attempt, _)| matches!(attempt, Attempt::Granted { .. }));
    let mut granted: Vec<_> = granted.map(|(key, ..)| *key).collect();
    granted.sort_unstable();
    granted
}

/// The first four are sent individually.
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

#[tokio::test]
async fn raw_names_form_no_batch_because_they_can_nest() {
    for (params, batched) in [("", 4), ("names=raw", 0)] {
        let server = Etcd::start().unwrap();
        let lock = client(&[server.address()], params);
        let _lease = hold(&lock, 1, LIMIT).await;
        assert_eq!(attempt_all(&lock, &KEYS).await, KEYS);
        assert_eq!(lock.core().batched_requests(), batched, "requests in batches with `{params}`");
    }
}

#[tokio::test]
async fn members_are_granted_individually_if_their_transaction_fails() {
    let server = Etcd::builder().arg("--max-txn-ops=4").start().unwrap();
    let lock = client(&[server.address()], "");
    let _lease = hold(&lock, 1, LIMIT).await;
    assert_eq!(attempt_all(&lock, &KEYS).await, KEYS);
    assert_eq!(lock.core().batched_requests(), 0);
}

#[tokio::test]
async fn members_move_to_a_new_lease_if_theirs_has_ended() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "");
    let _lost = hold(&lock, 1, LIMIT).await;
    server.revoke(server.keys(format!("{PREFIX}k0/")).unwrap()[0].lease).unwrap();
    assert_eq!(attempt_all(&lock, &KEYS).await, KEYS);
}
