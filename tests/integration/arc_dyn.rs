//! `Arc<dyn DistributedLock>` is a `DistributedLock`.

use std::sync::Arc;

use lockkit::{DistributedLock, LockExt, Memory};

#[tokio::test]
async fn it_is_accepted_as_a_lock() {
    async fn acquire(lock: impl DistributedLock) -> lockkit::Guard {
        lock.acquire("k").await.unwrap()
    }
    let lock: Arc<dyn DistributedLock> = Arc::new(Memory::new());
    let guard = acquire(Arc::clone(&lock)).await;

    assert_eq!(lock.observe("k").next().await.unwrap().unwrap().token, Some(guard.token()));
}
