//! A restart resets the lease of a lingering claim, but does not prolong its minimum hold time.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use conformance_tests::servers::{Data, Etcd};
use etcd_client::{Client, ConnectOptions, Permission, PutOptions, Txn, TxnOp};
use lockkit_core::{DistributedLock, Key, LockExt, Request, Which};

use crate::batches::LIMIT;
use crate::clients::*;

const PARAMS: &str = "ttl=120s&op_timeout=9s";
const RECORDS: &[u8] = b"t:\xFFlinger:";
const HOUR: Duration = Duration::from_hours(1);

fn restart(server: &Etcd) {
    server.process().kill().unwrap();
    server.process().start_again(Data::Kept).unwrap();
}

/// Moves the end of all lingering claims into the past, as a client with a slow clock would have
/// recorded it.
async fn backdate_records(server: &Etcd) {
    let mut etcd = Client::connect([server.address().to_string()], None).await.unwrap();
    for record in server.keys(RECORDS).unwrap() {
        let term = record.value.split(|byte| *byte == b':').next().unwrap();
        let claim = [PREFIX.as_bytes(), &record.key[RECORDS.len()..]].concat();
        let keep_lease = PutOptions::new().with_ignore_lease();
        let puts = [
            TxnOp::put(record.key.clone(), [term, b":1"].concat(), Some(keep_lease.clone())),
            TxnOp::put(claim, "", Some(keep_lease.with_ignore_value())),
        ];
        etcd.txn(Txn::new().and_then(puts)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_does_not_prolong_min_hold() {
    const MIN_HOLD: Duration = Duration::from_secs(12);
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], PARAMS);
    let permit = |key| Request::new(key).permit(NonZeroU32::new(2).unwrap());
    // The lingering permits are not the oldest.
    let _live = (must_acquire(&lock, permit("p")).await, must_acquire(&lock, permit("q")).await);
    let tried = [Request::new("a"), Request::new("s").shared(), permit("p")];
    let awaited = [Request::new("b"), Request::new("t").shared(), permit("q")];
    let start = Instant::now();
    for request in tried.iter().chain(&awaited) {
        must_acquire(&lock, request.clone().min_hold(MIN_HOLD)).await.release().await.unwrap();
    }
    let end = Instant::now() + MIN_HOLD;
    let leases: Vec<_> = server.keys(RECORDS).unwrap().iter().map(|record| record.lease).collect();
    assert_eq!(leases.len(), 6);
    tokio::time::sleep_until((start + MIN_HOLD * 2 / 3).into()).await;
    restart(&server);

    let rival = client(&[server.address()], PARAMS);
    let waiters = [Request::new("b"), Request::new("t"), permit("q")].map(|request| {
        let acquire = rival.acquire(request.timeout(LIMIT));
        tokio::spawn(async move { (acquire.await.unwrap(), start.elapsed()) })
    });
    tokio::time::sleep_until((end + Duration::from_millis(100)).into()).await;
    for request in [Request::new("a"), Request::new("s"), permit("p")] {
        assert!(rival.try_acquire(request.clone()).await.unwrap().is_some(), "{request:?}");
    }
    for waiter in waiters {
        let (_, elapsed) = waiter.await.unwrap();
        assert!(elapsed >= MIN_HOLD, "acquired after {elapsed:?}");
    }
    for lease in leases {
        assert!(server.lease(lease).unwrap().is_some(), "a waiter waited for the lease to expire");
    }
    assert_eq!(server.keys(RECORDS).unwrap(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_is_deleted_only_after_both_an_election_and_its_end() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], PARAMS);
    let linger = async |key| {
        must_acquire(&lock, Request::new(key).min_hold(HOUR)).await.release().await.unwrap();
    };
    linger("ended").await;
    backdate_records(&server).await;
    linger("running").await;
    assert!(lock.try_acquire("ended").await.unwrap().is_none(), "there was no election");

    restart(&server);
    let lock = client(&[server.address()], PARAMS);
    assert!(lock.try_acquire("running").await.unwrap().is_none(), "min_hold has not ended");
    assert_eq!(lock.list("", None).await.unwrap().keys.len(), 2, "a record was listed");
    must_acquire(&lock, "ended").await.release().await.unwrap();
    assert!(lock.force_release(&Key::new("running").unwrap(), Which::Whoever).await.unwrap());
    assert_eq!(server.keys(PREFIX).unwrap(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outdated_record_does_not_delete_a_claim() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], PARAMS);
    must_acquire(&lock, Request::new("a").min_hold(HOUR)).await.release().await.unwrap();
    backdate_records(&server).await;
    // Like a resume between a rival's read of the record and its delete.
    let claim = server.keys(format!("{PREFIX}a/")).unwrap().remove(0);
    server.put(&claim.key, &claim.value, claim.lease).unwrap();
    restart(&server);
    let lock = client(&[server.address()], PARAMS);
    assert!(lock.try_acquire("a").await.unwrap().is_none());
    assert_eq!(server.keys(RECORDS).unwrap(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_reads_the_records_once() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], &format!("{PARAMS}&poll_min=20ms&poll_max=20ms"));
    must_acquire(&lock, Request::new("a").min_hold(HOUR)).await.release().await.unwrap();
    let before = server.messages("Range").unwrap();
    lock.acquire(Request::new("a").timeout(Duration::from_secs(1))).await.unwrap_err();
    assert_eq!(server.messages("Range").unwrap() - before, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn min_hold_needs_no_access_to_the_records() {
    let server = Etcd::builder().user("app", "secret", "other:").start().unwrap();
    let (name, password) = server.root();
    let options = ConnectOptions::new().with_user(name, password);
    let mut root = Client::connect([server.address().to_string()], Some(options)).await.unwrap();
    root.role_grant_permission("app", Permission::read_write("t:a/").with_prefix()).await.unwrap();

    let lock = client(&[server.address()], &format!("{PARAMS}&username=app&password=secret"));
    must_acquire(&lock, Request::new("a").min_hold(HOUR)).await.release().await.unwrap();
    assert!(lock.try_acquire("a").await.unwrap().is_none());
}
