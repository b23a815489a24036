//! The `table` and `version` strategies on PostgreSQL and MariaDB. Each case has its own table.

use std::sync::Arc;

use conformance_tests::histories::Fault;
use conformance_tests::servers::{MariaDb, MariaDbBuilder, PgBouncer, Postgres, Result, Started};
use conformance_tests::{Subject, async_trait};
use lockkit_core::DistributedLock;
use lockkit_core::url::ConnectUrl;
use lockkit_sql::SqlLock;

use crate::faults::{Faults, sql as faults, sql_deployment};
use crate::leftovers::{SWEEP_KEY, describe_count, poll_leftovers, rows_after_sweep};
use sqlx::{AssertSqlSafe, ConnectOptions as _, Connection as _};

pub(crate) struct SqlBackend {
    name: &'static str,
    start: fn() -> Result<Started>,
    faults: Option<Faults>,
}

pub(crate) static ALL: [SqlBackend; 5] = [
    SqlBackend { name: "postgres", start: || postgres("table"), faults: Some(faults::postgres) },
    SqlBackend { name: "postgres-pooler", start: behind_a_pooler, faults: None },
    SqlBackend {
        name: "postgres-version",
        start: || postgres("version"),
        faults: Some(faults::postgres),
    },
    SqlBackend { name: "mariadb", start: || mariadb("table"), faults: Some(faults::mariadb) },
    SqlBackend {
        name: "mariadb-version",
        start: || mariadb("version"),
        faults: Some(faults::mariadb),
    },
];

fn postgres(strategy: &str) -> Result<Started> {
    sql_deployment::start(Postgres::start, &format!("table={{space}}&strategy={strategy}"))
}

/// Uses transaction pooling, which delivers no notifications. Waiters therefore poll, often enough
/// to meet the time limits for backends with notifications.
fn behind_a_pooler() -> Result<Started> {
    let server = Postgres::start()?;
    let pooler = PgBouncer::start(&server, "max_client_conn = 2000\ndefault_pool_size = 50")?;
    let url = format!("{}?table={{space}}&poll_min=50ms&poll_max=200ms", pooler.url());
    Ok(Started::new(url, (pooler, server)))
}

/// With `LOCKKIT_GALERA`, the server is one node of a cluster.
fn mariadb(strategy: &str) -> Result<Started> {
    fn builder() -> MariaDbBuilder {
        MariaDb::builder().set("max_connections", 500)
    }

    let params = format!("table={{space}}&strategy={strategy}");
    if std::env::var_os("LOCKKIT_GALERA").is_some() {
        let nodes = builder().start_galera(2)?;
        // Every client uses the same node.
        let url = format!("{}?{params}&acknowledge=local-locks", nodes[0].url());
        return Ok(Started::new(url, nodes));
    }
    sql_deployment::start(|| builder().start(), &params)
}

#[async_trait]
impl Subject for SqlBackend {
    fn name(&self) -> &'static str {
        self.name
    }

    fn placeholder(&self) -> &'static str {
        "table={space}"
    }

    fn start(&self) -> Result<Option<Started>> {
        (self.start)().map(Some)
    }

    fn faults<'a>(&self, started: &'a Started, url: &ConnectUrl) -> Vec<Fault<'a>> {
        self.faults.map_or_default(|faults| faults(started, &table(url)))
    }

    fn has_chaos_test(&self) -> bool {
        self.faults.is_some()
    }

    fn notifications(&self) -> std::result::Result<(), &'static str> {
        match self.name {
            "postgres-pooler" => Err("the pooler delivers no notifications"),
            _ => Ok(()),
        }
    }

    /// Limits concurrency, because PostgreSQL starts a process for each connection.
    fn concurrency(&self) -> usize {
        6
    }

    fn has_connect_timeout(&self) -> bool {
        true
    }

    fn supports_migration(&self) -> bool {
        true
    }

    async fn connect(&self, url: &ConnectUrl) -> lockkit_core::Result<Arc<dyn DistributedLock>> {
        Ok(Arc::new(SqlLock::from_url(url)?))
    }

    async fn leftovers(&self, url: &ConnectUrl) -> Vec<String> {
        let find_leftovers = || async {
            count_unexpired(url).await.map(|count| describe_count(count, "unexpired rows"))
        };
        poll_leftovers(find_leftovers).await
    }

    async fn leftovers_after_sweep(&self, url: &ConnectUrl) -> Vec<String> {
        // `version` keeps its rows, because they store the fencing tokens.
        if self.name.ends_with("-version") {
            return self.leftovers(url).await;
        }
        rows_after_retention(self, url, "since = since - 60000000").await
    }
}

/// Returns the name of a case's lock table.
pub(crate) fn table(url: &ConnectUrl) -> String {
    url.clone().into_params().text("table").ok().flatten().unwrap_or_default()
}

/// Ages all rows past their retention with the assignment `age`, and reports what a sweep leaves.
pub(crate) async fn rows_after_retention(
    subject: &dyn Subject,
    url: &ConnectUrl,
    age: &str,
) -> Vec<String> {
    let table = table(url);
    if let Err(error) =
        query_number(url, format!("UPDATE {table} SET {age}; SELECT count(*) FROM {table}")).await
    {
        return vec![format!("cannot age the rows: {error}")];
    }
    let count = format!("SELECT count(*) FROM {table} WHERE name <> '{SWEEP_KEY}'");
    rows_after_sweep(subject, url, || query_number(url, count.clone())).await
}

/// Counts the unexpired claims in a case's table.
async fn count_unexpired(url: &ConnectUrl) -> sqlx::Result<i64> {
    let now = match url.scheme() {
        "postgres" => "extract(epoch FROM clock_timestamp()) * 1000000",
        _ => "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))",
    };
    query_number(url, format!("SELECT count(*) FROM {} WHERE ends > {now}", table(url))).await
}

/// Runs statements that return a single number, on a new connection.
pub(crate) async fn query_number(url: &ConnectUrl, query: String) -> sqlx::Result<i64> {
    let server_url = format!("{}:{}", url.scheme(), url.rest());
    let query = sqlx::raw_sql(AssertSqlSafe(query));
    if url.scheme() == "postgres" {
        let options: sqlx::postgres::PgConnectOptions = server_url.parse()?;
        let mut connection =
            options.extra_float_digits(None).disable_statement_logging().connect().await?;
        let row = query.fetch_one(&mut connection).await?;
        connection.close().await?;
        return sqlx::Row::try_get(&row, 0);
    }
    let options: sqlx::mysql::MySqlConnectOptions = server_url.parse()?;
    let mut connection = options.disable_statement_logging().connect().await?;
    let row = query.fetch_one(&mut connection).await?;
    connection.close().await?;
    sqlx::Row::try_get(&row, 0)
}
