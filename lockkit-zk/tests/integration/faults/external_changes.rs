//! Nodes that an operator, the server or another application creates or deletes.

use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use lockkit_core::{DistributedLock, Error, Key, LockExt, LossReason, Request, Which};

use super::fixture::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_and_waiters_detect_manual_deletion() {
    let lock = client(&[server().address()], &format!("ttl=6s&{LONG_TIMEOUTS}"));
    let guard = must_acquire(&lock, "manual-gone").await;
    let waiter = tokio::spawn(lock.acquire(waiting_request("manual-gone")));
    wait_for_queue_len(server(), "manual-gone", 2).await;
    let nodes = queue(server(), "manual-gone");
    assert!(server().delete(&nodes[1]).unwrap());
    eventually(Strict(TIMEOUT), "the waiter queues again", || {
        queue(server(), "manual-gone").len() == 2
    })
    .await;
    assert_ne!(queue(server(), "manual-gone")[1], nodes[1]);
    assert!(guard.is_held() && !waiter.is_finished());
    assert!(server().delete(&nodes[0]).unwrap());
    // The next renewal is due within 2 s, and the one after it 2 s later.
    let lost = within(Duration::from_secs(3), "loss at the next renewal", guard.lost()).await;
    assert!(matches!(lost.reason, LossReason::Gone), "{lost}");
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unrelated_data_and_children_of_a_lock_node_are_ignored() {
    let lock = client(&[server().address()], "");
    assert!(server().create("/manual-used", "application data").unwrap());
    assert!(server().create("/manual-used/config-1", "").unwrap());
    assert!(server().create("/manual-used/0000000000", "").unwrap());
    let guard = must_acquire(&lock, Request::new("manual-used").label("job-7")).await;
    let key = Key::new("manual-used").unwrap();
    let holder = lock.inspect(&key).await.unwrap().unwrap();
    assert_eq!(
        (holder.label.as_deref(), holder.holders, holder.waiting),
        (Some("job-7"), 1, Some(0))
    );
    assert!(!lock.force_release(&key, Which::Fence(guard.fence().unwrap() + 1)).await.unwrap());
    guard.release().await.unwrap();
    assert_eq!(lock.inspect(&key).await.unwrap(), None);
    assert_eq!(server().data("/manual-used").unwrap().unwrap(), b"application data");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_below_an_ephemeral_node_is_refused() {
    let lock = client(&[server().address()], "");
    let key = "manual-ephemeral";
    let guard = must_acquire(&lock, key).await;
    let node = queue(server(), key).remove(0);
    let nested = open(&format!("zk://{}{node}?prefix=", server().address()));
    let error = nested.acquire("x").await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error:?}");
    assert!(error.to_string().contains("ephemeral"), "{error}");
    guard.release().await.unwrap();
}

/// ZooKeeper can delete an empty container between any two requests of a client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_lock_node_is_recreated() {
    let lock = open(&format!("zk://{}/manual/deep?prefix=x/y:", server().address()));
    lock.ping().await.unwrap();
    assert!(!server().nodes("/").unwrap().contains(&"/manual".to_owned()), "ping created a node");
    for _ in 0..3 {
        must_acquire(&lock, "a").await.release().await.unwrap();
        for node in ["/manual/deep/x/y:a", "/manual/deep/x", "/manual/deep", "/manual"] {
            assert!(server().delete(node).unwrap(), "{node}");
        }
    }
    let node = "/manual/deep/x/y:a";
    let tries = 100;
    let racing = tokio::task::spawn_blocking(move || {
        // The delete succeeds only while the lock node is empty.
        let mut deleted = 0_usize;
        for _ in 0..tries {
            if server().delete(node).unwrap_or_default() {
                deleted += 1;
            }
        }
        deleted
    });
    for _ in 0..tries {
        must_acquire(&lock, "a").await.release().await.unwrap();
    }
    racing.await.unwrap();
}
