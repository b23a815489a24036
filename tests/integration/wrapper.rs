//! A wrapper that forwards `admin` has every operation, also around a client without a server of its own.

use std::sync::Arc;
use std::time::Duration;

use lockkit::backend::{Admin, Claim, Contender, Core};
use lockkit::{DistributedLock, Error, JobOutcome, LockExt, Which};

#[derive(Debug)]
struct Wrapper(Arc<dyn DistributedLock>);

impl DistributedLock for Wrapper {
    fn core(&self) -> &Core {
        self.0.core()
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        self.0.contend(claim)
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        self.0.admin()
    }
}

async fn check(lock: Wrapper) {
    lock.ping().await.unwrap();
    let job = || lock.once_per("job", Duration::from_hours(1), |_| async { Ok::<_, Error>(()) });
    assert_eq!(job().await.unwrap(), JobOutcome::Ran(()));
    assert!(matches!(job().await.unwrap(), JobOutcome::AlreadyDone { .. }));
    assert_eq!(lock.jobs("").await.unwrap().len(), 1);

    let guard = lock.acquire("k").await.unwrap();
    assert_eq!(lock.inspect(guard.key()).await.unwrap().unwrap().fence, guard.fence());
    assert!(lock.force_release(guard.key(), Which::Fence(guard.fence().unwrap())).await.unwrap());
}

#[tokio::test]
async fn around_memory_and_a_migration() {
    for url in ["memory:wrapped?fence_offset=100", "migrate:memory:wrapped-old|memory:wrapped-new"]
    {
        check(Wrapper(lockkit::connect(url).await.unwrap())).await;
    }
}

#[cfg(feature = "testing")]
#[tokio::test(start_paused = true)]
async fn around_a_test_lock_without_advancing_its_clock() {
    let started = tokio::time::Instant::now();
    check(Wrapper(Arc::new(lockkit::testing::TestLock::new()))).await;
    assert_eq!(started.elapsed(), Duration::ZERO);
}
