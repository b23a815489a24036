//! Held locks and operators come first when etcd is out of space.

use std::time::Duration;

use conformance_tests::servers::Etcd;
use lockkit_core::testing::batch_every_request;
use lockkit_core::{
    Deadline, DistributedLock, Error, JobOutcome, JobState, Key, LockExt, Renewal, Request, Which,
};

use crate::batches::{LIMIT, hold, renew_all};
use crate::clients::*;
use crate::read_only::{KEEP_ALIVE_AGE, TTL};

const QUOTA: u64 = 2 * 1024 * 1024;

fn start_with_quota() -> Etcd {
    // etcd compares the quota with the committed size, so rare commits let writes overshoot it.
    let server = Etcd::builder().arg(format!("--quota-backend-bytes={QUOTA}"));
    server.arg("--backend-batch-interval=1h").start().unwrap()
}

/// Exceeds the quota, after which old servers reject even transactions that only read or delete.
fn fill(server: &Etcd) {
    let value = vec![b'x'; 512 * 1024];
    for n in 0..5 {
        server.put(format!("fill{n}"), &value, 0).unwrap();
    }
    // Compaction forces a commit.
    server.compact().unwrap();
    assert!(server.metric("etcd_mvcc_db_total_size_in_bytes", &[]).unwrap() > QUOTA);
    server.put("alarm", "", 0).unwrap_err();
}

async fn assert_locks_survive_a_full_database() {
    let server = start_with_quota();
    let lock = client(&[server.address()], "");
    let mut holders = hold(&lock, 8, TTL).await;
    fill(&server);
    tokio::time::sleep(KEEP_ALIVE_AGE).await;

    assert!(renew_all(&mut holders).await.is_empty(), "a claim was reported as gone");
    holders[0].renew(Deadline::after(LIMIT)).await.unwrap();
    assert!(lock.inspect(&Key::new("k0").unwrap()).await.unwrap().is_some());
    let error = lock.try_acquire("new").await.unwrap_err();
    assert!(error.to_string().contains("out of space"), "{error}");
    lock.ping().await.unwrap();
    assert!(lock.core().warnings().iter().any(|warning| warning.contains("out of space")));
    for holder in &mut holders {
        holder.release(Deadline::after(LIMIT)).await.unwrap();
    }
    assert!(server.keys(PREFIX).unwrap().is_empty());
}

#[tokio::test]
async fn locks_survive_a_full_database() {
    assert_locks_survive_a_full_database().await;
}

#[tokio::test]
async fn jobs_can_be_read_in_a_full_database() {
    let server = start_with_quota();
    let lock = client(&[server.address()], "op_timeout=9s");
    let day = Duration::from_hours(24);
    let call = || lock.once_per("daily", day, |_| async { Ok::<_, Error>(()) });
    assert_eq!(call().await.unwrap(), JobOutcome::Ran(()));
    fill(&server);
    assert!(matches!(call().await.unwrap(), JobOutcome::AlreadyDone { .. }));
    assert_eq!(lock.jobs("").await.unwrap()[0].state, JobState::Succeeded);
}

#[tokio::test]
async fn a_batch_is_refused_like_its_members() {
    let server = start_with_quota();
    let lock = client(&[server.address()], "");
    batch_every_request(lock.core());
    // A full server grants no new lease, so the client must already have one.
    let held = lock.acquire("held").await.unwrap();
    assert_eq!(lock.core().batched_requests(), 1, "a batch is refused below the quota");
    fill(&server);
    let error =
        lock.acquire(Request::new("new").timeout(Duration::from_secs(1))).await.unwrap_err();
    assert!(error.to_string().contains("out of space"), "{error}");
    assert_eq!(server.keys(PREFIX).unwrap().len(), 1, "a full server has stored a claim");
    held.release().await.unwrap();
}

#[tokio::test]
async fn an_operator_can_release_a_lock() {
    let server = start_with_quota();
    let lock = client(&[server.address()], "op_timeout=9s&ttl=60s");
    let _holders = hold(&lock, 2, TTL).await;
    fill(&server);
    let key = Key::new("k0").unwrap();
    let fence = lock.inspect(&key).await.unwrap().unwrap().fence.unwrap();
    assert!(!lock.force_release(&key, Which::Fence(fence + 1)).await.unwrap());
    assert!(lock.force_release(&key, Which::Fence(fence)).await.unwrap());
    assert_eq!(lock.list("", None).await.unwrap().keys, [Key::new("k1").unwrap()]);
}

/// The failed release abandons the shared lease, and the other claim cannot leave it: etcd either
/// grants no new lease, or rejects the move to one that it granted earlier.
#[tokio::test]
async fn a_failed_release_does_not_cost_another_lock() {
    for has_new_lease in [false, true] {
        let server = start_with_quota();
        let lock = client(&[server.address()], "op_timeout=9s&ttl=60s");
        let mut holders = hold(&lock, 2, LIMIT * 3).await;
        let mut job = holders.remove(0);
        let mut other = holders.remove(0);
        let mut _on_new_lease = None;
        if has_new_lease {
            drop(job);
            _on_new_lease = Some(must_acquire(&lock, "new").await);
            fill(&server);
        } else {
            fill(&server);
            let linger = job.linger(Duration::from_hours(1), Deadline::after(LIMIT)).await;
            linger.expect_err("`min_hold` was reported without being stored");
            drop(job);
        }
        for _ in 0..2 {
            let renewal = other.renew(Deadline::after(LIMIT)).await;
            assert!(matches!(renewal, Ok(Renewal::Extended(_))), "not renewed: {renewal:?}");
        }
    }
}

mod current_servers {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: current-servers"]
    async fn locks_survive_a_full_database() {
        assert_locks_survive_a_full_database().await;
    }
}
