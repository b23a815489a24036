//! The baseline operation (`Baseline::of`) that benchmarks compare locks against.

use std::time::Duration;

use lockkit_core::Baseline;

use crate::cases::case::case_group;
use crate::fixture::check::{must_acquire, release};
use crate::fixture::context::Test;
use crate::fixture::eventually::eventually;

case_group! { "baseline";
    leaves_the_key_free;
    cleans_up_when_cancelled;
}

/// Runs the operation repeatedly on two keys concurrently. The leak check verifies that the store
/// is empty afterwards.
async fn leaves_the_key_free(t: Test) {
    let client = t.client().await;
    let cycles = |key: String| {
        let client = client.clone();
        async move {
            for _ in 0..3 {
                Baseline::of(&client, &key).await.expect("the baseline operation failed");
            }
        }
    };
    let a = t.key("a");
    let b = t.key("b");
    tokio::join!(cycles(a.clone()), cycles(b.clone()));
    for key in [a, b] {
        release(&must_acquire(&*client, t.request(&key)).await).await;
    }
}

const CLEANUP_LIMIT: Duration = Duration::from_secs(5);

/// The timeouts vary so that the cancellation interrupts different requests.
async fn cleans_up_when_cancelled(t: Test) {
    let client = t.client().await;
    let key = t.key("a");
    Baseline::of(&client, &key).await.expect("the baseline operation failed");
    for micros in [1, 100, 300, 1_000, 3_000] {
        let bare = Baseline::of(&client, &key);
        let _ = tokio::time::timeout(Duration::from_micros(micros), bare).await;
        eventually(CLEANUP_LIMIT, "cleanup finishes", || client.core().cleaning_up() == 0).await;
        release(&must_acquire(&*client, t.request(&key)).await).await;
    }
}
