//! Killed connections, paused and restarted servers, and interrupted operations.

use std::time::{Duration, Instant};

use conformance_tests::eventually;
use conformance_tests::is_on_time;
use conformance_tests::servers::{Data, Postgres};
use lockkit_core::{DistributedLock, Error, LockExt, Request};

use crate::common::server::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_and_waiters_survive_killed_connections() {
    for db in Db::start_both() {
        for (strategy, _) in LEASE_STRATEGIES {
            let a = db.client(&format!("strategy={strategy}&ttl=3s"));
            let b = db.client(&format!("strategy={strategy}&ttl=3s"));
            let held = grant(&a, KEY).await;
            let waiting = tokio::spawn(b.acquire(generous_request(KEY)));
            eventually(SHORT_TIMEOUT * 5, "the waiter is queued", || b.core().waiting() == 1).await;
            // Continue for longer than the TTL, so that renewals must succeed on new connections.
            let start = Instant::now();
            while start.elapsed() < Duration::from_secs(4) {
                db.kill_all_connections();
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
            assert!(held.is_held(), "{strategy}: {:?}", held.loss());
            let fence = held.fence().unwrap();
            db.kill_all_connections();
            held.release().await.unwrap();
            let next = waiting.await.unwrap().unwrap();
            assert!(next.fence().unwrap() > fence);
            next.release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_pause_ends_the_lock_only_when_the_lease_expires() {
    for db in Db::start_both() {
        for (strategy, _) in LEASE_STRATEGIES {
            let lock = db.client(&format!("strategy={strategy}&ttl=3s"));
            let held = hold(&lock, KEY).await;
            db.process().stop().unwrap();
            tokio::time::sleep(Duration::from_millis(1200)).await;
            db.process().resume().unwrap();
            tokio::time::sleep(Duration::from_secs(2)).await;
            assert!(held.is_held(), "{strategy}: {:?}", held.loss());
            db.process().stop().unwrap();
            assert_lost_within(&held, Duration::from_secs(3)).await;
            // An acquire still respects its timeout while the server is paused.
            let start = Instant::now();
            let timeout = Duration::from_millis(500);
            let error = lock.acquire(Request::new("other").timeout(timeout)).await.unwrap_err();
            assert!(is_on_time(start.elapsed(), timeout + SHORT_TIMEOUT), "{:?}", start.elapsed());
            assert_eq!(error.reason(), "unavailable", "{error}");
            db.process().resume().unwrap();
            grant(&lock, KEY).await.release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_and_fencing_tokens_survive_a_crash() {
    for db in Db::start_durable() {
        let mut held = Vec::new();
        for (strategy, _) in LEASE_STRATEGIES {
            let lock = db.client(&format!("strategy={strategy}&ttl=120s"));
            let before = grant(&lock, "before").await;
            let fence = before.fence().unwrap();
            before.release().await.unwrap();
            held.push((strategy, grant(&lock, KEY).await, lock, fence));
        }
        db.process().kill().unwrap();
        db.process().start_again(Data::Kept).unwrap();
        for (strategy, held, lock, fence) in held {
            let other = db.client(&format!("strategy={strategy}"));
            assert!(
                other.try_acquire(generous_request(KEY)).await.unwrap().is_none(),
                "{strategy}"
            );
            assert!(held.is_held());
            held.release().await.unwrap();
            grant(&other, KEY).await.release().await.unwrap();
            let again = grant(&lock, "before").await;
            assert!(again.fence().unwrap() > fence, "{strategy}");
            again.release().await.unwrap();
        }
    }
}

/// On PostgreSQL a release commits asynchronously, so a crash can undo it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_lost_in_a_crash_blocks_the_key_for_at_most_one_ttl() {
    for db in Db::start_durable() {
        for (strategy, _) in LEASE_STRATEGIES {
            let lock = db.client(&format!("strategy={strategy}&ttl=3s"));
            let held = grant(&lock, KEY).await;
            let fence = held.fence();
            held.release().await.unwrap();
            db.process().kill().unwrap();
            db.process().start_again(Data::Kept).unwrap();
            let other = db.client(&format!("strategy={strategy}"));
            let start = Instant::now();
            let next = grant(&other, KEY).await;
            let took = start.elapsed();
            assert!(is_on_time(took, Duration::from_secs(3) + SHORT_TIMEOUT), "{took:?}");
            assert!(next.fence() > fence, "{strategy}");
            next.release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waits_and_releases_complete_after_a_restart() {
    for db in Db::start_durable() {
        for (strategy, _) in LEASE_STRATEGIES {
            let client = || db.client(&format!("strategy={strategy}&ttl=120s"));
            let holder = client();
            let waiter = client();
            let held = hold(&holder, KEY).await;
            let fence = held.fence();
            let waiting = tokio::spawn(waiter.acquire(generous_request(KEY).wait_forever()));
            eventually(SHORT_TIMEOUT * 5, "the waiter is queued", || waiter.core().waiting() == 1)
                .await;
            db.process().kill().unwrap();
            let releasing = tokio::spawn(async move { held.release().await });
            db.process().start_again(Data::Kept).unwrap();
            let released = releasing.await.unwrap();
            let outcome = released.as_ref().map_or_else(Error::reason, |()| "ok");
            assert!(["ok", "unavailable"].contains(&outcome), "{strategy}: {released:?}");
            // A failed release is retried in the background, so the key is free before the TTL
            // ends.
            let next = tokio::time::timeout(SHORT_TIMEOUT * 30, waiting)
                .await
                .expect("the key should be free");
            let next = next.unwrap().unwrap();
            assert!(next.fence() > fence, "{strategy}");
            next.release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_futures_leave_no_transaction_and_no_claim() {
    for db in Db::start_both() {
        for (strategy, table) in LEASE_STRATEGIES {
            let lock = db.client(&format!("strategy={strategy}&pool=2"));
            grant(&lock, KEY).await.release().await.unwrap();
            for n in 0..300 {
                let acquire = lock.acquire(generous_request(KEY));
                let time = Duration::from_micros(n * 10);
                if let Ok(granted) = tokio::time::timeout(time, acquire).await {
                    drop(granted.unwrap());
                }
            }
            let next = grant(&lock, KEY).await;
            let rival = db.client(&format!("strategy={strategy}"));
            assert!(
                rival.try_acquire(generous_request(KEY)).await.unwrap().is_none(),
                "two holders"
            );
            next.release().await.unwrap();
            assert!(lock.close(Duration::from_secs(5)).await);
            let count_live_claims = format!("SELECT count(*) FROM {table} WHERE ends > 0");
            eventually(SHORT_TIMEOUT * 10, "no claim is left", || {
                db.sql(&count_live_claims) == ["0"]
            })
            .await;
            eventually(SHORT_TIMEOUT * 10, "no transaction is open", || {
                db.open_transactions() == 0
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_schema_creation_is_completed() {
    let db = Db::Postgres(Postgres::start().unwrap());
    db.sql("CREATE FUNCTION fail() RETURNS event_trigger AS 'BEGIN RAISE ''injected''; END' LANGUAGE plpgsql");
    for (n, strategy) in ["table", "for-update", "advisory"].into_iter().enumerate() {
        for object in ["table", "sequence"] {
            let params = format!("strategy={strategy}&table=no_{object}_{n}");
            db.sql(&format!(
                "CREATE EVENT TRIGGER fail ON ddl_command_start WHEN TAG IN ('create {object}') \
                 EXECUTE FUNCTION fail()"
            ));
            let error = db.client(&params).try_acquire(KEY).await.unwrap_err();
            assert!(error.to_string().contains("injected"), "{params}: {error}");
            db.sql("DROP EVENT TRIGGER fail");
            grant(&db.client(&params), KEY).await.release().await.unwrap();
        }
    }
}
