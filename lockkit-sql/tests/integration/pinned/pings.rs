//! The pings with which a holder notices that its connection has been closed.

use std::time::{Duration, Instant};

use conformance_tests::is_on_time;
use conformance_tests::servers::{PgBouncer, Postgres, Toward, until};
use lockkit_core::{Error, Guard, LockExt, LossReason, Lost};

use super::helpers::{PINNED_STRATEGIES, WAIT_TIMEOUT, connect, request};
use crate::common::server::Db;

/// So long that no renewal is due during a test.
const LONG_TTL: Duration = Duration::from_secs(600);

#[track_caller]
fn assert_names_the_connection(lost: &Lost) {
    assert!(matches!(lost.reason, LossReason::SessionEnded { .. }), "{lost}");
    assert!(lost.to_string().contains("database connection"), "{lost}");
}

/// Checks that a connection which has just been closed ends the lock.
async fn assert_noticed(guard: &Guard) {
    let start = Instant::now();
    let lost = tokio::time::timeout(WAIT_TIMEOUT, guard.lost()).await;
    let lost = lost.expect("the closed connection was not noticed");
    assert_names_the_connection(&lost);
    assert!(is_on_time(start.elapsed(), Duration::from_millis(1200)), "{:?}", start.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_connection_is_noticed_without_a_renewal() {
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            let client = server.client(&format!("strategy={strategy}"));
            for is_renewed in [false, true] {
                let guard =
                    client.acquire(request().ttl(LONG_TTL).renew(is_renewed)).await.unwrap();
                if is_renewed {
                    guard.extend().await.unwrap();
                }
                assert!(server.kill_lock_connections() > 0);
                assert_noticed(&guard).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_or_release_names_the_closed_connection() {
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            for is_renewal in [false, true] {
                // A new client sends its first ping a second after the grant.
                let client = server.client(&format!("strategy={strategy}"));
                let guard = client.acquire(request().ttl(LONG_TTL)).await.unwrap();
                assert!(server.kill_lock_connections() > 0);
                server.wait_for_transactions_to_end();

                let result = if is_renewal { guard.extend().await } else { guard.release().await };
                let Err(Error::Lost(lost)) = result else { panic!("{strategy}: {result:?}") };
                assert_names_the_connection(&lost);
            }
        }
    }
}

/// The grant's request was sent long before its response, although the server is fast.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_connection_is_noticed_after_a_wait() {
    let server = Db::Postgres(Postgres::start().unwrap());
    let [leader, standby] = ["strategy=advisory"; 2].map(|parameters| server.client(parameters));
    let first = leader.acquire(request()).await.unwrap();
    let waiting = tokio::spawn(standby.acquire(request().ttl(LONG_TTL).timeout(WAIT_TIMEOUT)));
    tokio::time::sleep(Duration::from_millis(800)).await;
    first.release().await.unwrap();
    let guard = waiting.await.unwrap().unwrap();
    assert!(server.kill_lock_connections() > 0);
    assert_noticed(&guard).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_server_connection_is_noticed_behind_a_pooler() {
    let server = Postgres::start().unwrap();
    let poolers = [
        ("strategy=for-update", PgBouncer::start(&server, "").unwrap()),
        (
            "strategy=advisory&pool_mode=session",
            PgBouncer::start(&server, "pool_mode = session").unwrap(),
        ),
    ];
    let server = Db::Postgres(server);
    for (parameters, pooler) in poolers {
        let client = connect(&pooler.url(), parameters);
        let guard = client.acquire(request().ttl(LONG_TTL)).await.unwrap();
        assert!(server.kill_lock_connections() > 0);
        assert_noticed(&guard).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pings_on_a_slow_network_neither_end_nor_extend_the_lock() {
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            let (proxy, url) = server.start_proxy();
            let client = connect(&url, &format!("strategy={strategy}"));
            let guard = client.acquire(request().ttl(LONG_TTL)).await.unwrap();
            let deadline = guard.deadline();
            proxy.delay(Toward::Both, Duration::from_millis(50));
            let sent = proxy.frames(Toward::Server);
            until("two pings", WAIT_TIMEOUT, || Ok(proxy.frames(Toward::Server) >= sent + 2))
                .unwrap();
            assert_eq!(guard.deadline(), deadline, "{strategy}");
            // Both wait for the ping that is now in flight.
            guard.extend().await.unwrap();
            assert!(guard.deadline() > deadline, "{strategy}");
            guard.release().await.unwrap();
        }
    }
}

/// Requests still reach the server, so further pings would keep the session from being idle.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_that_gets_no_responses_does_not_keep_its_key() {
    const TTL: Duration = Duration::from_secs(5);
    for server in Db::start_both() {
        for strategy in PINNED_STRATEGIES {
            let parameters = format!("strategy={strategy}");
            let (proxy, url) = server.start_proxy();
            let holder = connect(&url, &parameters);
            let guard = holder.acquire(request().ttl(TTL)).await.unwrap();
            proxy.blackhole(Toward::Client);
            let start = Instant::now();
            let rival = server.client(&parameters);
            let next = rival.acquire(request().timeout(WAIT_TIMEOUT)).await.unwrap();
            assert!(!guard.is_held(), "two holders");
            // The server's idle time starts with the last request that it received.
            let limit = TTL + Duration::from_millis(1500);
            assert!(is_on_time(start.elapsed(), limit), "{:?}", start.elapsed());
            next.release().await.unwrap();
        }
    }
}
