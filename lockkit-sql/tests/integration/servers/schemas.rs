//! `schema=`, and tables of the same name in several PostgreSQL schemas.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{PgBouncer, Postgres};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{Baseline, DistributedLock, Error, Key, LockExt, Settings};
use lockkit_sql::{SqlLock, SqlOptions};

use crate::common::server::*;

/// Starts a server, and returns the URL of a user whose search path resolves to the schema `app`.
fn server() -> (Postgres, String) {
    let server = Postgres::start().unwrap();
    server.sql("CREATE USER app SUPERUSER; CREATE SCHEMA app").unwrap();
    let url = server.url().replace("postgres@", "app@");
    (server, url)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_explicit_schema_and_a_search_path_share_locks() {
    let (server, by_path) = server();
    let pooler = PgBouncer::start(&server, "").unwrap();
    let pooled = STRATEGIES[..3].iter().map(|strategy| (pooler.url(), *strategy));
    for (url, strategy) in pooled.chain(STRATEGIES.map(|strategy| (server.url(), strategy))) {
        let explicit = client(&format!("{url}?strategy={strategy}&op_timeout=10s&schema=app"));
        let implicit = client(&format!("{by_path}?strategy={strategy}"));
        let mut last = None;
        for (holder, rival) in [(&explicit, &implicit), (&implicit, &explicit)] {
            let guard = grant(holder, KEY).await;
            let second = rival.try_acquire(generous_request(KEY)).await.unwrap();
            assert!(second.is_none(), "two holders: {url}, {strategy}");
            assert!(guard.fence() > last, "{url}, {strategy}");
            last = guard.fence();
            guard.release().await.unwrap();
        }
        Baseline::of(&explicit, "baseline").await.unwrap();
        explicit.administer().servers().await.unwrap();
        for lock in [&explicit, &implicit] {
            assert!(!connect_warnings(lock).await.contains("schema"));
        }
    }
    let misplaced = "SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace";
    assert_eq!(server.sql(misplaced).unwrap(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_explicit_schema_and_a_search_path_share_notifications() {
    let (server, by_path) = server();
    let pool = sqlx::PgPool::connect_lazy(&server.url()).unwrap();
    let mut options = SqlOptions::default();
    options.schema = Some("app".to_owned());
    let holder = SqlLock::from_postgres_pool(&pool, Settings::default(), options).unwrap();
    let guard = grant(&holder, KEY).await;
    let waiter = client(&format!("{by_path}?poll_min=60s&poll_max=60s"));
    let waiting = tokio::spawn(async move { grant(&waiter, KEY).await.release().await });
    let subscribed = || server.sql("SELECT waited > 0 FROM app.lockkit_claims").unwrap() == ["t"];
    eventually(Duration::from_secs(20), "the waiter subscribes", subscribed).await;
    guard.release().await.unwrap();
    tokio::time::timeout(Duration::from_secs(10), waiting).await.unwrap().unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_or_sequence_in_another_schema_causes_a_warning() {
    let (server, by_path) = server();
    for strategy in STRATEGIES {
        let open = |url: &str| client(&format!("{url}?strategy={strategy}&op_timeout=10s"));
        open(&by_path).ping().await.unwrap();
        let chosen = client(&format!("{}?strategy={strategy}&schema=public", server.url()));
        for lock in [chosen, open(&by_path)] {
            let warnings = connect_warnings(&lock).await;
            assert_eq!(warnings.matches("also exists").count(), 1, "{strategy}: {warnings}");
            assert!(warnings.contains("`app`") && warnings.contains("`public`"), "{warnings}");
        }
    }
    server.sql("DROP TABLE app.lockkit_claims").unwrap();
    assert!(connect_warnings(&client(&by_path)).await.contains("also exists"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unusable_schema_is_refused() {
    let (server, _) = server();
    let error = client(&format!("{}?schema=typo", server.url())).ping().await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error}");
    assert!(error.to_string().contains("no such schema"), "{error}");
    for (scheme, schema) in [("postgres", "a%22b"), ("postgres", "pg_temp"), ("mysql", "app")] {
        let url = ConnectUrl::parse(&format!("{scheme}://127.0.0.1/db?schema={schema}")).unwrap();
        assert!(SqlLock::from_url(&url).unwrap_err().to_string().contains("`schema`"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewals_use_the_explicit_schema() {
    let (server, _) = server();
    let pooler = PgBouncer::start(&server, "").unwrap();
    let pooled = STRATEGIES[..3].iter().map(|strategy| (pooler.url(), *strategy));
    let mut guards = Vec::new();
    for (url, strategy) in pooled.chain(STRATEGIES.map(|strategy| (server.url(), strategy))) {
        let lock = client(&format!("{url}?strategy={strategy}&schema=app&ttl=6s"));
        let guard = grant(&lock, &guards.len().to_string()).await;
        guards.push((guard.deadline(), guard, strategy));
    }
    for (first, guard, strategy) in guards {
        eventually(Duration::from_secs(20), strategy, || guard.deadline() > first).await;
    }
}

/// Advisory locks are shared by all schemas, but the records of jobs are not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_records_in_another_schema_cause_a_warning_without_fencing_tokens() {
    let (server, by_path) = server();
    let open = |url: &str| client(&format!("{url}?strategy=advisory&fences=false&op_timeout=10s"));
    open(&by_path).administer().raise_watermark(&Key::new("job").unwrap(), 1).await.unwrap();
    let same_schema = connect_warnings(&open(&by_path)).await;
    assert!(!same_schema.contains("also exists"), "{same_schema}");
    let other_schema = connect_warnings(&open(&server.url())).await;
    assert!(other_schema.contains("a job can run twice"), "{other_schema}");
}
