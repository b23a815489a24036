//! A primary that was replaced but still responds must neither renew nor grant a lock.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Framing, MariaDb, PgBouncer, Postgres, Proxy, Toward};
use futures_util::future::join_all;
use lockkit_core::testing::batch_every_request;
use lockkit_core::{DistributedLock, Error, Guard, Key, LockExt, Request};
use lockkit_sql::SqlLock;

use crate::common::server::*;

const TTL: Duration = Duration::from_secs(4);
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// How many locks a client holds. The requests for one are sent alone, and those for several in batches.
const LOCK_COUNTS: [usize; 2] = [1, 3];

struct Holder {
    url: String,
    strategy: &'static str,
    lock: SqlLock,
    guards: Vec<Guard>,
    /// A connected client whose pool is not exhausted.
    spare: SqlLock,
}

async fn acquire_many(lock: &SqlLock, name: &str, count: usize) -> Vec<Guard> {
    let mut guards = Vec::new();
    for n in 1..=count {
        let request = generous_request(&format!("{name} {n} of {count}")).ttl(TTL);
        guards.push(lock.acquire(request).await.unwrap());
    }
    guards
}

async fn holder(url: &str, strategy: &'static str, count: usize) -> Holder {
    // A pinned lock exhausts the pool, which must not prevent its renewal.
    let url = format!("{url}?strategy={strategy}&pool=1&{NO_GRACE_PERIOD}");
    let lock = client(&url);
    let guards = acquire_many(&lock, &url, count).await;
    let spare = client(&url);
    grant(&spare, KEY).await.release().await.unwrap();
    if count > 1 {
        batch_every_request(spare.core());
    }
    Holder { url, strategy, lock, guards, spare }
}

