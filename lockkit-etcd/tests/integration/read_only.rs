//! Requests that must not write, and must therefore also work when etcd is out of space.

use std::time::Duration;

use conformance_tests::servers::Etcd;
use lockkit_core::{Deadline, DistributedLock, Key, LockExt};

use crate::batches::{LIMIT, hold, renew_all};
use crate::clients::*;

/// A batch accepts a keep-alive that is up to TTL/30 old, so it needs a new one after this time.
pub(crate) const KEEP_ALIVE_AGE: Duration = Duration::from_secs(1);
pub(crate) const TTL: Duration = Duration::from_secs(30);

async fn assert_no_writes() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "");
    let mut holders = hold(&lock, 8, TTL).await;
    // A key without a lease is not a claim, and must not be listed.
    server.put(format!("{PREFIX}data/1"), "", 0).unwrap();
    // Only the first call writes, to see whether the server syncs its log.
    lock.administer().servers().await.unwrap();
    tokio::time::sleep(KEEP_ALIVE_AGE).await;
    let entries = || server.metric("etcd_server_proposals_committed_total", &[]).unwrap();
    let before = entries();
    assert!(renew_all(&mut holders).await.is_empty(), "a claim was reported as gone");
    holders[0].renew(Deadline::after(LIMIT)).await.unwrap();
    assert_eq!(entries(), before, "a renewal wrote to the Raft log");
    assert!(lock.inspect(&Key::new("k0").unwrap()).await.unwrap().is_some());
    assert_eq!(lock.list("", None).await.unwrap().keys.len(), 8);
    lock.administer().servers().await.unwrap();
    lock.administer().members().await.unwrap();
    assert_eq!(entries(), before, "an inspection wrote to the Raft log");
}

#[tokio::test]
async fn renewals_and_inspection_write_nothing() {
    assert_no_writes().await;
}

/// etcd 3.7 omits the lease from keys-only reads.
mod current_servers {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: current-servers"]
    async fn renewals_and_inspection_write_nothing() {
        assert_no_writes().await;
    }
}
