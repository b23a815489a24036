//! What a transaction reads after it has waited for a lock or a fencing check.
//!
//! The part `mysql` of the full tier also runs the tests whose names start with `mysql` on MySQL.

use conformance_tests::servers::{MariaDb, Postgres};
use lockkit_core::fencing::{FenceCheck, MYSQL_CHECK, POSTGRES_CHECK};
use lockkit_core::{Error, Key};
use lockkit_sql::transactions::{MYSQL_TABLE, POSTGRES_TABLE, check_fence, lock_in_transaction};
use sqlx::mysql::MySqlDatabaseError;
use sqlx::{Executor, MySqlPool, MySqlTransaction, PgPool, PgTransaction, Row};

use super::helpers::WAIT_TIMEOUT;
use crate::common::server::KEY;

const TABLES: &str = "CREATE TABLE counter (id int PRIMARY KEY, n int); \
                      CREATE TABLE unrelated (n int); \
                      INSERT INTO counter VALUES (1, 0); INSERT INTO unrelated VALUES (0)";

#[derive(Debug, Clone, Copy)]
enum Api {
    LockInTransaction,
    CheckFence,
    FenceCheck,
}

const APIS: [Api; 3] = [Api::LockInTransaction, Api::CheckFence, Api::FenceCheck];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Remedy {
    None,
    FirstStatement,
    ReadCommitted,
    ForUpdate,
}

/// The server has refused a statement because the transaction's snapshot is stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Conflict;

impl From<sqlx::Error> for Conflict {
    fn from(error: sqlx::Error) -> Self {
        let cause = error.as_database_error().unwrap();
        match cause.try_downcast_ref::<MySqlDatabaseError>() {
            Some(mysql) => assert_eq!(mysql.number(), 1020, "{error}"),
            None => assert_eq!(cause.code().as_deref(), Some("40001"), "{error}"),
        }
        Self
    }
}

impl From<Error> for Conflict {
    fn from(error: Error) -> Self {
        assert!(error.is_retryable() && error.to_string().contains("serialization"), "{error}");
        Self
    }
}

/// The counter after two increments.
type Outcome = Result<i32, Conflict>;

const CORRECT: Outcome = Ok(2);
const LOST_UPDATE: Outcome = Ok(1);

struct MySql(MySqlPool);

impl MySql {
    async fn connect(server: &MariaDb) -> Self {
        Self(MySqlPool::connect(&server.url()).await.unwrap())
    }

    async fn begin(&self, remedy: Remedy) -> MySqlTransaction<'static> {
        let begin = match remedy {
            Remedy::ReadCommitted => "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN",
            _ => "BEGIN",
        };
        self.0.begin_with(begin).await.unwrap()
    }

    async fn check(&self, tx: &mut MySqlTransaction<'_>, check: &FenceCheck) -> sqlx::Result<i64> {
        let query = sqlx::query(MYSQL_CHECK).bind(check.name()).bind(check.token());
        Ok(query.execute(&mut **tx).await?.last_insert_id().try_into().unwrap())
    }

    async fn has_waiter(&self) -> bool {
        let status = "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'";
        self.0.fetch_one(status).await.unwrap().get_unchecked::<&str, _>(1) != "0"
    }
}

struct Pg(PgPool);

impl Pg {
    async fn begin(&self, remedy: Remedy) -> PgTransaction<'static> {
        let begin = match remedy {
            Remedy::ReadCommitted => "BEGIN",
            _ => "BEGIN ISOLATION LEVEL REPEATABLE READ",
        };
        self.0.begin_with(begin).await.unwrap()
    }

    async fn check(&self, tx: &mut PgTransaction<'_>, check: &FenceCheck) -> sqlx::Result<i64> {
        let query = sqlx::query_scalar(POSTGRES_CHECK).bind(check.name()).bind(check.token());
        query.fetch_one(&mut **tx).await
    }

    async fn has_waiter(&self) -> bool {
        !self.0.fetch_all("SELECT 1 FROM pg_locks WHERE NOT granted").await.unwrap().is_empty()
    }
}

