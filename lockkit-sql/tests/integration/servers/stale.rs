//! `try_acquire` on connections that fail or are scarce while a server is healthy.

use std::time::Duration;

use conformance_tests::servers::{Action, Disconnect, MariaDb, Postgres, Rule, Stale, Toward};
use futures_util::future::join_all;
use lockkit_core::{
    Attempt, Deadline, DistributedLock, Error, Guard, LockExt, Mode, Request, Stage,
};

use crate::common::claim;
use crate::common::server::*;

const TTL: Duration = Duration::from_secs(120);

/// Longer than the idle time after which the client checks a connection.
const IDLE: Duration = Duration::from_millis(1200);

fn request(key: &str) -> Request {
    Request::new(key).ttl(TTL).op_timeout(Duration::from_secs(4))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_try_whose_response_is_lost_acquires_the_key() {
    for db in Db::start_both() {
        for strategy in STRATEGIES {
            let (proxy, url) = db.start_proxy();
            let lock = client(&format!("{url}?strategy={strategy}"));
            warm_up(&lock, request(KEY)).await;
            let lose_response = Action::CutAtAnswer(Disconnect::Reset);
            let hits = proxy.rule(Rule::requests("").act(lose_response).times(1));
            let guard = lock.try_acquire(request(KEY)).await.expect(strategy).expect(strategy);
            assert_eq!(hits.count(), 1);
            guard.release().await.unwrap();
        }
    }
}

/// The proxy can only replace a response that is not encrypted.
const PLAIN_TEXT: &str = "sslmode=disable";

/// Lets a request take effect, and then reports that the server is shutting down. The client sends
/// such a request again, on another connection.
fn terminate_after_commit(db: &Db) -> Action {
    Action::ReplaceResponse(match db {
        Db::Postgres(_) => b"E\0\0\0\x1bSFATAL\0C57P01\0Mclosed\0\0",
        Db::MariaDb(_) => b"\x0f\0\0\x01\xff\x1d\x04#08S01closed",
    })
}

/// A second call waits for the release that continues in the background.
async fn release_despite_a_failure(guard: &Guard) -> Result<(), Error> {
    match guard.release().await {
        Err(Error::Unavailable(_)) => guard.release().await,
        result => result,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_write_does_not_mistake_its_first_copy_for_a_rival() {
    for db in Db::start_both() {
        // The `version` strategy reads before it writes and releases.
        for (strategy, requests_per_cycle) in [("table", 2), ("version", 3)] {
            let (proxy, url) = db.start_proxy();
            let lock = client(&format!("{url}?strategy={strategy}&{PLAIN_TEXT}"));
            for spared in 0..requests_per_cycle {
                let case = format!("{}, {strategy}, request {spared}", db.url());
                // Unlike a terminated session, the real one may still run the rest of its request,
                // and so acquire the key after the release. Each case therefore has its own key.
                let key = format!("{strategy}:{spared}");
                warm_up(&lock, request(&key)).await;
                proxy.rule(Rule::requests("").act(Action::Delay(Duration::ZERO)).times(spared));
                let hits = proxy.rule(Rule::requests("").act(terminate_after_commit(&db)).times(1));
                let guard = lock.try_acquire(request(&key)).await.expect(&case).expect(&case);
                release_despite_a_failure(&guard).await.expect(&case);
                assert_eq!(hits.count(), 1, "{case}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_try_outwaits_its_terminated_session_but_reports_a_rival() {
    for db in Db::start_both() {
        let closing_message = match db {
            Db::Postgres(_) => "X\0\0\0\x04",
            Db::MariaDb(_) => "\x01\0\0\0\x01",
        };
        for strategy in ["for-update", "advisory"] {
            let case = format!("{}, {strategy}", db.url());
            let (proxy, url) = db.start_proxy();
            let lock = client(&format!("{url}?strategy={strategy}&{PLAIN_TEXT}"));
            let rival = client(&format!("{}?strategy={strategy}", db.url()));
            let terminate = || Rule::requests("").act(terminate_after_commit(&db)).times(1);

            warm_up(&lock, request(KEY)).await;
            // The session keeps its lock for a while after it has reported its end.
            proxy.rule(
                Rule::requests(closing_message).act(Action::Delay(Duration::from_millis(200))),
            );
            let hits = proxy.rule(terminate());
            let guard = lock.try_acquire(request(KEY)).await.expect(&case).expect(&case);
            assert_eq!(hits.count(), 1, "{case}");
            guard.release().await.expect(&case);

            warm_up(&lock, request(KEY)).await;
            let held = rival.acquire(request(KEY)).await.unwrap();
            let hits = proxy.rule(terminate());
            assert!(lock.try_acquire(request(KEY)).await.expect(&case).is_none(), "{case}");
            assert_eq!(hits.count(), 1, "{case}");
            held.release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_batch_of_releases_reports_no_loss() {
    for db in Db::start_both() {
        let (proxy, url) = db.start_proxy();
        let lock = client(&format!("{url}?{PLAIN_TEXT}"));
        let mut guards = Vec::new();
        for n in 0..64 {
            guards.push(lock.acquire(request(&n.to_string())).await.unwrap());
        }
        let batch = match db {
            Db::Postgres(_) => "string_to_array",
            Db::MariaDb(_) => "SELECT HEX(name)",
        };
        let hits = proxy.rule(Rule::requests(batch).act(terminate_after_commit(&db)).times(1));
        // The releases queue up after the first ones, and so form a batch.
        proxy.delay(Toward::Client, Duration::from_millis(50));
        for released in join_all(guards.iter().map(release_despite_a_failure)).await {
            released.unwrap();
        }
        assert_eq!(hits.count(), 1);
    }
}

/// A caller of `try_acquire` would skip its work if the attempt reported a busy key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_held_by_the_claims_own_session_is_not_reported_as_busy() {
    for db in Db::start_both() {
        for strategy in ["for-update", "advisory"] {
            let (proxy, url) = db.start_proxy();
            let lock = client(&format!("{url}?strategy={strategy}"));
            warm_up(&lock, request(KEY)).await;

            let mut contender = lock.contend(claim(KEY, Mode::Exclusive, TTL));
            proxy.hold(Toward::Client);
            let first = contender.attempt(Stage::Try, Deadline::after(TTL));
            assert!(tokio::time::timeout(SHORT_TIMEOUT / 2, first).await.is_err());
            // The server does not learn that the client has closed the session.
            proxy.forget(Stale::Discard);
            proxy.pass(Toward::Client);
            let second = contender.attempt(Stage::Try, Deadline::after(SHORT_TIMEOUT)).await;
            assert!(!matches!(second, Ok(Attempt::Busy { .. })), "{strategy}");
            let error = second.unwrap_err();
            assert!(matches!(error, Error::Unavailable(_)), "{strategy}: {error}");
            assert!(error.to_string().contains("may still hold the lock"), "{strategy}: {error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_connection_to_a_slow_server_is_kept() {
    let db = Db::Postgres(Postgres::start().unwrap());
    let (proxy, url) = db.start_proxy();
    let lock = client(&url);
    lock.acquire(request(KEY)).await.unwrap().release().await.unwrap();
    tokio::time::sleep(IDLE).await;
    // The check outlasts a quarter of `op_timeout`, and no replacement can be opened.
    proxy.refuse();
    proxy.rule(Rule::requests("").act(Action::Delay(Duration::from_millis(1300))).times(1));
    lock.try_acquire(request(KEY)).await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_of_a_watermark_replaces_an_idle_connection_that_has_failed() {
    for db in Db::start_both() {
        let (proxy, url) = db.start_proxy();
        let lock = client(&format!("{url}?op_timeout=4s"));
        let read = async || lock.administer().watermark("job").await.unwrap();
        assert_eq!(read().await, 0);
        tokio::time::sleep(IDLE).await;
        assert_eq!(read().await, 0, "the table is missing");

        lock.administer().raise_watermark("job", 7).await.unwrap();
        for fault in [None, Some(Stale::Reset), Some(Stale::Discard)] {
            tokio::time::sleep(IDLE).await;
            let before = proxy.total();
            fault.into_iter().for_each(|fault| proxy.forget(fault));
            assert_eq!(read().await, 7, "{fault:?}");
            assert_eq!(proxy.total() > before, fault.is_some(), "{fault:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_that_are_only_slow_are_not_replaced() {
    const POOL: usize = 4;
    let db = Db::Postgres(Postgres::start().unwrap());
    let (proxy, url) = db.start_proxy();
    let lock = client(&format!("{url}?pool={POOL}&op_timeout=800ms"));
    let cycle = async |n: usize| {
        let request = request(&n.to_string()).timeout(TTL);
        lock.acquire(request).await.unwrap().release().await.unwrap();
    };
    join_all((0..POOL).map(cycle)).await;
    let before = proxy.total();
    // Each check outlasts a quarter of `op_timeout`.
    proxy.delay(Toward::Client, Duration::from_millis(300));
    for _ in 0..3 {
        tokio::time::sleep(IDLE).await;
        join_all((0..POOL).map(cycle)).await;
    }
    // The pool may grow to its limit, and open one more while the first checks are overdue.
    assert!(proxy.total() <= before.max(POOL as u64 + 2) + 1, "{before}, then {}", proxy.total());
}

/// The former primary no longer replicates, so it never sees the release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_demoted_primary_does_not_report_a_free_key_as_busy() {
    let old = MariaDb::builder().binary_log().start().unwrap();
    let new = old.replica().unwrap();
    let hosts = format!("mysql://root@{},{}/test", old.address(), new.address());
    let mut clients = Vec::new();
    for strategy in STRATEGIES {
        let lock = client(&format!("{hosts}?strategy={strategy}&{NO_GRACE_PERIOD}"));
        let holder = client(&format!("{hosts}?strategy={strategy}"));
        let held = holder.acquire(request(strategy)).await.unwrap();
        assert!(lock.try_acquire(request(strategy)).await.unwrap().is_none());
        clients.push((strategy, lock, held));
    }
    old.wait_until_replicated(&new).unwrap();
    old.sql("SET GLOBAL read_only = 1").unwrap();
    new.promote().unwrap();
    new.sql("DELETE FROM test.lockkit_claims; DELETE FROM test.lockkit_versions").unwrap();
    tokio::time::sleep(IDLE).await;
    for (strategy, lock, _held) in &clients {
        let guard = lock.try_acquire(request(strategy)).await.expect(strategy).expect(strategy);
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_tries_share_a_small_pool() {
    let db = Db::Postgres(Postgres::start().unwrap());
    for strategy in ["for-update", "advisory"] {
        let (proxy, url) = db.start_proxy();
        let lock = client(&format!("{url}?strategy={strategy}&pool=1"));
        let holder = db.client(&format!("strategy={strategy}"));
        let keys = ["a", "b", "c", "d"];
        let mut held = Vec::new();
        for key in keys {
            held.push(holder.acquire(request(key)).await.unwrap());
        }
        proxy.delay(Toward::Client, Duration::from_millis(40));
        let tries = keys.map(|key| lock.try_acquire(request(key).op_timeout(TTL / 6)));
        for result in join_all(tries).await {
            assert!(result.expect(strategy).is_none());
        }
    }
}
