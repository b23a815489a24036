//! A backend that yields before it releases, and whose renewals hang and panic when cancelled.

use std::future::{pending, poll_fn};
use std::task::Poll;

use lockkit_core::testing::TestLock;
use lockkit_core::{
    Attempt, Claim, ClaimOps, Contender, Deadline, DistributedLock, Guard, LockExt, Memory,
    Released, Renewal, Request, Result, Stage,
};

use crate::common::MS;

#[derive(Debug)]
struct Unusual(Box<dyn Contender>);

struct PanicOnDrop;

impl Drop for PanicOnDrop {
    fn drop(&mut self) {
        panic!("deliberate panic in a destructor");
    }
}

impl ClaimOps for Unusual {
    fn claim(&self) -> &Claim {
        self.0.claim()
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        self.0.attempt(stage, deadline).await
    }

    async fn renew(&mut self, _: Deadline) -> Result<Renewal> {
        let _guard = PanicOnDrop;
        pending().await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        let mut yielded = false;
        poll_fn(|cx| {
            cx.waker().wake_by_ref();
            if std::mem::replace(&mut yielded, true) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        self.0.release(deadline).await
    }
}

async fn acquire(memory: &dyn DistributedLock, request: Request) -> Guard {
    memory
        .core()
        .acquire(request, |claim| Unusual(memory.contend(claim)).into_contender())
        .await
        .unwrap()
}

/// The number of guards exceeds tokio's cooperative budget.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn dropped_guards_are_released_before_the_task_yields() {
    let remaining = tokio::spawn(async {
        let memory = Memory::new();
        let mut guards = Vec::new();
        for n in 0..300 {
            guards.push(acquire(&memory, Request::new(n.to_string())).await);
        }
        assert_eq!(memory.entries(), 300);
        drop(guards);
        memory.entries()
    });
    // If the thread is preempted during a drop, that release is handed off instead.
    assert!(remaining.await.unwrap() < 5);
}

#[tokio::test(start_paused = true)]
async fn a_panic_while_cancelling_a_request_does_not_block_clean_up() {
    let memory = TestLock::new();
    let guard = acquire(&memory, Request::new("k").ttl(MS(600))).await;
    guard.lost().await;
    assert!(memory.close(MS(10_000)).await);
}
