//! Lock nodes that Curator's latch or semaphore uses. `interop` tests the real recipes.

use std::num::NonZeroU32;

use lockkit_core::{DistributedLock, Error, Key, LockExt, Request, Which};
use lockkit_zk::ZkLock;

use super::fixture::*;

const LATCH: &str = "_c_01234567-89ab-cdef-0123-456789abcdef-latch-0000000000";
const LEASE: &str = "_c_01234567-89ab-cdef-0123-456789abcdef-lease-0000000000";

fn assert_names(error: &Error, recipe: &str) {
    assert!(matches!(error, Error::Configuration(_)), "{error:?}");
    assert!(error.to_string().contains(recipe), "{error}");
}

/// Cycles `key` often enough to enable the fast path, where it applies.
async fn warm_up(lock: &ZkLock, key: &str) {
    for _ in 0..10 {
        must_acquire(lock, key).await.release().await.unwrap();
    }
}

async fn assert_refused(lock: &ZkLock, name: &str, recipe: &str) {
    let nodes = server().nodes(&format!("/{name}")).unwrap();
    let request = || Request::new(name);
    for request in [request(), request().shared(), request().permit(NonZeroU32::MIN)] {
        let tried = lock.try_acquire(request.clone()).await;
        assert_names(&tried.expect_err("ignored the recipe"), recipe);
        assert_names(&lock.acquire(request).await.unwrap_err(), recipe);
    }
    let key = Key::new(name).unwrap();
    assert_names(&lock.inspect(&key).await.unwrap_err(), recipe);
    assert_names(&lock.force_release(&key, Which::Whoever).await.unwrap_err(), recipe);
    assert_eq!(server().nodes(&format!("/{name}")).unwrap(), nodes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_latch_is_refused_after_uncontended_cycles() {
    let lock = client(&[server().address()], LONG_TIMEOUTS);
    warm_up(&lock, "latch").await;
    assert!(server().create(&format!("/latch/{LATCH}"), "").unwrap());
    assert_refused(&lock, "latch", "LeaderLatch").await;
    assert!(server().delete(&format!("/latch/{LATCH}")).unwrap());
    warm_up(&lock, "latch").await;
}

/// A new lease does not change the children of the lock node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_semaphore_disables_the_fast_path() {
    let lock = client(&[server().address()], LONG_TIMEOUTS);
    for path in ["/semaphore", "/semaphore/locks", "/semaphore/leases"] {
        assert!(server().create(path, "").unwrap());
    }
    warm_up(&lock, "semaphore").await;
    assert!(server().create(&format!("/semaphore/leases/{LEASE}"), "").unwrap());
    assert_refused(&lock, "semaphore", "InterProcessSemaphoreV2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_is_refused_if_a_latch_joins_after_it() {
    let lock = client(&[server().address()], LONG_TIMEOUTS);
    let holder = must_acquire(&lock, "late-latch").await;
    let waiter = tokio::spawn(lock.acquire(waiting_request("late-latch")));
    wait_for_queue_len(server(), "late-latch", 2).await;
    assert!(server().create("/late-latch/latch-0000000002", "").unwrap());
    holder.release().await.unwrap();
    assert_names(&waiter.await.unwrap().unwrap_err(), "LeaderLatch");
}
