//! The choice of a server when the URL lists several hosts.

use std::net::SocketAddr;
use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Postgres, Toward};
use lockkit_core::{DistributedLock, LockExt};
use lockkit_sql::SqlLock;

use crate::common::server::*;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A client that logs in as for `db`, on the given hosts.
pub(super) fn client_of(db: &Db, hosts: &[SocketAddr], params: &str) -> SqlLock {
    let hosts: Vec<_> = hosts.iter().map(SocketAddr::to_string).collect();
    client(&format!("{}?{params}", db.url().replace(&db.address().to_string(), &hosts.join(","))))
}

pub(super) fn has_warning(lock: &SqlLock, text: &str) -> bool {
    lock.core().warnings().iter().any(|warning| warning.contains(text))
}

fn has_found_two_primaries(lock: &SqlLock) -> bool {
    lock.core().findings().iter().any(|finding| finding.check.name() == "separate-stores")
}

/// Checks that `lock` stores its claims in `db`, where a client with `params` finds them.
pub(super) async fn assert_uses(lock: &SqlLock, db: &Db, params: &str) {
    let guard = grant(lock, KEY).await;
    let rival = db.client(params).try_acquire(generous_request(KEY)).await.unwrap();
    assert!(rival.is_none(), "the client uses another server");
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unresponsive_first_host_does_not_prevent_startup() {
    for db in Db::start_both() {
        let (silent, _) = db.start_proxy();
        silent.blackhole(Toward::Server);
        silent.blackhole(Toward::Client);
        for strategy in STRATEGIES {
            let params = format!("strategy={strategy}");
            // Creating the table can be slow.
            grant(&db.client(&params), KEY).await.release().await.unwrap();
            let lock = client_of(&db, &[silent.address(), db.address()], &params);
            let guard = lock.try_acquire(KEY).await.expect(strategy).expect(strategy);
            guard.release().await.unwrap();
            assert!(has_warning(&lock, "did not respond in time"), "{strategy}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_primary_has_the_whole_connect_timeout() {
    let primary = Postgres::start().unwrap();
    let standby = primary.standby().unwrap();
    let db = Db::Postgres(primary);
    let (slow, _) = db.start_proxy();
    slow.delay_handshakes(Duration::from_secs(2));
    let (silent, _) = db.start_proxy();
    silent.blackhole(Toward::Server);
    let hosts = [standby.address(), slow.address(), silent.address()];
    let lock = client_of(&db, &hosts, "connect_timeout=5s&op_timeout=10s");
    lock.ping().await.unwrap();
    assert_uses(&lock, &db, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_first_host_is_preferred_if_both_accept_writes() {
    let [first, second] = [(); 2].map(|()| Db::Postgres(Postgres::start().unwrap()));
    let (slow, _) = first.start_proxy();
    slow.delay_handshakes(Duration::from_millis(1200));
    let params = "op_timeout=500ms&acknowledge=separate-stores";
    let lock = client_of(&first, &[slow.address(), second.address()], params);
    // This leaves idle connections to the second host.
    grant(&lock, KEY).await.release().await.unwrap();
    eventually(WAIT_TIMEOUT, "the client finds both", || has_found_two_primaries(&lock)).await;
    assert_uses(&lock, &first, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_host_that_returns_much_later_is_not_preferred() {
    let [old, new] = [(); 2].map(|()| Db::Postgres(Postgres::start().unwrap()));
    let (paused, _) = old.start_proxy();
    paused.delay_handshakes(Duration::from_secs(3));
    let lock = client_of(&old, &[paused.address(), new.address()], "acknowledge=separate-stores");
    grant(&lock, KEY).await.release().await.unwrap();
    eventually(WAIT_TIMEOUT, "the client finds both", || has_found_two_primaries(&lock)).await;
    assert_uses(&lock, &new, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_host_is_tried_again_while_another_is_unresponsive() {
    let db = Db::Postgres(Postgres::start().unwrap());
    let [(late, _), (silent, _)] = [(); 2].map(|()| db.start_proxy());
    late.refuse();
    silent.blackhole(Toward::Server);
    let lock = client_of(&db, &[late.address(), silent.address()], "connect_timeout=60s");
    let recover = async {
        eventually(WAIT_TIMEOUT, "the second host is tried", || silent.total() > 0).await;
        late.accept().unwrap();
    };
    let (pinged, ()) = tokio::join!(tokio::time::timeout(WAIT_TIMEOUT, lock.ping()), recover);
    pinged.expect("the client waited for the unresponsive host").unwrap();
}
