//! The client's local wait queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::faulty::{Fault, Op};
use lockkit_core::testing::{TestLock, core_on_clock_of, now};
use lockkit_core::{
    Attempt, Bell, Claim, ClaimOps, Deadline, DistributedLock, Lease, LockExt, Released, Renewal,
    Request, Result, Settings, Stage,
};
use tokio::sync::Notify;

use crate::common::{LIMIT, MS, fixture, poll_up_to, timed};

/// The client's other waiters may be able to reach the store on other connections.
#[tokio::test(start_paused = true)]
async fn a_hung_attempt_does_not_block_the_next_waiter() {
    // An attempt counts as stalled after a quarter of `op_timeout`. The first one joins the queue
    // only when it is handed off, after 50 ms.
    for (stage, stalled_at) in [(Stage::First, MS(550)), (Stage::Wait, MS(500))] {
        let fixture = fixture();
        let request = || Request::new("k").op_timeout(Duration::from_secs(2)).wait_forever();
        let holder = fixture.other.acquire("k").await.unwrap();
        fixture.faulty.next(Op::Attempt(stage), Fault::Hang);
        let first = tokio::spawn(fixture.faulty.acquire(request()));
        eventually(Strict(LIMIT), "the first waiter is queued", || {
            fixture.faulty.core().waiting() == 1
        })
        .await;
        let second = fixture.faulty.acquire(request());
        holder.release().await.unwrap();
        let guard = tokio::time::timeout(MS(1500), second)
            .await
            .expect("the second waiter should get a turn")
            .unwrap();
        assert_eq!(fixture.elapsed(), stalled_at);
        guard.release().await.unwrap();
        first.await.unwrap().unwrap().release().await.unwrap();
    }
}

/// The first attempt is granted but its response is lost. The head of the queue then waits for that
/// claim.
#[tokio::test(start_paused = true)]
async fn an_in_doubt_waiter_retries_out_of_turn() {
    let fixture = fixture();
    let request = || Request::new("k").op_timeout(MS(800)).timeout(MS(8000));
    fixture.faulty.next(Op::Attempt(Stage::First), Fault::HangAfter);
    let granted = poll_up_to(fixture.faulty.acquire(request()), 1).await.unwrap_err();
    fixture.faulty.next(Op::Attempt(Stage::First), Fault::Refuse);
    let first = poll_up_to(fixture.faulty.acquire(request()), 1).await.unwrap_err();
    eventually(Strict(LIMIT), "both waiters are queued", || fixture.faulty.core().waiting() == 2)
        .await;
    let granted = tokio::time::timeout(MS(3000), granted)
        .await
        .expect("the in-doubt waiter should retry")
        .unwrap();
    // The backend detects the dead connection at 1000 ms. The attempt is retried after 100 to 150 ms.
    assert!((MS(1100)..=MS(1150)).contains(&fixture.elapsed()), "{:?}", fixture.elapsed());
    granted.release().await.unwrap();
    first.await.unwrap().release().await.unwrap();
    fixture.assert_clean().await;
}

/// The waiter's request is still in flight, but must not block later callers.
#[tokio::test(start_paused = true)]
async fn a_cancelled_or_timed_out_waiter_leaves_the_queue_immediately() {
    for dropped in [true, false] {
        let fixture = fixture();
        let holder = fixture.other.acquire("k").await.unwrap();
        fixture.faulty.next(Op::Attempt(Stage::Wait), Fault::Hang);
        let waiting = fixture.faulty.acquire(Request::new("k").timeout(MS(1000)));
        let waiting = poll_up_to(waiting, 1).await.unwrap_err();
        fixture.faulty.logged(|log| log.iter().any(|e| e.op == Op::Attempt(Stage::Wait))).await;
        if dropped {
            drop(waiting);
        } else {
            assert!(waiting.await.unwrap_err().is_not_acquired());
            assert_eq!(fixture.elapsed(), MS(1000));
        }
        assert_eq!(fixture.faulty.core().waiting(), 0, "a waiter remains in the local queue");
        holder.release().await.unwrap();
        let guard = fixture.faulty.try_acquire("k").await.unwrap().expect("the key should be free");
        guard.release().await.unwrap();
    }
}

