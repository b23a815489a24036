//! The `sqlite:` backend with each strategy. Each case has its own database file.

use std::sync::Arc;

use conformance_tests::{Subject, async_trait};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{BootInstant, DistributedLock, Result};
use lockkit_sql::SqliteLock;
use sqlx::ConnectOptions as _;
use sqlx::sqlite::SqliteConnectOptions;

use crate::leftovers::{describe_count, poll_leftovers, rows_after_sweep};

pub(crate) struct Sqlite {
    name: &'static str,
    url: &'static str,
}

pub(crate) static ALL: [Sqlite; 2] = [
    Sqlite { name: "sqlite", url: "sqlite:{dir}/locks.db" },
    Sqlite { name: "sqlite-version", url: "sqlite:{dir}/locks.db?strategy=version" },
];

#[async_trait]
impl Subject for Sqlite {
    fn name(&self) -> &'static str {
        self.name
    }

    fn url(&self) -> &'static str {
        self.url
    }

    fn supports_migration(&self) -> bool {
        true
    }

    async fn connect(&self, url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
        Ok(Arc::new(SqliteLock::from_url(url)?))
    }

    async fn leftovers(&self, url: &ConnectUrl) -> Vec<String> {
        // The row with mode -3 identifies the current boot, and is permanent.
        let rows = match self.name {
            "sqlite" => "lockkit_claims WHERE mode <> -3 AND expires > ?",
            _ => "lockkit_versions WHERE expires > ?",
        };
        let query = format!("SELECT count(*) FROM {rows}");
        let find_leftovers = || async {
            count(url, &query).await.map(|count| describe_count(count, "unexpired rows"))
        };
        poll_leftovers(find_leftovers).await
    }

    async fn leftovers_after_sweep(&self, url: &ConnectUrl) -> Vec<String> {
        // `version` keeps its rows, because they store the fencing tokens.
        if self.name != "sqlite" {
            return self.leftovers(url).await;
        }
        let all = "SELECT count(*) FROM lockkit_claims WHERE mode <> -3 AND since <= ?";
        rows_after_sweep(self, url, || count(url, all)).await
    }
}

/// Runs a counting query whose parameter is the current time.
async fn count(url: &ConnectUrl, query: &str) -> std::result::Result<i64, sqlx::Error> {
    let mut connection = SqliteConnectOptions::new().filename(url.rest()).connect().await?;
    let now = i64::try_from(BootInstant::now().as_nanos()).unwrap_or(i64::MAX);
    sqlx::query_scalar(sqlx::AssertSqlSafe(query)).bind(now).fetch_one(&mut connection).await
}
