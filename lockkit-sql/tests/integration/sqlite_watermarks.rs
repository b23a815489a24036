//! The table of watermarks in SQLite.

use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Error, Key, LockExt};
use lockkit_sql::SqliteLock;
use sqlx::{AssertSqlSafe, Executor};

use crate::common::TempDb;

fn client(db: &TempDb, params: &str) -> SqliteLock {
    let url = format!("sqlite:{}?op_timeout=5s&{params}", db.path.display());
    SqliteLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap()
}

#[tokio::test]
async fn a_reader_follows_a_new_table_and_a_new_file() {
    let name = Key::new("cut-over 'é").unwrap();
    for strategy in ["strategy=table", "strategy=version"] {
        let db = TempDb::new();
        let reader = client(&db, strategy);
        let writer = client(&db, strategy);
        assert_eq!(reader.administer().watermark(&name).await.unwrap(), 0);
        let max = i64::MAX.unsigned_abs();
        for (value, expected) in [(7, 7), (3, 7), (max, max)] {
            writer.administer().raise_watermark(&name, value).await.unwrap();
            assert_eq!(reader.administer().watermark(&name).await.unwrap(), expected);
        }
        db.delete();
        writer.administer().raise_watermark(&name, 2).await.unwrap();
        assert_eq!(reader.administer().watermark(&name).await.unwrap(), 2);
    }
}

#[tokio::test]
async fn concurrent_first_raises_keep_the_highest_value() {
    let db = TempDb::new();
    let name = Key::new("job").unwrap();
    let mut raises = tokio::task::JoinSet::new();
    for value in 1..=8 {
        let lock = client(&db, "strategy=table");
        let name = name.clone();
        raises.spawn(async move { lock.administer().raise_watermark(&name, value).await.unwrap() });
    }
    raises.join_all().await;
    assert_eq!(db.lock().administer().watermark(&name).await.unwrap(), 8);
}

#[tokio::test]
async fn watermarks_are_listed_across_pages_and_removed() {
    let db = TempDb::new();
    let name = Key::new("job;").unwrap();
    let lock = client(&db, "strategy=table");
    assert_eq!(lock.administer().list_watermarks("").await.unwrap(), []);
    assert!(!lock.administer().remove_watermark(&name).await.unwrap());
    lock.administer().raise_watermark(&name, 1).await.unwrap();
    let fill = "WITH RECURSIVE s (n) AS (SELECT 1000 UNION ALL SELECT n + 1 FROM s WHERE n < 2099) \
                INSERT INTO lockkit_claims_watermarks SELECT CAST('job:' || n AS BLOB), 1 FROM s";
    db.raw().await.execute(fill).await.unwrap();
    let expected: Vec<_> = (1000..2100).map(|n| Key::new(format!("job:{n}")).unwrap()).collect();
    assert_eq!(lock.administer().list_watermarks("job:").await.unwrap(), expected);
    assert!(lock.administer().remove_watermark(&name).await.unwrap());
    assert!(!lock.administer().remove_watermark(&name).await.unwrap());
    assert_eq!(lock.administer().list_watermarks("").await.unwrap(), expected);
}

#[tokio::test]
async fn without_migrate_the_error_gives_the_statement_to_run() {
    let db = TempDb::new();
    let name = Key::new("cut-over").unwrap();
    db.lock().ping().await.unwrap();
    let lock = client(&db, "migrate=false");
    assert_eq!(lock.administer().watermark(&name).await.unwrap(), 0);
    let error = lock.administer().raise_watermark(&name, 5).await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error:?}");
    let text = error.to_string();
    let create = text.split('`').find(|part| part.starts_with("CREATE")).unwrap();
    db.raw().await.execute(AssertSqlSafe(create)).await.unwrap();
    lock.administer().raise_watermark(&name, 5).await.unwrap();
    assert_eq!(lock.administer().watermark(&name).await.unwrap(), 5);

    db.raw().await.execute("UPDATE lockkit_claims_watermarks SET value = 'x'").await.unwrap();
    let error = lock.administer().watermark(&name).await.unwrap_err();
    assert!(error.to_string().contains("not a 64-bit integer"), "{error}");
}
