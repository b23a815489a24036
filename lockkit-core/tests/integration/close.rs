//! What `close` does to a job. The shared suite covers the other calls.

use std::time::Duration;

use lockkit_core::testing::TestLock;
use lockkit_core::{Error, JobOutcome, LockExt};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn only_a_job_that_was_called_before_close_runs() {
    let lock = TestLock::new();
    let held = lock.another_client().acquire("early").await.unwrap();
    let job = |key| lock.once_per(key, SECOND * 3600, |_| async { Ok::<_, Error>(()) });
    let shut_down = async {
        tokio::time::sleep(SECOND).await;
        lock.close(SECOND).await;
        held.release().await.unwrap();
    };

    let (early, ()) = tokio::join!(job("early"), shut_down);
    assert_eq!(early.unwrap(), JobOutcome::Ran(()));
    assert!(job("late").await.unwrap_err().is_closed());
}
