//! Fencing tokens increase without a persistent counter.

use std::collections::BTreeSet;
use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::Redis;

use crate::helpers::single_server::*;

const NAME: &str = "order:lock:1001";

/// Mixes in failed attempts, expired claims and deletions of the key, which is a plain lock's only
/// state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fencing_tokens_increase_across_expiry_and_deletion() {
    for params in ["", "fair=true", "layout=hash"] {
        let server = Redis::start().unwrap();
        let one = client(&server, params);
        let two = client(&server, params);
        let mut last = 0;
        let mut tokens = BTreeSet::new();
        for n in 0..1_000 {
            let (lock, rival) = if n % 2 == 0 { (&one, &two) } else { (&two, &one) };
            let expires = n % 100 == 99;
            let request = if expires { short_request(NAME, 100) } else { long_lived(NAME) };
            let guard = must_acquire(lock, request).await;
            let fence = guard.fence().expect("a fencing token");
            assert!(fence > last, "{params}: claim {n} has fencing token {fence} after {last}");
            assert!(tokens.insert(guard.token().to_string()), "{params}: duplicate claim token");
            last = fence;
            if n % 10 == 3 {
                assert_busy(rival, long_lived(NAME), "held").await;
            }
            if expires {
                let lost =
                    strictly_within(Duration::from_secs(1), "the lease expires", guard.lost());
                lost.await;
                std::mem::forget(guard);
            } else if n % 50 == 25 {
                run_command(&server, &["DEL", &format!("lockkit:{NAME}")]);
                assert!(guard.release().await.unwrap_err().is_lost(), "{params}: it was deleted");
            } else {
                guard.release().await.unwrap();
            }
        }
        // The key expires slightly later than the holder's lease.
        eventually(TEST_TIMEOUT, "no counter is kept", || crate::helpers::keys(&server).is_empty())
            .await;
    }
}

#[tokio::test]
async fn fencing_tokens_increase_across_a_flush() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "stored_reentrancy=true");
    let mut last = None;
    let permit = long_lived(NAME).permit(2.try_into().unwrap());
    for request in [
        long_lived(NAME),
        long_lived(NAME).shared(),
        long_lived(NAME).owner("job"),
        permit,
        long_lived(NAME),
    ] {
        let guard = must_acquire(&lock, request).await;
        assert!(guard.fence() > last);
        last = guard.fence();
        run_command(&server, &["FLUSHALL"]);
    }
}
