//! A pool's waiter on a slow or failing store.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use conformance_tests::faulty::{Fault, Faulty, Op};
use lockkit_core::testing::core_on_clock_of;
use lockkit_core::{
    Attempt, Claim, ClaimOps, Contender, Core, Deadline, DistributedLock, Error, LeaseKind,
    LockExt, Released, Renewal, Request, Result, Settings, Stage, Wake, Watched,
};
use tokio::time::sleep;

use crate::common::{Fixture, MS, fixture, timed};

const TRY: Op = Op::Attempt(Stage::Try);

/// A backend with connection-held locks, whose waiters poll.
#[derive(Debug)]
struct ConnectionHeld {
    core: Core,
    store: Arc<Faulty>,
}

impl ConnectionHeld {
    fn new(fixture: &Fixture) -> Self {
        let store = Arc::clone(&fixture.faulty);
        let mut capabilities = store.core().capabilities().clone();
        capabilities.lease = LeaseKind::Connection;
        Self { core: core_on_clock_of(store.core(), capabilities, Settings::default()), store }
    }
}

impl DistributedLock for ConnectionHeld {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        self.store.contend(claim)
    }
}

fn pool() -> [Request; 2] {
    ["a", "b"].map(|key| Request::new(key).timeout(MS(20_000)))
}

#[tokio::test(start_paused = true)]
async fn a_slow_store_takes_one_attempt_and_leaves_op_timeout_unchanged() {
    let fixture = fixture();
    let lock = ConnectionHeld::new(&fixture);
    fixture.faulty.every(TRY, Fault::Delay(MS(3000)));
    let guard = lock.any(pool()).await.unwrap();
    assert_eq!(fixture.faulty.count(TRY), 1);

    fixture.faulty.next(Op::Release, Fault::Hang);
    let (released, took) = timed(guard.release()).await;
    assert!(released.is_err());
    assert_eq!(took, lock.core.op_timeout());
}

#[tokio::test(start_paused = true)]
async fn a_try_on_a_dead_connection_is_repeated() {
    let fixture = fixture();
    fixture.faulty.next(TRY, Fault::Hang);
    let _guard = ConnectionHeld::new(&fixture).any(pool()).await.unwrap();
    assert_eq!(fixture.faulty.count(TRY), 2);
}

#[tokio::test(start_paused = true)]
async fn a_pool_is_busy_only_while_its_store_responds() {
    for (fault, reason) in [
        (Fault::Delay(MS(10)), "timeout"),
        (Fault::Delay(MS(3000)), "timeout"),
        (Fault::Hang, "unavailable"),
        (Fault::Refuse, "unavailable"),
    ] {
        let fixture = fixture();
        let lock = ConnectionHeld::new(&fixture);
        let _held = fixture.other.all(pool()).await.unwrap();
        let fail_later = async {
            sleep(MS(16_000)).await;
            fixture.faulty.every(TRY, fault.clone());
        };
        let (result, ()) = tokio::join!(lock.any(pool()), fail_later);
        let error = result.unwrap_err();
        assert_eq!(error.reason(), reason, "the wrong reason after {fault:?}: {error}");
        assert_eq!(fixture.elapsed(), MS(20_000));
    }
}

#[tokio::test(start_paused = true)]
async fn a_limit_on_attempts_ends_the_wait() {
    for attempts in [1, 3] {
        let fixture = fixture();
        let lock = ConnectionHeld::new(&fixture);
        let _held = fixture.other.all(pool()).await.unwrap();
        let limited = pool().map(|request| request.attempts(NonZeroU32::new(attempts).unwrap()));
        assert!(lock.any(limited.clone()).await.unwrap_err().is_busy());
        assert_eq!(fixture.faulty.count(TRY), attempts as usize * 2, "the limit was ignored");

        fixture.faulty.every(TRY, Fault::Refuse);
        let error = lock.any(limited).await.unwrap_err();
        assert!(!error.is_busy(), "{error}");
        assert_eq!(error.is_not_acquired(), attempts > 1, "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_lowest_limit_on_attempts_applies_to_every_key() {
    let fixture = fixture();
    let _held = fixture.other.all(pool()).await.unwrap();
    let [a, b] = pool();
    let mixed = [a, b.attempts(NonZeroU32::new(3).unwrap())];
    let polled = ConnectionHeld::new(&fixture).any(mixed.clone()).await;
    let waited = fixture.faulty.any(mixed).await;
    for result in [polled, waited] {
        let Err(Error::NotAcquired(error)) = result else { panic!("{result:?}") };
        assert_eq!(error.attempts, 3, "the limit was ignored");
    }
}

/// A backend whose keys are all busy. Its watches take `latency`, except the first of each key.
#[derive(Debug)]
struct SlowWatches {
    core: Core,
    latency: Duration,
}

#[derive(Debug)]
struct BusyKey {
    claim: Claim,
    latency: Duration,
    was_read: bool,
}

impl DistributedLock for SlowWatches {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        BusyKey { claim, latency: self.latency, was_read: false }.into_contender()
    }
}

impl ClaimOps for BusyKey {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, _: Stage, _: Deadline) -> Result<Attempt> {
        Ok(Attempt::Busy { wake: Wake::never(), holder: None, free_in: None })
    }

    async fn renew(&mut self, _: Deadline) -> Result<Renewal> {
        unreachable!("no key is granted")
    }

    async fn release(&mut self, _: Deadline) -> Result<Released> {
        Ok(Released::NotFound)
    }

    async fn watch(&mut self, _: Deadline) -> Result<Watched> {
        if std::mem::replace(&mut self.was_read, true) {
            sleep(self.latency).await;
        }
        Ok(Watched::Busy { wake: Wake::never(), holder: None, free_in: None })
    }
}

#[tokio::test(start_paused = true)]
async fn a_pool_is_not_busy_while_the_read_of_a_key_is_overdue() {
    for (latency, reason) in [(MS(500), "timeout"), (MS(25_000), "unavailable")] {
        let fixture = fixture();
        let store = fixture.faulty.core();
        let core = core_on_clock_of(store, store.capabilities().clone(), Settings::default());
        let error = SlowWatches { core, latency }.any(pool()).await.unwrap_err();
        assert_eq!(error.reason(), reason, "the wrong reason with reads of {latency:?}: {error}");
    }
}
