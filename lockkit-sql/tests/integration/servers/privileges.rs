//! Missing privileges and other permanent problems are named, and are not "unavailable".

use conformance_tests::servers::{MariaDb, PgBouncer, Postgres};
use lockkit_core::{DistributedLock, Error, LockExt};

use crate::common::server::*;

const TABLE_PRIVILEGES: [&str; 4] = ["SELECT", "INSERT", "UPDATE", "DELETE"];

fn url_of(user: &str, url: &str) -> String {
    url.replace("postgres@", &format!("{user}@")).replace("root@", &format!("{user}@"))
}

/// Returns what `lockkit doctor` reports about privileges. It stops if the ping fails.
async fn diagnosis(url: &str) -> String {
    let lock = client(url);
    if let Err(error) = lock.ping().await {
        assert!(matches!(error, Error::Permission(_)), "{url}: {error:?}");
        return error.to_string();
    }
    let warnings = lock.servers().await.unwrap().remove(0).dangers;
    warnings.into_iter().filter(|(topic, _)| *topic == "privileges").map(|(_, text)| text).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_missing_table_privilege_is_named() {
    for db in Db::start_both() {
        // In MariaDB, every user has all privileges on the database `test`.
        let (owner, setup, qualifier) = match db {
            Db::Postgres(_) => (db.url(), "CREATE USER app", ""),
            Db::MariaDb(_) => (
                db.url().replace("/test", "/locks"),
                "CREATE USER app; CREATE DATABASE locks",
                "locks.",
            ),
        };
        db.sql(setup);
        for strategy in STRATEGIES {
            let table = format!("t_{}", strategy.replace('-', "_"));
            let owner = format!("{owner}?strategy={strategy}&table={table}&op_timeout=5s");
            client(&owner).ping().await.unwrap();
            let table = format!("{qualifier}{table}");
            db.sql(&format!("GRANT {} ON {table} TO app", TABLE_PRIVILEGES.join(", ")));
            if let Db::Postgres(_) = db {
                db.sql("GRANT USAGE, UPDATE ON ALL SEQUENCES IN SCHEMA public TO app");
            }
            let url = url_of("app", &owner);
            assert_eq!(diagnosis(&url).await, "", "{url}");
            for privilege in TABLE_PRIVILEGES {
                db.sql(&format!("REVOKE {privilege} ON {table} FROM app"));
                let found = diagnosis(&url).await;
                let is_needed = (strategy, privilege) != ("version", "DELETE");
                assert_eq!(found.contains(privilege), is_needed, "{url}: {privilege}: {found}");
                db.sql(&format!("GRANT {privilege} ON {table} TO app"));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn privileges_on_schemas_sequences_and_functions_are_named() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE USER app; CREATE SCHEMA locks; GRANT USAGE ON SCHEMA locks TO app").unwrap();
    let owner = format!("{}?strategy=advisory&schema=locks&op_timeout=5s", server.url());
    let url = url_of("app", &owner);
    let assert_names = async |expected| {
        let found = diagnosis(&url).await;
        assert!(found.contains(expected), "{expected}: {found}");
    };
    assert_names("CREATE").await;
    client(&owner).ping().await.unwrap();
    server.sql("GRANT SELECT, INSERT, UPDATE ON locks.lockkit_rows TO app").unwrap();
    server.sql("GRANT UPDATE ON locks.lockkit_rows_fence TO app").unwrap();
    assert_names("DELETE").await;
    server.sql("REVOKE EXECUTE ON FUNCTION pg_advisory_unlock_all() FROM PUBLIC").unwrap();
    assert_names("EXECUTE on `pg_advisory_unlock_all()`").await;
    server.sql("REVOKE UPDATE ON locks.lockkit_rows_fence FROM app").unwrap();
    let error = client(&url).try_acquire(generous_request(KEY)).await.unwrap_err();
    assert!(error.to_string().contains("USAGE and UPDATE"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_function_is_unsupported() {
    let server = Postgres::start().unwrap();
    server.sql("ALTER FUNCTION pg_try_advisory_lock(bigint) RENAME TO hidden").unwrap();
    let lock = client(&format!("{}?strategy=advisory", server.url()));
    let error = lock.acquire(generous_request(KEY)).await.unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)), "{error:?}");
    assert!(error.to_string().contains("pg_try_advisory_lock"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unusable_mysql_account_is_a_permission_error() {
    let server = MariaDb::start().unwrap();
    for (user, state, expected) in
        [("blocked", "ACCOUNT LOCK", "locked"), ("outdated", "PASSWORD EXPIRE", "expired")]
    {
        server.sql(&format!("CREATE USER {user} {state}; GRANT ALL ON test.* TO {user}")).unwrap();
        let found = diagnosis(&url_of(user, &server.url())).await;
        assert!(found.contains(expected), "{found}");
    }
}

/// `PgBouncer` uses one SQLSTATE, of the class "connection exception", for all of its own errors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permanent_errors_of_a_pooler_are_not_unavailable() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "pool_mode = statement").unwrap();
    let found = diagnosis(&url_of("unknown", &pooler.url())).await;
    assert!(found.contains("rejected the user name or password"), "{found}");

    let lock = client(&format!("{}?strategy=for-update", pooler.url()));
    let error = lock.try_acquire(generous_request(KEY)).await.unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)), "{error:?}");
    assert!(error.to_string().contains("statement mode"), "{error}");
}
