//! Deployments that can lose a lock cause a warning, and `failover-safe` refuses them.

use std::time::Duration;

use conformance_tests::servers::{Launch, MariaDb, PgBouncer, Postgres, Process, Program, until};
use lockkit_core::{DistributedLock, Error, LockExt, Require, Settings};
use lockkit_sql::{SqlLock, SqlOptions};

use crate::common::server::*;

fn open(url: &str, strategy: &str) -> SqlLock {
    client(&format!("{url}?op_timeout=10s&strategy={strategy}"))
}

fn failover_safe(url: &str) -> SqlLock {
    let lock = open(url, "table");
    Require::nothing().failover_safe().enforce(lock.core()).unwrap();
    lock
}

async fn assert_refused(url: &str, cause: &str) {
    let error = failover_safe(url).try_acquire(generous_request(KEY)).await.unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)), "{error}");
    assert!(error.to_string().contains(cause), "{error}");
}

/// Checks that connecting warns about `cause`, and that `lockkit doctor` reports it too.
async fn assert_warns(url: &str, cause: &str) {
    let lock = open(url, "table");
    let warnings = connect_warnings(&lock).await;
    assert!(warnings.contains(cause), "no warning about {cause}: {warnings}");
    let found = lock.administer().servers().await.unwrap().remove(0);
    for warning in warnings.lines() {
        assert!(
            found.warnings().any(|each| warning.starts_with(&each.text())),
            "{warning}: not in {found:?}"
        );
    }
}

async fn assert_risk(url: &str, cause: &str) {
    assert_warns(url, cause).await;
    assert_refused(url, cause).await;
}

async fn assert_safe(url: &str) {
    let warnings = connect_warnings(&failover_safe(url)).await;
    assert!(!warnings.contains("failover"), "{warnings}");
}

