//! Failed releases, and cleanup after requests with an unknown outcome.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::faulty::{Fault, Op};
use lockkit_core::testing::TestLock;
use lockkit_core::{
    Attempt, Claim, ClaimOps, Contender, Deadline, DistributedLock, Error, LockExt, Memory,
    Released, Renewal, Request, Result, Stage, Which,
};

use crate::common::{LIMIT, MS, fixture, timed};

#[tokio::test(start_paused = true)]
async fn a_denied_release_keeps_returning_its_error() {
    let fixture = fixture();
    let guard = fixture.faulty.acquire("k").await.unwrap();
    fixture.faulty.every(Op::Release, Fault::Deny);
    for _ in 0..2 {
        assert!(matches!(guard.release().await, Err(Error::Permission(_))));
    }
}

/// An in-doubt attempt may take effect after the first release.
#[tokio::test(start_paused = true)]
async fn the_release_is_repeated_after_in_doubt_attempts() {
    let fixture = fixture();
    fixture.faulty.set_late_effects(Duration::MAX);
    // Two attempts get no response. Only one takes effect before the release.
    fixture.faulty.next(Op::Attempt(Stage::First), Fault::Hang);
    fixture.faulty.next(Op::Attempt(Stage::Wait), Fault::LoseAnswer);
    fixture.faulty.every(Op::Attempt(Stage::Wait), Fault::Refuse);
    let request = Request::new("k").ttl(MS(1200)).op_timeout(MS(60)).timeout(MS(400));
    assert!(fixture.faulty.acquire(request).await.is_err());
    eventually(Strict(LIMIT), "the release is repeated", || fixture.faulty.count(Op::Release) == 4)
        .await;
    assert_eq!(fixture.sent_at(Op::Release), [400, 460, 580, 820].map(MS));
}

/// The first release fails, and its retry may still arrive before the attempt that it should undo.
#[tokio::test(start_paused = true)]
async fn a_retried_release_is_still_repeated() {
    let fixture = fixture();
    fixture.faulty.set_late_effects(Duration::MAX);
    fixture.faulty.next(Op::Attempt(Stage::Try), Fault::Hang);
    fixture.faulty.next(Op::Release, Fault::Refuse);
    let request = Request::new("k").ttl(MS(1200)).op_timeout(MS(60));
    assert!(fixture.faulty.try_acquire(request).await.is_err());
    eventually(Strict(LIMIT), "the release is repeated", || fixture.faulty.count(Op::Release) > 2)
        .await;
    let releases = fixture.sent_at(Op::Release);
    assert_eq!(releases[2] - releases[1], MS(60));
}

/// A claim that the store has already deleted needs no cleanup.
#[tokio::test(start_paused = true)]
async fn close_does_not_wait_for_a_deleted_claim() {
    let memory = TestLock::new();
    let guard = memory.acquire(Request::new("k").ttl(MS(3000))).await.unwrap();
    memory.force_release(guard.key(), Which::Whoever).await.unwrap();
    guard.lost().await;
    assert_eq!(timed(memory.close(MS(1500))).await, (true, MS(0)));
}

/// Records whether it was dropped inside a runtime, as a contender with connections must be.
#[derive(Debug)]
struct DropProbe(Box<dyn Contender>, Arc<AtomicBool>);

impl Drop for DropProbe {
    fn drop(&mut self) {
        self.1.store(tokio::runtime::Handle::try_current().is_ok(), Ordering::Release);
    }
}

impl ClaimOps for DropProbe {
    fn claim(&self) -> &Claim {
        self.0.claim()
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        self.0.attempt(stage, deadline).await
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        self.0.renew(deadline).await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        self.0.release(deadline).await
    }
}

#[test]
fn a_contender_is_dropped_in_a_runtime_even_if_the_caller_has_none() {
    let mut context = Context::from_waker(Waker::noop());
    let memory = Memory::new();
    let in_runtime = Arc::new(AtomicBool::new(false));
    let mut acquire = || {
        let probe = |claim| DropProbe(memory.contend(claim), Arc::clone(&in_runtime));
        let request = Request::new("k").timeout(Duration::ZERO);
        let mut acquire = memory.core().acquire(request, |claim| probe(claim).into_contender());
        std::pin::Pin::new(&mut acquire).poll(&mut context)
    };
    let holder = acquire();
    assert!(matches!(holder, std::task::Poll::Ready(Ok(_))), "{holder:?}");
    assert!(matches!(acquire(), std::task::Poll::Ready(Err(_))), "the key should be busy");
    assert!(in_runtime.load(Ordering::Acquire));
}
