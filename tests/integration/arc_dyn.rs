//! `Arc<dyn DistributedLock>` is a `DistributedLock`.

use std::sync::Arc;

use lockkit::{DistributedLock, Key, LockExt, Memory, Observer};

#[tokio::test]
async fn it_is_accepted_as_a_lock_and_its_observer_keeps_its_type() {
    async fn acquire(lock: impl DistributedLock) -> lockkit::Guard {
        lock.acquire("k").await.unwrap()
    }
    let lock: Arc<dyn DistributedLock> = Arc::new(Memory::new());
    let guard = acquire(Arc::clone(&lock)).await;

    let key = Key::new("k").unwrap();
    let observers: [Observer<'_, dyn DistributedLock>; 2] =
        [lock.observe(key.clone()), (*lock).observe(key)];
    for mut observer in observers {
        assert_eq!(observer.next().await.unwrap().unwrap().token, Some(guard.token()));
    }
}
