//! Steps and drift of the server's clock, which determines when leases expire.

use std::time::{Duration, Instant};

use conformance_tests::servers::{MariaDb, Postgres};
use conformance_tests::stall_time;
use lockkit_core::{DistributedLock, LockExt, Request};

use crate::common::server::*;

const HOUR: i64 = 3600;

fn servers_with_adjustable_clocks() -> [Db; 2] {
    [
        Db::Postgres(Postgres::builder().own_clock().start().unwrap()),
        Db::MariaDb(MariaDb::builder().own_clock().start().unwrap()),
    ]
}

fn open(db: &Db, strategy: &str) -> lockkit_sql::SqlLock {
    db.client(&format!("strategy={strategy}&ttl=6s&op_timeout=2s"))
}

/// A documented exception to mutual exclusion: two holders overlap until the older one next renews.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forward_step_frees_the_key_and_the_next_renewal_reports_the_loss() {
    for server in servers_with_adjustable_clocks() {
        for (n, (strategy, _)) in (1..).zip(LEASE_STRATEGIES) {
            let lock = open(&server, strategy);
            let other = open(&server, strategy);
            let held = hold(&lock, KEY).await;
            assert!(
                other.try_acquire(generous_request(KEY)).await.unwrap().is_none(),
                "{strategy}"
            );
            server.clock().set(n * HOUR).unwrap();
            let next = hold(&other, KEY).await;
            let renewal_interval = Duration::from_secs(2);
            let lost = tokio::time::timeout(renewal_interval + SHORT_TIMEOUT, held.lost()).await;
            lost.unwrap_or_else(|_| {
                panic!("{strategy}: no loss reported within a third of the TTL")
            });
            assert!(held.release().await.unwrap_err().is_lost(), "{strategy}");
            assert!(next.fence() > held.fence(), "{strategy}: the fencing token did not increase");
            assert!(next.is_held(), "{strategy}");
            next.release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backward_step_preserves_locks_and_fencing_token_order() {
    for server in servers_with_adjustable_clocks() {
        for (n, (strategy, _)) in (1..).zip(LEASE_STRATEGIES) {
            let lock = open(&server, strategy);
            let other = open(&server, strategy);
            let held = hold(&lock, KEY).await;
            server.clock().set(-n * HOUR).unwrap();
            // Outlasting the TTL proves that a renewal succeeded after the step.
            let lost = tokio::time::timeout(Duration::from_secs(7), held.lost()).await;
            assert!(lost.is_err(), "{strategy}: {lost:?}");
            // Connect first, so that the acquire gets a response before it times out.
            other.ping().await.unwrap();
            let busy = other.acquire(Request::new(KEY).timeout(SHORT_TIMEOUT)).await;
            assert_eq!(busy.unwrap_err().reason(), "timeout", "{strategy}");
            held.release().await.unwrap();
            let next = hold(&other, KEY).await;
            assert!(next.fence() > held.fence(), "{strategy}");
            next.release().await.unwrap();
        }
    }
}

/// A drift of 30% is far beyond that of real hardware.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_survive_clock_drift() {
    for server in servers_with_adjustable_clocks() {
        let (strategy, _) = LEASE_STRATEGIES[0];
        let lock = open(&server, strategy);
        let other = open(&server, strategy);
        let held = hold(&lock, KEY).await;
        let mut waiting = tokio::spawn(other.acquire(Request::new(KEY).wait_forever()));
        for rate in [0.3, -0.3] {
            // Longer than the TTL, by either clock.
            let drift = || server.clock().drift(rate, Duration::from_secs(9));
            tokio::task::block_in_place(drift).unwrap();
            assert!(held.is_held(), "lock lost at drift rate {rate}: {:?}", held.loss());
            let rival = tokio::time::timeout(Duration::ZERO, &mut waiting).await;
            assert!(rival.is_err(), "two holders at drift rate {rate}");
        }
        held.release().await.unwrap();
        let start = Instant::now();
        let next = tokio::time::timeout(SHORT_TIMEOUT * 20, waiting)
            .await
            .expect("the key should be free");
        let took = start.elapsed();
        assert!(
            took < SHORT_TIMEOUT * 3 + stall_time(took),
            "freed only by expiry, after {took:?}"
        );
        next.unwrap().unwrap().release().await.unwrap();
    }
}
