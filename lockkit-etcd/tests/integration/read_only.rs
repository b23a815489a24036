//! Requests that must not write, and must therefore also work when etcd is out of space.

use std::time::Duration;

use conformance_tests::servers::Etcd;
use lockkit_core::{DistributedLock, Key, LockExt};

use crate::batches::{LIMIT, hold, renew_all};
use crate::clients::*;

/// A batch accepts a keep-alive that is up to TTL/30 old, so it needs a new one after this time.
const KEEP_ALIVE_AGE: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(30);

async fn assert_no_writes() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "");
    let mut holders = hold(&lock, 8, TTL).await;
    // A key without a lease is not a claim, and must not be listed.
    server.put(format!("{PREFIX}data/1"), "", 0).unwrap();
    tokio::time::sleep(KEEP_ALIVE_AGE).await;
    let entries = || server.metric("etcd_server_proposals_committed_total", &[]).unwrap();
    let before = entries();
    assert!(renew_all(&mut holders).await.is_empty(), "a claim was reported as gone");
    holders[0].renew(LIMIT).await.unwrap();
    assert_eq!(entries(), before, "a renewal wrote to the Raft log");
    assert!(lock.inspect(&Key::new("k0").unwrap()).await.unwrap().is_some());
    assert_eq!(lock.list("", None).await.unwrap().keys.len(), 8);
    lock.servers().await.unwrap();
    lock.members().await.unwrap();
    assert_eq!(entries(), before, "an inspection wrote to the Raft log");
}

async fn assert_locks_survive_a_full_database() {
    const QUOTA: u64 = 2 * 1024 * 1024;
    // etcd compares the quota with the committed size, so rare commits let writes overshoot it.
    let server = Etcd::builder().arg(format!("--quota-backend-bytes={QUOTA}"));
    let server = server.arg("--backend-batch-interval=1h").start().unwrap();
    let lock = client(&[server.address()], "");
    let mut holders = hold(&lock, 8, TTL).await;
    let value = vec![b'x'; 512 * 1024];
    for n in 0..5 {
        server.put(format!("fill{n}"), &value, 0).unwrap();
    }
    // Compaction forces a commit.
    server.compact().unwrap();
    assert!(server.metric("etcd_mvcc_db_total_size_in_bytes", &[]).unwrap() > QUOTA);
    server.put("alarm", "", 0).unwrap_err();
    tokio::time::sleep(KEEP_ALIVE_AGE).await;

    assert!(renew_all(&mut holders).await.is_empty(), "a claim was reported as gone");
    holders[0].renew(LIMIT).await.unwrap();
    assert!(lock.inspect(&Key::new("k0").unwrap()).await.unwrap().is_some());
    for error in [lock.try_acquire("new").await.unwrap_err(), lock.ping().await.unwrap_err()] {
        assert!(error.to_string().contains("out of space"), "{error}");
    }
    for holder in &mut holders {
        holder.release(LIMIT).await.unwrap();
    }
    assert!(server.keys(PREFIX).unwrap().is_empty());
}

#[tokio::test]
async fn renewals_and_inspection_write_nothing() {
    assert_no_writes().await;
}

#[tokio::test]
async fn locks_survive_a_full_database() {
    assert_locks_survive_a_full_database().await;
}

/// etcd 3.7 omits the lease from keys-only reads.
mod current_servers {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: current-servers"]
    async fn renewals_and_inspection_write_nothing() {
        assert_no_writes().await;
    }

    #[tokio::test]
    #[ignore = "full tier: current-servers"]
    async fn locks_survive_a_full_database() {
        assert_locks_survive_a_full_database().await;
    }
}
