//! A server that is slow but responds within `op_timeout`.

use std::time::Duration;

use conformance_tests::servers::Toward;
use lockkit_core::{DistributedLock, EventKind};

use crate::clients::{client, must_acquire, proxied_server};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn op_timeout_also_applies_to_keep_alives() {
    let (_server, proxy) = proxied_server();
    let lock = client(&[proxy.address()], "ttl=6s&op_timeout=3s");
    let guard = must_acquire(&lock, "k").await;
    let mut events = lock.core().events();
    for _ in 0..2 {
        loop {
            match events.recv().await.unwrap().kind {
                EventKind::Renewed => break,
                EventKind::Lost { reason, .. } => panic!("the lock was lost: {reason}"),
                _ => {}
            }
        }
        // More than the default `op_timeout`, which is a sixth of the TTL.
        proxy.delay(Toward::Client, Duration::from_millis(1050));
    }
    assert!(guard.is_held());
}
