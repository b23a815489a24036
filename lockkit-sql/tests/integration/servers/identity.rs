//! Hosts that are not one store are reported, and a failover within one store is not.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Data, Postgres};
use lockkit_core::support::Finding;
use lockkit_core::{DistributedLock, Error, LockExt, Require};
use lockkit_sql::SqlLock;

use super::hosts::{assert_uses, client_of, has_warning};
use crate::common::server::*;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const PARAMS: &str = "op_timeout=20s";
const SEVERAL_WRITERS: &str = "accept writes:";
const OTHER_STORE: &str = "another database cluster";

fn failover_safe(lock: SqlLock) -> SqlLock {
    Require::nothing().failover_safe().enforce(lock.core()).unwrap();
    lock
}

/// The warnings that `lockkit doctor` prints for the servers.
async fn diagnosis(lock: &SqlLock) -> String {
    let server = lock.administer().servers().await.unwrap().remove(0);
    format!("{:?}", Vec::from_iter(server.warnings().map(Finding::text)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn separate_writable_servers_are_reported() {
    for (first, second) in Db::start_both().into_iter().zip(Db::start_both()) {
        let open = || client_of(&first, &[first.address(), second.address()], PARAMS);
        let lock = open();
        lock.ping().await.unwrap();
        eventually(WAIT_TIMEOUT, "the client warns", || has_warning(&lock, SEVERAL_WRITERS)).await;
        assert!(diagnosis(&lock).await.contains(SEVERAL_WRITERS));

        let strict = failover_safe(open());
        let error = strict.try_acquire(KEY).await.unwrap_err();
        assert!(matches!(error, Error::Unsupported(_)), "{error}");
        assert!(error.to_string().contains(SEVERAL_WRITERS), "{error}");
        second.process().kill().unwrap();
        assert_uses(&strict, &first, "").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_routes_to_one_server_are_not_reported() {
    for db in Db::start_both() {
        let (proxy, _) = db.start_proxy();
        let lock = failover_safe(client_of(&db, &[db.address(), proxy.address()], PARAMS));
        assert_uses(&lock, &db, "").await;
        assert!(!diagnosis(&lock).await.contains(SEVERAL_WRITERS));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ordinary_user_follows_a_failover_but_not_to_an_unrelated_host() {
    let primary = Postgres::start().unwrap();
    let unrelated = Postgres::builder().start_unrelated().unwrap();
    for server in [&primary, &unrelated] {
        server.sql("CREATE USER app; GRANT ALL ON SCHEMA public TO app").unwrap();
    }
    let standby = primary.standby().unwrap();
    primary.make_synchronous(&standby).unwrap();
    unrelated.reconfigure("default_transaction_read_only", "on").unwrap();
    let hosts = [&primary, &standby, &unrelated].map(|server| server.address().to_string());
    let url = format!("postgres://app@{}/postgres?{PARAMS}&{NO_GRACE_PERIOD}", hosts.join(","));
    let lenient = client(&url);
    let strict = failover_safe(client(&url));
    for lock in [&lenient, &strict] {
        grant(lock, KEY).await.release().await.unwrap();
    }

    primary.wait_until_replicated(&standby).unwrap();
    primary.process().kill().unwrap();
    standby.promote().unwrap();
    for (lock, key) in [(&lenient, "a"), (&strict, "b")] {
        grant(lock, key).await.release().await.unwrap();
        assert!(!has_warning(lock, OTHER_STORE));
    }

    standby.process().kill().unwrap();
    unrelated.reconfigure("default_transaction_read_only", "off").unwrap();
    grant(&lenient, "c").await.release().await.unwrap();
    assert!(has_warning(&lenient, OTHER_STORE));
    let error = strict.acquire(generous_request("d")).await.unwrap_err();
    assert!(error.to_string().contains(OTHER_STORE), "{error}");

    // The refused host must not keep the client from returning to its own store.
    standby.process().start_again(Data::Kept).unwrap();
    grant(&strict, "e").await.release().await.unwrap();
}

/// An upgrade through logical replication ends with such a change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_name_may_move_to_another_cluster() {
    let old = Db::Postgres(Postgres::start().unwrap());
    let new = Db::Postgres(Postgres::builder().start_unrelated().unwrap());
    let (name, url) = old.start_proxy();
    let lock = failover_safe(client(&format!("{url}?{PARAMS}&{NO_GRACE_PERIOD}")));
    assert_uses(&lock, &old, "").await;
    name.set_server(new.address());
    old.process().kill().unwrap();
    assert_uses(&lock, &new, "").await;
    assert!(has_warning(&lock, OTHER_STORE));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_system_identifier_need_not_be_readable() {
    let db = Db::Postgres(Postgres::start().unwrap());
    db.sql(
        "CREATE USER app; GRANT ALL ON SCHEMA public TO app; \
         REVOKE EXECUTE ON FUNCTION pg_control_system() FROM PUBLIC",
    );
    let url = format!("postgres://app@{0},{0}/postgres?{PARAMS}", db.address());
    assert_uses(&failover_safe(client(&url)), &db, "").await;
}
