//! Session-based leases, as with etcd, ZooKeeper and database connections. Several claims share a
//! lease, which cannot outlive the process. The simulated leases are valid for two thirds of the
//! TTL.

use std::sync::Arc;

use crate::common::{MS, assert_no_holders, timed};
use conformance_tests::faulty::{Fault, Faulty, Op};
use lockkit_core::testing::TestLock;
use lockkit_core::{
    Attempt, Claim, ClaimOps, Contender, Core, Deadline, DistributedLock, EventKind, Lease,
    LockExt, LossReason, Released, Renewal, Request, Result, SharedLease, Stage, Which,
};

/// The in-memory backend with all claims attached to one session.
#[derive(Debug)]
struct Sessions {
    memory: TestLock,
    session: SharedLease,
}

impl Sessions {
    fn new() -> Self {
        Self { memory: TestLock::new(), session: SharedLease::new() }
    }
}

impl DistributedLock for Sessions {
    fn core(&self) -> &Core {
        self.memory.core()
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        OnSession { inner: self.memory.contend(claim), session: self.session.clone() }
            .into_contender()
    }
}

#[derive(Debug)]
struct OnSession {
    inner: Box<dyn Contender>,
    session: SharedLease,
}

impl OnSession {
    fn on_session(&self, lease: Lease) -> Lease {
        let validity = lease.ttl * 2 / 3;
        lease.with_validity(validity).on(self.session.clone())
    }
}

impl ClaimOps for OnSession {
    fn claim(&self) -> &Claim {
        self.inner.claim()
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        Ok(match self.inner.attempt(stage, deadline).await? {
            Attempt::Granted { fence, lease } => {
                Attempt::Granted { fence, lease: self.on_session(lease) }
            }
            busy @ Attempt::Busy { .. } => busy,
        })
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        Ok(match self.inner.renew(deadline).await? {
            Renewal::Extended(lease) => Renewal::Extended(self.on_session(lease)),
            Renewal::Gone => Renewal::Gone,
        })
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        self.inner.release(deadline).await
    }
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_session_ends_its_claims_and_no_others() {
    let lock = Sessions::new();
    let other = Sessions { memory: lock.memory.another_client(), session: SharedLease::new() };
    let a = lock.acquire("a").await.unwrap();
    let b = lock.acquire("b").await.unwrap();
    let released = lock.acquire("c").await.unwrap();
    released.release().await.unwrap();
    let elsewhere = other.acquire("d").await.unwrap();
    assert_eq!(lock.session.claims(), 2);

    lock.session.end("the server expired it");
    assert!(!a.is_held() && !b.is_held() && elsewhere.is_held());
    for guard in [&a, &b] {
        let LossReason::SessionEnded { detail } = guard.lost().await.reason else {
            panic!("expected `SessionEnded`");
        };
        assert_eq!(&*detail, "the server expired it");
        assert!(guard.release().await.unwrap_err().is_lost());
    }
    assert!(released.loss().is_none());

    let late = lock.acquire("e").await.unwrap();
    assert!(!late.is_held(), "granted on a session that had ended");
}

#[tokio::test(start_paused = true)]
async fn renewals_keep_a_claim_on_its_session() {
    let lock = Sessions::new();
    let mut events = lock.core().events();
    let guard = lock.acquire(Request::new("a").ttl(MS(3000))).await.unwrap();
    while !matches!(events.recv().await.unwrap().kind, EventKind::Renewed) {}
    assert!(guard.is_held());
    assert_eq!(lock.session.claims(), 1);
    lock.session.end("closed");
    assert!(!guard.is_held());
}

#[tokio::test(start_paused = true)]
async fn the_lease_validity_limits_the_deadline() {
    let lock = Sessions::new();
    let request = || Request::new("a").ttl(MS(3000));
    let guard = lock.acquire(request().renew(false)).await.unwrap();
    assert_eq!(guard.remaining(), MS(2000));
    assert_eq!(timed(guard.lost()).await.1, MS(2000));
    assert!(lock.try_acquire(request()).await.unwrap().is_none(), "the store's lease ended early");
    let renewed = lock.acquire(request()).await.unwrap();
    tokio::time::sleep(MS(2500)).await;
    assert!(renewed.is_held());
}

#[tokio::test(start_paused = true)]
async fn the_client_enforces_min_hold_if_the_store_cannot() {
    let lock = Sessions::new();
    let request = || Request::new("a").ttl(MS(3000)).min_hold(MS(4000));
    let start = tokio::time::Instant::now();
    let guard = lock.acquire(request()).await.unwrap();
    guard.release().await.unwrap();
    assert!(!guard.is_held());
    guard.release().await.unwrap();
    assert!(lock.try_acquire("a").await.unwrap().is_none());
    assert!(!lock.close(MS(50)).await, "closed before `min_hold` elapsed");
    assert!(lock.close(MS(9000)).await);
    assert_eq!(start.elapsed(), MS(4000));
    assert_no_holders(&lock.memory).await;
}

#[tokio::test(start_paused = true)]
async fn min_hold_counts_when_the_guard_is_dropped() {
    let lock = Sessions::new();
    drop(lock.acquire(Request::new("a").min_hold(MS(800))).await.unwrap());
    assert!(lock.try_acquire("a").await.unwrap().is_none());
    let (next, took) = timed(lock.memory.another_client().acquire("a")).await;
    drop(next.expect("the key should be free after `min_hold`"));
    assert_eq!(took, MS(800));
}

#[tokio::test(start_paused = true)]
async fn a_release_names_the_session_only_if_the_claim_ended_with_it() {
    for (is_deleted, ends, expected) in
        [(true, true, Some("session_ended")), (true, false, Some("gone")), (false, true, None)]
    {
        let lock = Arc::new(Sessions::new());
        let faulty = Faulty::new(Arc::<Sessions>::clone(&lock));
        let guard = faulty.acquire("a").await.unwrap();
        faulty.next(Op::Release, Fault::Delay(MS(20)));

        let (released, ()) = tokio::join!(guard.release(), async {
            tokio::time::sleep(MS(10)).await;
            if is_deleted {
                assert!(lock.memory.force_release(guard.key(), Which::Whoever).await.unwrap());
            }
            if ends {
                lock.session.end("closed");
            }
        });
        assert_eq!(released.is_err(), is_deleted);
        assert_eq!(guard.loss().map(|lost| lost.reason.reason()), expected);
    }
}