/// Creates a user without monitoring privileges, and returns its URL.
fn unprivileged(server: &Postgres) -> String {
    server.sql("CREATE USER app; GRANT ALL ON SCHEMA public TO app").unwrap();
    server.url().replace("postgres@", "app@")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_standbys_are_classified_without_privileges() {
    let primary = Postgres::start().unwrap();
    let url = unprivileged(&primary);
    let pooler = PgBouncer::start(&primary, "").unwrap();
    let standby = primary.standby().unwrap();
    assert_risk(&url, "asynchronous").await;
    assert_risk(&pooler.url(), "asynchronous").await;
    for strategy in STRATEGIES {
        assert!(connect_warnings(&open(&url, strategy)).await.contains("asynchronous"));
    }
    let pool = sqlx::PgPool::connect_lazy(&url).unwrap();
    let lock = SqlLock::from_postgres_pool(&pool, Settings::default(), SqlOptions::default());
    assert!(connect_warnings(&lock.unwrap()).await.contains("asynchronous"));

    primary.make_synchronous(&standby).unwrap();
    assert_safe(&url).await;
    assert_safe(&pooler.url()).await;
    for (url, strategy, warns) in [
        (&pooler.url(), "for-update", true),
        (&pooler.url(), "table", false),
        (&url, "for-update", false),
    ] {
        let warnings = connect_warnings(&open(url, strategy)).await;
        assert_eq!(warnings.contains("second connection"), warns, "{strategy}: {warnings}");
    }
    primary.sql("ALTER USER app SET synchronous_commit = local").unwrap();
    assert_risk(&url, "synchronous_commit").await;
    // The client overrides `off` for its own sessions.
    primary.sql("ALTER USER app SET synchronous_commit = off").unwrap();
    assert_safe(&url).await;

    let _second = primary.standby().unwrap();
    assert_risk(&url, "asynchronous").await;
    primary.reconfigure("synchronous_standby_names", "ANY 1 (*)").unwrap();
    assert_safe(&url).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reconnect_detects_the_slot_of_a_disconnected_standby() {
    let server = Postgres::builder().set("fsync", "on").start().unwrap();
    let lock = open(&unprivileged(&server), "table");
    assert_eq!(connect_warnings(&lock).await, "");
    server.sql("SELECT pg_create_physical_replication_slot('standby', true)").unwrap();
    server.kill_connections("true").unwrap();
    // The first request may fail on the closed connection.
    let _ = lock.ping().await;
    assert!(connect_warnings(&lock).await.contains("replication slot"));
    assert_refused(&server.url(), "replication slot").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_check_stops_only_clients_that_require_failover_safety() {
    let server = Postgres::start().unwrap();
    let url = unprivileged(&server);
    assert_safe(&url).await;
    server.sql("REVOKE SELECT ON pg_stat_replication FROM PUBLIC").unwrap();
    let lock = open(&url, "table");
    let warnings = connect_warnings(&lock).await;
    assert!(warnings.contains("fsync") && !warnings.contains("replication"), "{warnings}");
    let findings = lock.administer().servers().await.unwrap().remove(0).findings;
    let mut details = findings.iter().filter(|each| !each.is_warning());
    assert!(details.any(|each| each.text().contains("cannot determine")), "{findings:?}");
    assert_refused(&url, "SELECT on `pg_stat_replication`").await;

    // A check that never returns.
    let pool = sqlx::PgPool::connect(&server.url()).await.unwrap();
    let mut blocker = pool.begin().await.unwrap();
    let lock_view = "ALTER VIEW pg_replication_slots RENAME TO locked";
    sqlx::raw_sql(lock_view).execute(&mut *blocker).await.unwrap();
    let pooler = PgBouncer::start(&server, "").unwrap();
    let lenient = open(&pooler.url(), "table");
    let warnings = connect_warnings(&lenient).await;
    assert!(warnings.contains("did not complete"), "{warnings}");
    let strict = client(&format!("{}?connect_timeout=2s&op_timeout=10s", pooler.url()));
    Require::nothing().failover_safe().enforce(strict.core()).unwrap();
    let error = strict.ping().await.unwrap_err();
    assert_eq!(error.reason(), "unavailable");
    assert!(error.to_string().contains("the replication check timed out"), "{error}");

    // A check would now succeed and report `fsync`, but new connections skip it for a while.
    blocker.rollback().await.unwrap();
    grant(&lenient, KEY).await.release().await.unwrap();
    assert!(!connect_warnings(&lenient).await.contains("fsync"), "the check was repeated");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_replicas_are_classified() {
    let primary = MariaDb::builder().binary_log().start().unwrap();
    primary.sql("CREATE USER app; GRANT ALL ON test.* TO app").unwrap();
    let url = primary.url().replace("root@", "app@");
    if !primary.sql("SELECT VERSION()").unwrap().concat().contains("MariaDB") {
        assert!(!connect_warnings(&open(&url, "table")).await.contains("replica"));
        assert_refused(&url, "PROCESS").await;
        primary.sql("GRANT PROCESS ON *.* TO app").unwrap();
    }
    assert_safe(&url).await;
    let replica = primary.replica().unwrap();
    assert_risk(&url, "asynchronous").await;
    for strategy in STRATEGIES {
        assert!(connect_warnings(&open(&url, strategy)).await.contains("asynchronous"));
    }
    primary.make_semi_synchronous(&replica).unwrap();
    assert_safe(&url).await;
    primary.sql("SET GLOBAL rpl_semi_sync_master_timeout = 10000").unwrap();
    assert_risk(&url, "rpl_semi_sync_master_timeout").await;

    primary.wait_until_replicated(&replica).unwrap();
    replica.sql("SET GLOBAL read_only = 0").unwrap();
    assert_risk(&replica.url().replace("root@", "app@"), "writable replica").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsafe_table_definitions_cause_warnings() {
    let [postgres, mysql] = Db::start_both();
    for (db, change, cause) in [
        (&postgres, "SET UNLOGGED", "unlogged"),
        (&mysql, "MODIFY name VARCHAR(100)", "collation"),
        (&mysql, "ENGINE = MyISAM", "InnoDB"),
    ] {
        assert!(!connect_warnings(&open(&db.url(), "table")).await.contains(cause));
        db.sql(&format!("ALTER TABLE lockkit_claims {change}"));
        let warnings = connect_warnings(&open(&db.url(), "table")).await;
        assert!(warnings.contains(cause), "no warning about {cause}: {warnings}");
    }
    assert_refused(&postgres.url(), "unlogged").await;
}

#[test]
fn only_durable_row_strategies_can_be_failover_safe() {
    for (params, accepted) in [
        ("strategy=table", true),
        ("strategy=version", true),
        ("strategy=for-update", false),
        ("strategy=advisory", false),
        ("durability=relaxed", false),
    ] {
        let lock = client(&format!("postgres://127.0.0.1/db?{params}"));
        let enforced = Require::nothing().failover_safe().enforce(lock.core());
        assert_eq!(enforced.is_ok(), accepted, "{params}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sequence_that_cannot_follow_the_clock_causes_a_warning() {
    let server = Postgres::start().unwrap();
    let url = unprivileged(&server);
    open(&server.url(), "table").ping().await.unwrap();
    server.sql("GRANT ALL ON lockkit_claims TO app").unwrap();
    for (privilege, warns) in [("USAGE", true), ("UPDATE", false)] {
        server.sql(&format!("GRANT {privilege} ON lockkit_claims_fence TO app")).unwrap();
        let warnings = connect_warnings(&open(&url, "table")).await;
        assert_eq!(warnings.contains("fencing tokens can decrease"), warns, "{warnings}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cached_sequence_causes_a_warning() {
    let server = Postgres::start().unwrap();
    let url = unprivileged(&server);
    open(&url, "table").ping().await.unwrap();
    assert!(!connect_warnings(&open(&url, "table")).await.contains("CACHE"));
    server.sql("ALTER SEQUENCE lockkit_claims_fence CACHE 20").unwrap();
    assert_warns(&url, "CACHE 1").await;
    assert_safe(&url).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_binary_log_that_is_not_synced_causes_a_warning() {
    let without_log = MariaDb::builder().set("skip-log-bin", 1).set("sync-binlog", 0);
    let without_log = without_log.start().unwrap();
    assert!(!connect_warnings(&open(&without_log.url(), "table")).await.contains("sync_binlog"));

    let server = MariaDb::builder().binary_log().start().unwrap();
    assert_warns(&server.url(), "sync_binlog").await;
    assert_safe(&server.url()).await;
    server.sql("SET GLOBAL sync_binlog = 1").unwrap();
    assert_warns(&server.url(), "innodb_flush_log_at_trx_commit").await;
    server.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 1").unwrap();
    assert_eq!(connect_warnings(&open(&server.url(), "table")).await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archiver_must_not_stand_in_for_the_synchronous_standby() {
    let primary = Postgres::start().unwrap();
    let url = unprivileged(&primary);
    open(&url, "table").ping().await.unwrap();
    let standby = primary.standby().unwrap();
    let program = Program { name: "pg_receivewal", package: "postgresql-client" };
    let launch = Launch::new(program).unwrap();
    let launch = launch.args(["--synchronous", "--directory", ".", "--dbname", &primary.url()]);
    let _archiver = Process::start(launch, || Ok(())).unwrap();
    until("the archiver streams", Duration::from_secs(60), || {
        Ok(primary.sql("SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'")?.len() == 2)
    })
    .unwrap();

    primary.make_synchronous(&standby).unwrap();
    assert_safe(&url).await;
    for names in ["*", "ANY 1 (*)"] {
        primary.reconfigure("synchronous_standby_names", names).unwrap();
        assert_risk(&url, "WAL archiver").await;
    }
    primary.reconfigure("synchronous_standby_names", "FIRST 2 (*)").unwrap();
    assert_safe(&url).await;
}