/// Increments the counter in two transactions, and returns the [`Outcome`]. The first one commits once
/// the second one is waiting for it. A macro, because the sqlx types of the databases differ.
macro_rules! increment_twice {
    ($db:ident, $api:ident, $remedy:ident) => {{
        let increment = async |fence: u64| {
            let mut tx = $db.begin($remedy).await;
            if $remedy != Remedy::FirstStatement {
                tx.execute("SELECT n FROM unrelated").await.unwrap();
            }

            match $api {
                Api::LockInTransaction => lock_in_transaction(&mut tx, KEY).await?,
                Api::CheckFence => check_fence(&mut tx, KEY, fence).await?,
                Api::FenceCheck => {
                    let check = FenceCheck::from_token(Key::new(KEY).unwrap(), fence).unwrap();
                    check.verify($db.check(&mut tx, &check).await?).unwrap();
                }
            }

            let read = match $remedy {
                Remedy::ForUpdate => "SELECT n FROM counter WHERE id = 1 FOR UPDATE",
                _ => "SELECT n FROM counter WHERE id = 1",
            };
            let n: i32 = sqlx::query_scalar(read).fetch_one(&mut *tx).await?;
            let write = format!("UPDATE counter SET n = {} WHERE id = 1", n + 1);
            tx.execute(sqlx::AssertSqlSafe(write)).await?;
            Ok::<_, Conflict>(tx)
        };

        $db.0
            .execute("UPDATE lockkit_fences SET fence = 0; UPDATE counter SET n = 0")
            .await
            .unwrap();
        let first = increment(1).await.unwrap();
        let commit_first = async {
            let blocked = async { while !$db.has_waiter().await {} };
            tokio::time::timeout(WAIT_TIMEOUT, blocked).await.expect("the second one did not wait");
            first.commit().await.unwrap();
        };
        let second = async {
            increment(2).await?.commit().await?;
            Outcome::Ok(sqlx::query_scalar("SELECT n FROM counter").fetch_one(&$db.0).await?)
        };
        tokio::join!(second, commit_first).0
    }};
}

/// Sets `innodb_snapshot_isolation` for new sessions, because its default depends on the version of
/// MariaDB. Returns `false` if the server has no such setting, like MySQL.
fn set_snapshot_isolation(server: &MariaDb, is_on: bool) -> bool {
    let exists = !server.sql("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'").unwrap().is_empty();
    if exists {
        server.sql(&format!("SET GLOBAL innodb_snapshot_isolation = {is_on}")).unwrap();
    }
    exists
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_loses_an_update_only_without_a_remedy() {
    let server = MariaDb::start().unwrap();
    server.sql(&format!("USE test; {TABLES}; {MYSQL_TABLE}")).unwrap();

    set_snapshot_isolation(&server, false);
    let db = MySql::connect(&server).await;
    for api in APIS {
        for (remedy, expected) in [
            (Remedy::None, LOST_UPDATE),
            (Remedy::FirstStatement, CORRECT),
            (Remedy::ReadCommitted, CORRECT),
            (Remedy::ForUpdate, CORRECT),
        ] {
            assert_eq!(increment_twice!(db, api, remedy), expected, "{api:?}, {remedy:?}");
        }
    }

    if !set_snapshot_isolation(&server, true) {
        return;
    }
    let db = MySql::connect(&server).await;
    for api in APIS {
        for (remedy, allowed) in [
            (Remedy::None, &[Err(Conflict)][..]),
            // The server is free to take the snapshot before the statement waits.
            (Remedy::FirstStatement, &[CORRECT, Err(Conflict)]),
            (Remedy::ReadCommitted, &[CORRECT]),
            (Remedy::ForUpdate, &[Err(Conflict)]),
        ] {
            let outcome = increment_twice!(db, api, remedy);
            assert!(allowed.contains(&outcome), "{api:?}, {remedy:?}: {outcome:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_refuses_a_stale_snapshot() {
    let server = Postgres::start().unwrap();
    server.sql(&format!("{TABLES}; {POSTGRES_TABLE}")).unwrap();

    let db = Pg(PgPool::connect(&server.url()).await.unwrap());
    for api in APIS {
        for (remedy, expected) in [
            (Remedy::None, Err(Conflict)),
            (Remedy::FirstStatement, Err(Conflict)),
            (Remedy::ReadCommitted, CORRECT),
            (Remedy::ForUpdate, Err(Conflict)),
        ] {
            assert_eq!(increment_twice!(db, api, remedy), expected, "{api:?}, {remedy:?}");
        }
    }
}
