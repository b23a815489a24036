//! Reports under PostgreSQL's row-level security.

use std::time::Duration;

use conformance_tests::servers::Postgres;
use lockkit_core::{DistributedLock, Error, JobOutcome, Key, LockExt, Result, Which};
use lockkit_sql::SqlLock;

use crate::common::server::*;

async fn run_job(lock: &SqlLock, key: &str) -> Result<JobOutcome<()>> {
    lock.once_per(key, Duration::from_hours(1), |_| async { Ok(()) }).await
}

fn connect(server: &Postgres, user: &str) -> SqlLock {
    let url = server.url().replace("postgres@", &format!("{user}@"));
    client(&format!("{url}?schema=locks&op_timeout=10s"))
}

fn on_both_tables(server: &Postgres, sql: &str) {
    let tables = ["locks.lockkit_claims", "locks.lockkit_claims_watermarks"];
    server.sql(&tables.map(|table| sql.replace("$t", table)).join("; ")).unwrap();
}

async fn start() -> Postgres {
    let server = Postgres::start().unwrap();
    let roles = "CREATE ROLE staff IN ROLE pg_read_all_data, pg_write_all_data; \
                 CREATE USER app IN ROLE staff; CREATE USER exempt BYPASSRLS IN ROLE staff; \
                 CREATE USER reader IN ROLE pg_read_all_data; \
                 CREATE USER creator; CREATE SCHEMA locks AUTHORIZATION creator";
    server.sql(roles).unwrap();
    assert_eq!(run_job(&connect(&server, "creator"), "other").await.unwrap(), JobOutcome::Ran(()));
    server
}

fn is_refused<T>(result: Result<T>) -> bool {
    match result {
        Ok(_) => false,
        Err(error @ Error::Permission(_)) if error.to_string().contains("CREATE POLICY") => true,
        Err(error) => panic!("{error}"),
    }
}

async fn refused_reads(lock: &SqlLock) -> [bool; 4] {
    let key = Key::new(KEY).unwrap();
    [
        is_refused(lock.inspect(&key).await),
        is_refused(lock.list("", None).await),
        is_refused(lock.last_success(&key).await),
        is_refused(lock.jobs("").await),
    ]
}

async fn refused_writes(lock: &SqlLock) -> [bool; 2] {
    let key = Key::new(KEY).unwrap();
    [
        is_refused(lock.force_release(&key, Which::Whoever).await),
        is_refused(lock.forget_job(&key).await),
    ]
}

fn has_warned(lock: &SqlLock) -> bool {
    lock.core().warnings().iter().any(|warning| warning.contains("row-level security"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hidden_rows_are_not_reported_as_missing() {
    let server = start().await;
    let app = connect(&server, "app");
    assert_eq!(refused_reads(&app).await, [false; 4]);

    for (change, refuses_reads, refuses_writes) in [
        ("ALTER TABLE $t ENABLE ROW LEVEL SECURITY", true, true),
        ("CREATE POLICY a ON $t TO reader USING (true)", true, true),
        ("CREATE POLICY b ON $t FOR SELECT TO staff USING (true)", false, true),
        ("CREATE POLICY c ON $t USING (true)", false, false),
        ("CREATE POLICY d ON $t AS RESTRICTIVE USING (false)", true, true),
    ] {
        on_both_tables(&server, change);
        assert_eq!(refused_reads(&app).await, [refuses_reads; 4], "{change}");
        assert_eq!(refused_writes(&app).await, [refuses_writes; 2], "{change}");
    }
    assert!(!has_warned(&app));

    for user in ["creator", "exempt"] {
        let lock = connect(&server, user);
        assert_eq!(refused_reads(&lock).await, [false; 4], "{user}");
        assert_eq!(refused_writes(&lock).await, [false; 2], "{user}");
        assert_eq!(lock.jobs("").await.unwrap().len(), 1, "{user}");
        assert!(!has_warned(&lock), "{user}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_runs_and_lists_its_own_jobs() {
    let server = start().await;
    on_both_tables(
        &server,
        "ALTER TABLE $t ADD tenant text DEFAULT current_user, ENABLE ROW LEVEL SECURITY; \
         CREATE POLICY own ON $t USING (tenant = current_user)",
    );

    let app = connect(&server, "app");
    assert_eq!(run_job(&app, KEY).await.unwrap(), JobOutcome::Ran(()));
    assert!(matches!(run_job(&app, KEY).await.unwrap(), JobOutcome::AlreadyDone { .. }));
    assert!(!has_warned(&app));

    assert_eq!(app.jobs("").await.unwrap().len(), 1);
    assert!(has_warned(&app));
    assert_eq!(refused_reads(&app).await, [false; 4]);
    assert_eq!(refused_writes(&app).await, [false; 2]);

    let monitor = connect(&server, "reader");
    assert_eq!(refused_reads(&monitor).await, [false; 4]);
    assert!(has_warned(&monitor));
}
