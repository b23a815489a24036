//! A claim that moves to another lease keeps its deadline.

use std::time::Duration;

use conformance_tests::servers::{Action, Disconnect, Proxy, Rule, Toward};
use lockkit_core::{Attempt, Claim, Deadline, DistributedLock, Key, LockExt, Mode, Stage};
use lockkit_etcd::EtcdLock;
use tokio::time::timeout;

use crate::batches::{LIMIT, hold};
use crate::clients::*;

const TTL: Duration = Duration::from_secs(9);

/// The gRPC frame of a keep-alive request for `lease`, without its length prefix.
fn keep_alive_request(lease: i64) -> Vec<u8> {
    // Protobuf field 1, as a varint.
    let mut bytes = vec![0x08];
    let mut rest = lease.cast_unsigned();
    while rest >= 0x80 {
        bytes.push(rest.to_le_bytes()[0] | 0x80);
        rest >>= 7;
    }
    bytes.push(rest.to_le_bytes()[0]);
    bytes
}

/// Retires the open lease with this TTL, by cancelling a create.
async fn retire_lease(lock: &EtcdLock, proxy: &Proxy, ttl: Duration) {
    let mut claim = lock.contend(Claim::new(Key::new("cancelled").unwrap(), Mode::Exclusive, ttl));
    proxy.hold(Toward::Client);
    timeout(Duration::from_millis(100), claim.attempt(Stage::Try, Deadline::after(LIMIT)))
        .await
        .unwrap_err();
    proxy.pass(Toward::Client);
    claim.release(Deadline::after(LIMIT)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_does_not_move_to_a_lease_that_expires_before_its_deadline() {
    let (server, proxy) = proxied_server();
    let lock = client(&[proxy.address()], "");
    let lease_of = |key: &str| server.keys(format!("{PREFIX}{key}/")).unwrap()[0].lease;
    let mut holders = hold(&lock, 2, TTL).await;
    // A lease accepts no claims after two thirds of its TTL, so the next claim gets a new one.
    tokio::time::sleep(TTL * 2 / 3).await;
    let mut later = lock.contend(Claim::new(Key::new("later").unwrap(), Mode::Exclusive, TTL));
    assert!(matches!(
        later.attempt(Stage::Try, Deadline::after(LIMIT)).await,
        Ok(Attempt::Granted { .. })
    ));
    let old = lease_of("k0");
    let new = lease_of("later");
    assert_ne!(old, new);

    // The old lease now outlasts the new one, which cannot be extended.
    tokio::time::sleep(TTL / 30).await;
    holders[0].renew(Deadline::after(LIMIT)).await.unwrap();
    let refused =
        proxy.rule(Rule::requests(keep_alive_request(new)).act(Action::Cut(Disconnect::Reset)));
    // Dropping a claim without a release abandons its lease.
    holders.truncate(1);
    holders[0].renew(Deadline::after(Duration::from_secs(1))).await.unwrap_err();
    refused.wait(1, LIMIT).unwrap();
    assert_eq!(lease_of("k0"), old, "the key moved to a lease that expires earlier");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_move_leaves_the_claim_on_its_old_lease() {
    let (server, proxy) = proxied_server();
    // With this `op_timeout`, failing keep-alives are retried for as long as the caller waits.
    let lock = client(&[proxy.address()], "ttl=9s&op_timeout=9s");
    let lease_of = |key: &str| server.keys(format!("{PREFIX}{key}/")).unwrap()[0].lease;
    let guard = lock.acquire("held").await.unwrap();
    retire_lease(&lock, &proxy, TTL).await;
    let mut later = lock.contend(Claim::new(Key::new("later").unwrap(), Mode::Exclusive, TTL));
    assert!(matches!(
        later.attempt(Stage::Try, Deadline::after(LIMIT)).await,
        Ok(Attempt::Granted { .. })
    ));
    let new = lease_of("later");
    assert_ne!(lease_of("held"), new);

    let refused =
        proxy.rule(Rule::requests(keep_alive_request(new)).act(Action::Cut(Disconnect::Reset)));
    let lost = timeout(TTL, guard.lost()).await;
    assert!(lost.is_err(), "a stalled move cost the lock: {lost:?}");
    refused.wait(1, LIMIT).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_moves_a_claim_in_two_round_trips() {
    const LONG_TTL: Duration = Duration::from_secs(60);
    const ROUND_TRIP: Duration = Duration::from_secs(3);
    let (server, proxy) = proxied_server();
    let lock = client(&[proxy.address()], "ttl=1m&op_timeout=10s");
    let lease = || server.keys(format!("{PREFIX}k0/")).unwrap()[0].lease;
    let mut holder = hold(&lock, 1, LONG_TTL).await.remove(0);
    // This opens the keep-alive stream.
    holder.renew(Deadline::after(LIMIT)).await.unwrap();
    let old = lease();
    retire_lease(&lock, &proxy, LONG_TTL).await;

    // A move starts only if one and a half round trips are left.
    proxy.delay(Toward::Both, ROUND_TRIP / 2);
    holder.renew(Deadline::after(ROUND_TRIP.mul_f64(3.4))).await.unwrap();
    assert_ne!(lease(), old, "the move was postponed");
}
