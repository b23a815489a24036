//! Concurrent renewals in SQLite share a statement, with the same conditions as a single renewal.

use lockkit_core::url::ConnectUrl;
use lockkit_core::{Contender, Deadline, Mode, Renewal};
use lockkit_sql::SqliteLock;
use sqlx::{AssertSqlSafe, Executor};
use tokio::task::JoinSet;

use crate::common::*;

const STRATEGIES: [&str; 2] = ["table", "version"];

type Holders = Vec<Box<dyn Contender>>;

fn open(file: &TempDb, strategy: &str) -> SqliteLock {
    let url = format!("sqlite:{}?strategy={strategy}&table=locks", file.path.display());
    SqliteLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap()
}

async fn hold(lock: &SqliteLock, keys: impl IntoIterator<Item = impl AsRef<str>>) -> Holders {
    let mut holders = Holders::new();
    for key in keys {
        let mut holder = contend(lock, key.as_ref(), Mode::Exclusive, 600_000);
        try_once(&mut holder).await.unwrap();
        holders.push(holder);
    }
    holders
}

/// Renews all claims concurrently, and returns whether each was extended.
async fn renew_all(holders: Holders) -> Vec<bool> {
    let mut tasks = JoinSet::new();
    for (index, mut holder) in holders.into_iter().enumerate() {
        tasks.spawn(async move {
            (
                index,
                matches!(
                    holder.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(),
                    Renewal::Extended(_)
                ),
            )
        });
    }
    let mut results = tasks.join_all().await;
    results.sort_unstable();
    results.into_iter().map(|(_, extended)| extended).collect()
}

#[tokio::test]
async fn concurrent_renewals_share_a_statement() {
    const CLAIMS: usize = 300;
    for strategy in STRATEGIES {
        let file = TempDb::new();
        let holders =
            hold(&open(&file, strategy), (0..CLAIMS).map(|n| format!("\"\\\0é{n}"))).await;
        assert_eq!(renew_all(holders).await, [true; CLAIMS]);
        // Each statement writes its own timestamp.
        let count = "SELECT count(DISTINCT expires) FROM locks WHERE key <> x''";
        let statements: i64 =
            sqlx::query_scalar(count).fetch_one(&mut file.raw().await).await.unwrap();
        assert!(statements <= 30, "{strategy}: {statements} statements for {CLAIMS} renewals");
    }
}

#[tokio::test]
async fn a_batch_does_not_extend_a_lost_claim() {
    let losses = [
        "DELETE FROM locks",
        "UPDATE locks SET token = randomblob(16)",
        "UPDATE locks SET key = x'7a'",
        "UPDATE locks SET expires = 1",
        "UPDATE locks SET boot = x'00'",
    ];
    let table_losses = [
        "UPDATE locks SET mode = -2",
        // A second row of another claim must not make up for the missing one.
        "UPDATE locks SET (key, token) = (SELECT key, token FROM locks WHERE key = x'61')",
    ];
    let cases = STRATEGIES.into_iter().flat_map(|strategy| losses.map(|loss| (strategy, loss)));
    for (strategy, loss) in cases.chain(table_losses.map(|loss| ("table", loss))) {
        let file = TempDb::new();
        let holders = hold(&open(&file, strategy), ["a", "b", "c"]).await;
        let sql = format!("{loss} WHERE key = CAST('b' AS BLOB)");
        assert_eq!(file.raw().await.execute(AssertSqlSafe(sql)).await.unwrap().rows_affected(), 1);
        assert_eq!(renew_all(holders).await, [true, false, true], "{strategy}: {loss}");
    }
}

/// The copy contains the claims' rows, but could have missed a later grant.
#[tokio::test]
async fn a_batch_does_not_extend_the_claims_of_a_replaced_file() {
    for strategy in STRATEGIES {
        let file = TempDb::new();
        let lock = open(&file, strategy);
        let old = hold(&lock, ["a", "b"]).await;
        let also_old = hold(&lock, ["c"]).await;
        let copy = file.dir.path().join("copy.db");
        let backup = sqlx::query("VACUUM INTO ?1").bind(copy.to_str().unwrap());
        backup.execute(&mut file.raw().await).await.unwrap();
        file.delete();
        std::fs::rename(copy, &file.path).unwrap();

        assert_eq!(renew_all(old).await, [false, false], "{strategy}");
        let mut mixed = hold(&lock, ["d"]).await;
        mixed.extend(also_old);
        assert_eq!(renew_all(mixed).await, [true, false], "{strategy}");
    }
}
