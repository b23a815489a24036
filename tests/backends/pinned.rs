//! The SQL strategies that pin a connection, on PostgreSQL and MariaDB. Each case has its own
//! table.

use std::sync::Arc;
use std::time::Duration;

use conformance_tests::histories::Fault;
use conformance_tests::servers::{MariaDb, Postgres, Result, Started};
use conformance_tests::{Subject, async_trait};
use lockkit_core::DistributedLock;
use lockkit_core::url::ConnectUrl;
use lockkit_sql::SqlLock;

use crate::faults::{Faults, sql as faults, sql_deployment};
use crate::leftovers::{describe_count, poll_leftovers};
use crate::sql::{query_number, rows_after_retention, table};

/// One strategy on one server.
pub(crate) struct PinnedBackend {
    name: &'static str,
    start: fn() -> Result<Started>,
    faults: Faults,
}

/// MariaDB's idle session timeouts are in whole seconds.
const GRANULARITY: Duration = Duration::from_secs(1);

pub(crate) static ALL: [PinnedBackend; 6] = [
    PinnedBackend {
        name: "postgres-for-update",
        start: || postgres("for-update"),
        faults: faults::postgres_locks,
    },
    PinnedBackend {
        name: "postgres-advisory",
        start: || postgres("advisory"),
        faults: faults::postgres_locks,
    },
    PinnedBackend {
        name: "mariadb-for-update",
        start: || mariadb("for-update"),
        faults: faults::mariadb_locks,
    },
    PinnedBackend {
        name: "mariadb-advisory",
        start: || mariadb("advisory"),
        faults: faults::mariadb_locks,
    },
    PinnedBackend {
        name: "postgres-advisory-no-fences",
        start: || postgres("advisory&fences=false"),
        faults: faults::without_table::<Postgres>,
    },
    PinnedBackend {
        name: "mariadb-advisory-no-fences",
        start: || mariadb("advisory&fences=false"),
        faults: faults::without_table::<MariaDb>,
    },
];

/// Enough for the connections of all cases that run at a time.
const CONNECTIONS: u32 = 2000;

fn postgres(strategy: &str) -> Result<Started> {
    sql_deployment::start(
        || Postgres::builder().set("max_connections", CONNECTIONS).start(),
        &format!("table={{space}}&pool=300&strategy={strategy}"),
    )
}

fn mariadb(strategy: &str) -> Result<Started> {
    sql_deployment::start(
        || MariaDb::builder().set("max_connections", CONNECTIONS).start(),
        &format!("table={{space}}&pool=300&strategy={strategy}"),
    )
}

#[async_trait]
impl Subject for PinnedBackend {
    fn name(&self) -> &'static str {
        self.name
    }

    fn placeholder(&self) -> &'static str {
        "table={space}&pool=300"
    }

    fn start(&self) -> Result<Option<Started>> {
        (self.start)().map(Some)
    }

    fn faults<'a>(&self, started: &'a Started, url: &ConnectUrl) -> Vec<Fault<'a>> {
        (self.faults)(started, &table(url))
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

    fn granularity(&self) -> Duration {
        GRANULARITY
    }

    /// Only PostgreSQL's row locks can be attributed to a case's table. For MariaDB and for
    /// advisory locks, the suite relies on its check that the keys are free.
    async fn leftovers(&self, url: &ConnectUrl) -> Vec<String> {
        if url.scheme() != "postgres" {
            return Vec::new();
        }
        let query = format!(
            "SELECT count(*) FROM pg_locks WHERE relation = to_regclass('{}') AND mode LIKE 'Row%'",
            table(url)
        );
        let description = "locks of open transactions on the table";
        let find_leftovers = || async {
            query_number(url, query.clone()).await.map(|count| describe_count(count, description))
        };
        poll_leftovers(find_leftovers).await
    }

    async fn leftovers_after_sweep(&self, url: &ConnectUrl) -> Vec<String> {
        if self.name.ends_with("-no-fences") {
            return self.leftovers(url).await;
        }
        let age = match url.scheme() {
            "postgres" => "used = used - interval '2 days'",
            _ => "used = used - 2 * 86400",
        };
        [self.leftovers(url).await, rows_after_retention(self, url, age).await].concat()
    }

    /// Limits concurrency, because each client opens its own connections and each connection uses a
    /// server thread or process.
    fn concurrency(&self) -> usize {
        6
    }
}
