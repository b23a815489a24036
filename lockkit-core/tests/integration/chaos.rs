//! A chaos test with many tasks, few keys, short leases, and lost, delayed or hung requests. It
//! checks that holders never overlap, fencing tokens increase and nothing leaks.
//!
//! The test prints its seed. Set `CHAOS_SEED` to repeat a run's random choices, and `CHAOS_SECONDS`
//! to change its duration.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::common::{LIMIT, MS, poll_up_to};
use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::faulty::{Fault, Faulty, Op};
use lockkit_core::testing::{background_tasks, watchdog_entries};
use lockkit_core::{DistributedLock, Guard, LockExt, Memory, Request, Stage};

const KEYS: usize = 3;

/// A meaningful run has more grants than this. A slow machine gets up to [`MAX_EXTENSION`] more
/// time to reach it.
const MIN_GRANTS: u64 = 50;
const MAX_EXTENSION: Duration = Duration::from_secs(30);

/// Checks mutual exclusion on one key by tracking its latest holder and highest fencing token.
#[derive(Default)]
struct ExclusionChecker {
    last: Mutex<Option<Arc<Guard>>>,
    fence: AtomicU64,
    grants: AtomicU64,
}

impl ExclusionChecker {
    fn granted(&self, guard: &Arc<Guard>) {
        let mut last = self.last.lock().unwrap();
        // Check the new guard first, because its own lease may already have expired.
        let held = guard.is_held();
        if let Some(before) = &*last {
            assert!(
                !(held && before.is_held()),
                "{before:?} is still held while {guard:?} is granted"
            );
        }
        let fence = guard.fence().unwrap();
        let highest = self.fence.fetch_max(fence, Ordering::SeqCst);
        assert!(!held || fence > highest, "fencing token {fence} after {highest}");
        self.grants.fetch_add(1, Ordering::SeqCst);
        *last = Some(Arc::clone(guard));
    }

    fn releasing(&self, guard: &Arc<Guard>) {
        let mut last = self.last.lock().unwrap();
        if last.as_ref().is_some_and(|last| Arc::ptr_eq(last, guard)) {
            *last = None;
        }
    }
}

fn total_grants(checkers: &[ExclusionChecker; KEYS]) -> u64 {
    checkers.iter().map(|checker| checker.grants.load(Ordering::SeqCst)).sum()
}

fn fault(rng: &mut fastrand::Rng) -> Fault {
    match rng.u32(0..100) {
        0..8 => Fault::Refuse,
        8..16 => Fault::LoseAnswer,
        16..26 => Fault::Delay(MS(rng.u64(1..40))),
        26..36 => Fault::DelayAnswer(MS(rng.u64(1..60))),
        36..38 => Fault::Hang,
        38..40 => Fault::HangAfter,
        _ => Fault::None,
    }
}

async fn worker(
    lock: Arc<Faulty>,
    checkers: Arc<[ExclusionChecker; KEYS]>,
    seed: u64,
    end: Instant,
) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let ops = [
        Op::Attempt(Stage::Try),
        Op::Attempt(Stage::First),
        Op::Attempt(Stage::Wait),
        Op::Renew,
        Op::Release,
    ];
    let extension = || if total_grants(&checkers) > MIN_GRANTS { MS(0) } else { MAX_EXTENSION };
    while Instant::now() < end + extension() {
        lock.next(ops[rng.usize(..ops.len())], fault(&mut rng));
        let at = rng.usize(..KEYS);
        let request = Request::new(format!("k{at}"))
            .ttl(MS(rng.u64(60..200)))
            .op_timeout(MS(rng.u64(15..40)))
            .timeout(MS(rng.u64(0..120)))
            .renew(rng.u32(0..4) > 0);
        let result = match rng.u32(0..4) {
            // Abandon the acquire after a few polls.
            0 => match poll_up_to(lock.acquire(request), rng.usize(0..4)).await {
                Ok(result) => result,
                Err(unfinished) => {
                    if rng.bool() {
                        std::mem::forget(unfinished);
                    }
                    continue;
                }
            },
            _ => lock.acquire(request).await,
        };
        let Ok(guard) = result else { continue };
        let guard = Arc::new(guard);
        checkers[at].granted(&guard);
        tokio::time::sleep(MS(rng.u64(0..30) * rng.u64(0..6))).await;
        checkers[at].releasing(&guard);
        match rng.u32(0..3) {
            0 => drop(guard),
            1 => drop(guard.release().await),
            _ => drop(poll_up_to(Box::pin(guard.release()), rng.usize(0..3)).await.is_ok()),
        }
    }
}

async fn run(memory: Memory, seed: u64, end: Instant) {
    let clients: Vec<_> = (0..3).map(|_| Faulty::new(Arc::new(memory.another_client()))).collect();
    let checkers: Arc<[ExclusionChecker; KEYS]> = Arc::default();
    let workers: Vec<_> = (0..18)
        .map(|n| {
            let lock = Arc::clone(&clients[n % clients.len()]);
            tokio::spawn(worker(lock, Arc::clone(&checkers), seed ^ n as u64, end))
        })
        .collect();
    for worker in workers {
        worker.await.unwrap();
    }
    for client in &clients {
        client.all(&Fault::None);
        assert!(client.close(LIMIT).await, "the cleanup did not finish");
        // `close` does not end an acquire that has started, so a forgotten one waits for its timeout.
        eventually(Strict(LIMIT), "no waiter is left", || client.core().waiting() == 0).await;
    }
    eventually(Strict(LIMIT), "the store is empty", || memory.entries() == 0).await;
    let grants = total_grants(&checkers);
    println!(
        "{grants} grants, last fencing tokens {:?}",
        checkers.each_ref().map(|w| { w.fence.load(Ordering::SeqCst) })
    );
    assert!(grants > MIN_GRANTS, "too few grants for a meaningful test: {grants}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_never_overlap_under_random_faults() {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seed = number("CHAOS_SEED").unwrap_or_else(|| fastrand::u64(..));
    let end = Instant::now() + Duration::from_secs(number("CHAOS_SECONDS").unwrap_or(5));
    println!("CHAOS_SEED={seed}");
    tokio::join!(run(Memory::new(), seed, end), run(Memory::fair(), seed, end));
    eventually(Strict(LIMIT), "the background runtime has no task", || background_tasks() == 0)
        .await;
    eventually(Strict(LIMIT), "the watchdog has no entry", || watchdog_entries() == 0).await;
}
