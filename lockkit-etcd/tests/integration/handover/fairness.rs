//! The waiter with the oldest key acquires next, regardless of its process.

use conformance_tests::servers::Etcd;
use lockkit_core::LockExt;

use super::children::{Held, Waiters, spawn_waiters};
use super::fixture::*;

/// Asserts that the grants have the `expected` fencing tokens in order, and do not overlap.
fn assert_in_order(mut held: Vec<Held>, expected: &[u64]) {
    held.sort();
    let fences: Vec<_> = held.iter().map(|held| held.fence).collect();
    assert_eq!(fences, expected, "grants should follow the queue order");
    let disjoint = |pair: &[Held]| pair[0].until <= pair[1].from;
    assert!(held.windows(2).all(disjoint), "{held:?}");
}

/// The create revisions of the waiters.
fn queue(server: &Etcd) -> Vec<u64> {
    queued_keys(server)[1..].iter().map(|key| u64::try_from(key.created).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grants_are_fifo_across_processes() {
    const PROCESSES: usize = 4;
    const EACH: usize = 8;
    let server = Etcd::start().unwrap();
    let holder = client(&url(&server));
    let guard = acquire(&holder).await;
    let mut children =
        tokio::task::block_in_place(|| spawn_waiters(&server, PROCESSES, PROCESSES * EACH));
    let queue = queue(&server);
    guard.release().await.unwrap();
    let read_grants =
        |child: &mut Waiters| (0..EACH).map(|_| child.next_grant()).collect::<Vec<_>>();
    let held: Vec<_> =
        tokio::task::block_in_place(|| children.iter_mut().map(read_grants).collect());
    for (n, held) in held.iter().enumerate() {
        let own: Vec<_> = queue.iter().skip(n).step_by(PROCESSES).copied().collect();
        assert_in_order(held.clone(), &own);
    }
    assert_in_order(held.concat(), &queue);
    assert!(holder.close(TIMEOUT).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelling_a_waiter_does_not_grant_its_successor() {
    let server = Etcd::start().unwrap();
    let holder = client(&url(&server));
    let guard = acquire(&holder).await;
    let mut waiters = Vec::new();
    for n in 0..4 {
        let lock = holder.clone();
        waiters.push(tokio::spawn(async move { acquire(&lock).await }));
        tokio::task::block_in_place(|| wait_for_waiters(&server, n + 1));
    }
    let queue = queue(&server);
    waiters.remove(1).abort();
    tokio::task::block_in_place(|| wait_for_waiters(&server, 3));
    assert!(guard.is_held() && waiters.iter().all(|waiter| !waiter.is_finished()));
    guard.release().await.unwrap();
    for (waiter, fence) in waiters.into_iter().zip([queue[0], queue[2], queue[3]]) {
        let guard = within("the next grant", waiter).await.unwrap();
        assert_eq!(guard.fence(), Some(fence));
        guard.release().await.unwrap();
    }
    assert!(holder.close(TIMEOUT).await);
}
