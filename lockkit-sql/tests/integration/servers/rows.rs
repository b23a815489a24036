//! Rows of the lock tables: cleanup, manual edits and concurrent updates.

use std::num::NonZeroU32;
use std::time::Duration;

use conformance_tests::eventually;
use lockkit_core::{DistributedLock, Key, LockExt, LossReason};

use crate::common::server::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unused_rows_are_swept() {
    for db in Db::start_both() {
        let lock = db.client("");
        let mut tasks = tokio::task::JoinSet::new();
        for n in 0..100 {
            let acquire = lock.acquire(contended_request(&format!("name:{n}")));
            tasks.spawn(async move { acquire.await.unwrap().release().await });
        }
        tasks.join_all().await.into_iter().for_each(|released| released.unwrap());
        let held = grant(&lock, KEY).await;
        // Age the rows by a minute, so that the sweep deletes the unused ones.
        db.sql("UPDATE lockkit_claims SET since = since - 60000000");
        let other = db.client("");
        grant(&other, "one more").await.release().await.unwrap();
        let rows =
            || db.sql("SELECT count(*) FROM lockkit_claims").join("").parse::<u32>().unwrap();
        eventually(SHORT_TIMEOUT * 5, "only two rows are left", || rows() <= 2).await;
        let fence = held.fence().unwrap();
        held.release().await.unwrap();
        db.sql("DELETE FROM lockkit_claims");
        let next = grant(&lock, KEY).await;
        assert!(next.fence().unwrap() > fence, "the fencing token did not increase");
        next.release().await.unwrap();
        db.sql("DELETE FROM lockkit_claims");
        assert!(lock.try_acquire(KEY).await.unwrap().is_some(), "the row was not recreated");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_rows_ends_the_lock_and_frees_the_key() {
    for db in Db::start_both() {
        for (strategy, table) in LEASE_STRATEGIES {
            let lock = db.client(&format!("strategy={strategy}&ttl=3s"));
            let held = grant(&lock, KEY).await;
            db.sql(&format!("DELETE FROM {table}"));
            let next = grant(&db.client(&format!("strategy={strategy}")), KEY).await;
            let lost = tokio::time::timeout(Duration::from_secs(2), held.lost()).await.unwrap();
            assert!(matches!(lost.reason, LossReason::Gone), "{lost:?}");
            assert!(held.release().await.unwrap_err().is_lost());
            assert!(next.fence().unwrap() > held.fence().unwrap(), "{strategy}");
            next.release().await.unwrap();
            db.sql(&format!("DROP TABLE {table}"));
            grant(&lock, KEY).await.release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_rows_cause_no_panic_or_second_holder() {
    for db in Db::start_both() {
        let lock = db.client("");
        grant(&lock, KEY).await.release().await.unwrap();
        let far_future = "9999999999999999";
        for claims in ["", "nonsense", ";;;", "a b c d e;", "x 99 1 1 zz;"] {
            db.sql(&format!("UPDATE lockkit_claims SET claims = '{claims}', ends = {far_future}"));
            let key = Key::new(KEY).unwrap();
            assert_eq!(lock.inspect(&key).await.unwrap(), None, "{claims}");
            // A row without a valid claim does not block an acquire.
            let next = grant(&lock, KEY).await;
            assert!(db.client("").try_acquire(generous_request(KEY)).await.unwrap().is_none());
            next.release().await.unwrap();
        }
        db.sql("UPDATE lockkit_claims SET mode = -77");
        grant(&lock, KEY).await.release().await.unwrap();
    }
}

/// The grant must clear the marker that blocks new readers. A release cannot be relied on for that,
/// because with `min_hold` the claim is left to expire.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn granting_a_writer_clears_its_intent_marker() {
    for db in Db::start_both() {
        let reader = db.client("");
        let writer = db.client("");
        let read_guard = reader.shared(KEY).await.unwrap();
        let intent_marker = || db.sql("SELECT closed > 0 FROM lockkit_claims");
        let unset = intent_marker();
        let waiting = tokio::spawn(writer.acquire(generous_request(KEY)));
        eventually(SHORT_TIMEOUT * 5, "the intent marker is set", || intent_marker() != unset)
            .await;
        read_guard.release().await.unwrap();
        let write_guard = waiting.await.unwrap().unwrap();
        assert_eq!(intent_marker(), unset, "the intent marker was not cleared");
        write_guard.release().await.unwrap();
    }
}

/// Runs readers, writers and permit holders from twelve clients on two keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_modes_keep_their_limits_under_contention() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicI64, Ordering};
    for db in Db::start_both() {
        let holder_weight = Arc::new(AtomicI64::new(0));
        let permits = Arc::new(AtomicI64::new(0));
        let mut tasks = tokio::task::JoinSet::new();
        for client in 0..12 {
            let lock = db.client("pool=2&poll_min=1ms&poll_max=20ms");
            let holder_weight = Arc::clone(&holder_weight);
            let permits = Arc::clone(&permits);
            tasks.spawn(async move {
                for round in 0..25 {
                    let three = NonZeroU32::new(3).unwrap();
                    let permit =
                        lock.acquire(contended_request("permits").permit(three)).await.unwrap();
                    assert!(
                        permits.fetch_add(1, Ordering::SeqCst) < 3,
                        "exceeded the permit limit"
                    );
                    tokio::task::yield_now().await;
                    permits.fetch_sub(1, Ordering::SeqCst);
                    permit.release().await.unwrap();
                    // A writer adds 1000 to the counter and a reader adds 1.
                    let writes = (client + round) % 4 == 0;
                    let (request, weight) = match writes {
                        true => (contended_request(KEY), 1000),
                        false => (contended_request(KEY).shared(), 1),
                    };
                    let guard = lock.acquire(request).await.unwrap();
                    let others = holder_weight.fetch_add(weight, Ordering::SeqCst);
                    assert!(
                        others == 0 || !writes && others < 1000,
                        "conflicting holders: weights {others} and {weight}"
                    );
                    tokio::task::yield_now().await;
                    holder_weight.fetch_sub(weight, Ordering::SeqCst);
                    guard.release().await.unwrap();
                }
            });
        }
        tasks.join_all().await;
    }
}

/// Concurrent inserts of adjacent keys into an empty table can deadlock in the server. Callers must
/// never see that as an error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn adjacent_keys_cause_no_deadlock_errors() {
    for db in Db::start_both() {
        for (strategy, table) in LEASE_STRATEGIES {
            let lock = db.client(&format!("strategy={strategy}&pool=16"));
            grant(&lock, KEY).await.release().await.unwrap();
            for _ in 0..5 {
                db.sql(&format!("DELETE FROM {table}"));
                let mut tasks = tokio::task::JoinSet::new();
                for n in 0..32 {
                    let request = contended_request(&format!("job:{}", n % 16));
                    tasks.spawn(lock.acquire(request));
                }
                while let Some(granted) = tasks.join_next().await {
                    granted.unwrap().unwrap().release().await.unwrap();
                }
            }
        }
    }
}