/// Simulates a store with its own queue. One slow response lets two claims of a client join that
/// queue.
#[derive(Debug)]
struct QueuedContender {
    claim: Claim,
    clock: TestLock,
    /// Withholds the first response in the `Wait` stage until it is notified.
    gate: Option<Arc<Notify>>,
    attempted: Arc<AtomicBool>,
    notifier: Arc<Bell>,
    granted: Arc<AtomicBool>,
}

impl ClaimOps for QueuedContender {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, stage: Stage, _: Deadline) -> Result<Attempt> {
        if self.granted.load(Ordering::Acquire) {
            let lease = Lease::new(now(self.clock.core()), Duration::from_secs(60));
            return Ok(Attempt::Granted { fence: None, lease });
        }
        let wake = self.notifier.listen().for_one_claim();
        if stage == Stage::Wait {
            if let Some(gate) = self.gate.take() {
                gate.notified().await;
            }
            self.attempted.store(true, Ordering::Release);
        }
        Ok(Attempt::Busy { wake, holder: None, free_in: None })
    }

    async fn renew(&mut self, _: Deadline) -> Result<Renewal> {
        Ok(Renewal::Gone)
    }

    async fn release(&mut self, _: Deadline) -> Result<Released> {
        Ok(Released::Freed)
    }
}

/// Otherwise the waiter would hold the lock while queued locally after waiters that need it: a
/// deadlock.
#[tokio::test(start_paused = true)]
async fn a_directly_notified_waiter_acquires_out_of_turn() {
    // With a long poll interval the waiter is asleep when notified. With a short one it awaits its
    // turn.
    for poll in [Duration::from_secs(60), MS(10)] {
        let mut settings = Settings::default();
        settings.poll = (poll, poll);
        let clock = TestLock::new();
        let core = core_on_clock_of(clock.core(), clock.core().capabilities().clone(), settings);
        let wait = |gate: Option<Arc<Notify>>| {
            let attempted = <Arc<AtomicBool>>::default();
            let granted = <Arc<AtomicBool>>::default();
            let notifier = Arc::new(Bell::new());
            let clock = clock.clone();
            let contender = {
                let attempted = Arc::clone(&attempted);
                let notifier = Arc::clone(&notifier);
                let granted = Arc::clone(&granted);
                |claim| {
                    QueuedContender { claim, clock, gate, attempted, notifier, granted }
                        .into_contender()
                }
            };
            let request = Request::new("k").op_timeout(MS(2000)).wait_forever();
            let waiting = tokio::spawn(core.acquire(request, contender));
            (waiting, attempted, notifier, granted)
        };
        let gate = Arc::new(Notify::new());
        let (first, first_attempted, ..) = wait(Some(Arc::clone(&gate)));
        eventually(Strict(LIMIT), "the first waiter is queued", || core.waiting() == 1).await;
        let (second, second_attempted, notifier, granted) = wait(None);
        eventually(Strict(LIMIT), "the second waiter's attempt completes", || {
            second_attempted.load(Ordering::Acquire)
        })
        .await;
        gate.notify_one();
        eventually(Strict(LIMIT), "the slow attempt completes", || {
            first_attempted.load(Ordering::Acquire)
        })
        .await;
        tokio::time::sleep(MS(50)).await;
        granted.store(true, Ordering::Release);
        notifier.ring();
        let (guard, took) = timed(tokio::time::timeout(MS(3000), second)).await;
        drop(guard.expect("the notified waiter should acquire").unwrap().unwrap());
        assert_eq!(took, MS(0));
        first.abort();
    }
}