async fn holders(url: &str, strategies: &[&'static str]) -> Vec<Holder> {
    let mut holders = Vec::new();
    for strategy in strategies {
        let has_batches = LEASE_STRATEGIES.iter().any(|(name, _)| name == strategy);
        for count in LOCK_COUNTS.into_iter().filter(|count| has_batches || *count == 1) {
            holders.push(holder(url, strategy, count).await);
        }
    }
    holders
}

fn guards(holders: &[Holder]) -> impl Iterator<Item = &Guard> {
    holders.iter().flat_map(|holder| &holder.guards)
}

/// The keys that are not lost within `limit`.
async fn still_held(holders: &[Holder], limit: Duration) -> Vec<&str> {
    let _ = tokio::time::timeout(limit, join_all(guards(holders).map(Guard::lost))).await;
    guards(holders).filter(|guard| guard.is_held()).map(|guard| guard.key().as_str()).collect()
}

async fn assert_renewed(holders: &[Holder]) {
    let held = still_held(holders, TTL).await;
    assert_eq!(held.len(), guards(holders).count(), "only these were renewed: {held:?}");
}

async fn assert_deposed(holders: &[Holder]) {
    let held = still_held(holders, WAIT_TIMEOUT).await;
    assert!(held.is_empty(), "renewed on the old primary: {held:?}");
    join_all(holders.iter().map(|Holder { url, spare, guards, .. }| async move {
        let key = format!("{} again", guards[0].key());
        let request = Request::new(key).op_timeout(SHORT_TIMEOUT / 2);
        let result = spare.try_acquire(request).await;
        assert!(!matches!(result, Ok(Some(_))), "granted on the old primary: {url}");
        assert!(matches!(result, Err(Error::Unavailable(_))), "{url}: {result:?}");
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promoting_a_synchronous_standby_ends_locks_on_the_old_primary() {
    let primary = Postgres::start().unwrap();
    let standby = primary.standby().unwrap();
    primary.make_synchronous(&standby).unwrap();
    let pooler = PgBouncer::start(&primary, "").unwrap();
    // The proxy acts like a DNS name: after the failover, only new connections reach the new
    // primary.
    let proxy = Proxy::start_framed(primary.address(), Framing::Raw).unwrap();
    let url = format!("postgres://postgres@{}/postgres", proxy.address());
    let redirected = holders(&url, &["for-update"]).await;
    let mut all = holders(&primary.url(), &STRATEGIES).await;
    all.extend(holders(&pooler.url(), &["table", "version", "for-update"]).await);
    assert_renewed(&all).await;

    standby.promote().unwrap();
    proxy.set_server(standby.address());
    assert_deposed(&all).await;
    assert!(still_held(&redirected, WAIT_TIMEOUT).await.is_empty(), "renewed by another server");
    grant(&redirected[0].lock, KEY).await.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promoting_a_semi_synchronous_replica_ends_locks_on_the_old_primary() {
    let primary = MariaDb::builder().binary_log().start().unwrap();
    let replica = primary.replica().unwrap();
    let all = holders(&primary.url(), &STRATEGIES).await;
    // Open connections must notice the change.
    primary.make_semi_synchronous(&replica).unwrap();
    assert_renewed(&all).await;
    replica.promote().unwrap();
    assert_deposed(&all).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn making_postgres_read_only_ends_its_locks() {
    let server = Postgres::start().unwrap();
    let all = holders(&server.url(), &STRATEGIES).await;
    server.reconfigure("default_transaction_read_only", "on").unwrap();
    assert_deposed(&all).await;
}

/// `read_only` does not stop the writes of `root`.
async fn privileged_clients_follow_a_switchover(binlog_format: &str, pinned: &[&'static str]) {
    let old = MariaDb::builder().binary_log().set("binlog-format", binlog_format).start().unwrap();
    let new = old.replica().unwrap();
    let url = format!("mysql://root@{},{}/test", old.address(), new.address());
    let mut idle = Vec::new();
    for strategy in [&["table", "version"], pinned].concat() {
        let lock = client(&format!("{url}?strategy={strategy}&ttl=60s&{NO_GRACE_PERIOD}"));
        grant(&lock, KEY).await.release().await.unwrap();
        idle.push((strategy, lock));
    }
    let batching = client(&format!("{url}?ttl=60s&{NO_GRACE_PERIOD}"));
    batch_every_request(batching.core());
    grant(&batching, KEY).await.release().await.unwrap();
    idle.push(("table", batching));
    let rows = holders(&url, &["table", "version"]).await;
    let pinned = holders(&url, pinned).await;

    // In this order one server is always writable, so a slow switchover cannot expire a lock.
    old.wait_until_replicated(&new).unwrap();
    new.sql("SET GLOBAL read_only = 0").unwrap();
    old.sql("SET GLOBAL read_only = 1").unwrap();
    new.promote().unwrap();

    let rival = |strategy| client(&format!("{}?strategy={strategy}&{NO_GRACE_PERIOD}", new.url()));
    assert_renewed(&rows).await;
    for holder in &rows {
        let rival = rival(holder.strategy);
        for key in holder.guards.iter().map(Guard::key) {
            let second = rival.try_acquire(generous_request(key.as_str())).await.unwrap();
            assert!(second.is_none(), "{key}: renewed on the old primary");
        }
    }
    assert_eq!(still_held(&pinned, WAIT_TIMEOUT).await, [""; 0]);
    for (strategy, lock) in idle {
        let guard = grant(&lock, KEY).await;
        let second = rival(strategy).try_acquire(generous_request(KEY)).await.unwrap();
        assert!(second.is_none(), "{strategy}: granted on the old primary");
        guard.release().await.unwrap();
    }
    let log = old.process().output();
    assert!(
        !log.contains("uses a system variable"),
        "a `read_only` check reached the binary log: {log}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_with_mixed_replication() {
    privileged_clients_follow_a_switchover("MIXED", &["for-update", "advisory"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_with_statement_replication() {
    // The server refuses `for-update` with this format.
    privileged_clients_follow_a_switchover("STATEMENT", &["advisory"]).await;
}

/// `for-update` locks on one connection and commits on another. Here only the committing connection
/// moves to the new server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_on_another_server_does_not_confirm_a_row_lock() {
    for (old, new) in Db::start_both().into_iter().zip(Db::start_both()) {
        let (proxy, url) = old.start_proxy();
        let lock = client(&format!("{url}?strategy=for-update&ttl=60s&{NO_GRACE_PERIOD}"));
        let rival = new.client("strategy=for-update");
        grant(&rival, KEY).await.release().await.unwrap();

        let guard = grant(&lock, KEY).await;
        proxy.set_server(new.address());
        match &old {
            Db::Postgres(server) => server.kill_connections("state <> 'idle in transaction'"),
            Db::MariaDb(server) => server.kill_connections(
                "id NOT IN (SELECT trx_mysql_thread_id FROM information_schema.innodb_trx)",
            ),
        }
        .unwrap();
        guard.release().await.unwrap();

        // For a shared lock, MySQL does not compare the last fencing token.
        let guard = lock.acquire(generous_request(KEY).shared()).await.unwrap();
        assert!(
            rival.try_acquire(generous_request(KEY)).await.unwrap().is_none(),
            "two holders: {url}"
        );
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_binary_log_alone_does_not_make_renewals_write() {
    let server = MariaDb::builder().binary_log().start().unwrap();
    let all = holders(&server.url(), &["for-update", "advisory"]).await;
    let checksum = || server.sql("CHECKSUM TABLE test.lockkit_rows").unwrap();
    let before = checksum();
    assert_renewed(&all).await;
    assert_eq!(checksum(), before, "a renewal wrote to the table");
}

/// Makes `server` stall the writes to the watermarks of `table` until the table `go` has a row.
fn stall_watermarks(server: &Postgres, table: &str) {
    let tables = format!("SELECT tablename FROM pg_tables WHERE tablename LIKE '{table}%marks'");
    let table = server.sql(&tables).unwrap().concat();
    let stall = format!(
        "DROP TABLE IF EXISTS go; CREATE TABLE go (); CREATE OR REPLACE FUNCTION stall() RETURNS \
         trigger LANGUAGE plpgsql AS $$BEGIN WHILE NOT EXISTS (SELECT FROM go) LOOP PERFORM \
         pg_sleep(0.01); END LOOP; RETURN NEW; END$$; \
         CREATE TRIGGER stall BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION stall()"
    );
    server.sql(&stall).unwrap();
}

async fn until_a_write_stalls(server: &Postgres) {
    let stalled = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    eventually(WAIT_TIMEOUT, "the write stalls", || server.sql(stalled).unwrap() == ["1"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_request_closes_the_other_connections_to_the_old_primary() {
    let old = Postgres::start().unwrap();
    let new = Postgres::start().unwrap();
    let proxy = Proxy::start_framed(old.address(), Framing::Raw).unwrap();
    let lock =
        client(&format!("postgres://postgres@{}/postgres?table=t&op_timeout=8s", proxy.address()));
    let name = Key::new("slow").unwrap();
    grant(&lock, KEY).await.release().await.unwrap();
    lock.administer().raise_watermark(&name, 1).await.unwrap();
    // The latency makes the requests overlap, so that each opens a connection.
    proxy.delay(Toward::Client, Duration::from_millis(50));
    join_all((0..8).map(|_| lock.ping())).await;
    proxy.delay(Toward::Client, Duration::ZERO);
    let sessions = "SELECT count(*) >= 4 FROM pg_stat_activity WHERE state = 'idle'";
    eventually(WAIT_TIMEOUT, "several connections", || old.sql(sessions).unwrap() == ["t"]).await;
    stall_watermarks(&old, "t");

    let fail_over = async {
        until_a_write_stalls(&old).await;
        proxy.set_server(new.address());
    };
    let _ = tokio::join!(lock.administer().raise_watermark(&name, 2), fail_over);

    let guard = grant(&lock, KEY).await;
    let holder = client(&format!("{}?table=t", new.url())).inspect(guard.key()).await.unwrap();
    assert!(holder.is_some(), "the old primary has granted the lock");
}

/// Acquires `count` locks on a new primary, and leaves the client with an idle connection to the old
/// one. A request on it ends after the grants, so the next request gets that connection.
///
/// The locks are lost unless a new connection opens within `op_timeout`, so that is long.
async fn hold_after_a_failover(
    (old, new): (&Postgres, &Postgres),
    proxy: &Proxy,
    strategy: &str,
    count: usize,
) -> Vec<Guard> {
    let params = format!("strategy={strategy}&table=t{strategy}{count}&ttl=10m&op_timeout=1m");
    let lock = client(&format!("postgres://postgres@{}/postgres?{params}", proxy.address()));
    let name = Key::new("slow").unwrap();
    proxy.set_server(old.address());
    grant(&lock, KEY).await.release().await.unwrap();
    lock.administer().raise_watermark(&name, 1).await.unwrap();
    stall_watermarks(old, &format!("t{strategy}{count}"));
    if count > 1 {
        batch_every_request(lock.core());
    }

    let fail_over = async {
        until_a_write_stalls(old).await;
        proxy.set_server(new.address());
        old.kill_connections("state = 'idle'").unwrap();
        let observer = client(&format!("{}?{params}", new.url()));
        let mut guards = Vec::new();
        for n in 0..count {
            let guard = lock.acquire(generous_request(&n.to_string())).await.unwrap();
            let holder = observer.inspect(guard.key()).await.unwrap();
            assert!(holder.is_some(), "the old primary has granted the lock");
            guards.push(guard);
        }
        old.sql("INSERT INTO go DEFAULT VALUES").unwrap();
        guards
    };
    let (raised, guards) = tokio::join!(lock.administer().raise_watermark(&name, 2), fail_over);
    raised.unwrap();
    guards
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_connection_to_the_old_primary_does_not_end_a_new_lock() {
    let old = Postgres::start().unwrap();
    let new = Postgres::start().unwrap();
    let proxy = Proxy::start_framed(old.address(), Framing::Raw).unwrap();
    for (strategy, _) in LEASE_STRATEGIES {
        for count in LOCK_COUNTS {
            let guards = hold_after_a_failover((&old, &new), &proxy, strategy, count).await;
            let renewed = join_all(guards.iter().map(Guard::extend)).await;
            assert!(renewed.iter().all(Result::is_ok), "a renewal failed: {renewed:?}");
            join_all(guards.iter().map(Guard::release)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_connection_to_the_old_primary_does_not_fail_a_release() {
    let old = Postgres::start().unwrap();
    let new = Postgres::start().unwrap();
    let proxy = Proxy::start_framed(old.address(), Framing::Raw).unwrap();
    for (strategy, _) in LEASE_STRATEGIES {
        for count in LOCK_COUNTS {
            let guards = hold_after_a_failover((&old, &new), &proxy, strategy, count).await;
            for released in join_all(guards.iter().map(Guard::release)).await {
                assert!(
                    released.is_ok(),
                    "`{strategy}` reported a held lock as lost: {released:?}"
                );
            }

            let params = format!("strategy={strategy}&table=t{strategy}{count}");
            let rival = client(&format!("{}?{params}", new.url()));
            for guard in &guards {
                assert!(
                    rival.inspect(guard.key()).await.unwrap().is_none(),
                    "the key is still held"
                );
            }
        }
    }
}
