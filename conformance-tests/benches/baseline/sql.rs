//! The PostgreSQL and MySQL baselines: minimal prepared statements for each strategy, on dedicated
//! connections per task.
//!
//! Every baseline issues a fencing token. If lockkit's strategy commits that token in a separate
//! transaction, so does the baseline.

use std::sync::Arc;
use std::time::Duration;

use conformance_tests::async_trait;
use conformance_tests::measure::{Baseline, BaselineClient};
use conformance_tests::servers::{MariaDb, Postgres};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Token};
use lockkit_sql::SqlLock;
use sqlx::{AssertSqlSafe, Connection, Row};

use crate::network::Endpoint;
use crate::sql_statements::{MARIADB, POSTGRES, Param, Statement, Strategy};

pub(crate) const STRATEGIES: [&str; 4] = ["table", "version", "for-update", "advisory"];

enum Server {
    Postgres(Postgres),
    MariaDb(MariaDb),
}

impl Server {
    /// Starts a server that flushes every commit, as in production.
    fn start(name: &str) -> Self {
        if name == "postgres" {
            let server =
                Postgres::builder().set("fsync", "on").start().expect("failed to start the server");
            server.sql(POSTGRES.schema).expect("failed to create the tables");
            return Self::Postgres(server);
        }
        let server = MariaDb::builder().set("innodb-flush-log-at-trx-commit", 1).start();
        let server = server.expect("failed to start the server");
        server.sql(MARIADB.schema).expect("failed to create the tables");
        Self::MariaDb(server)
    }
}

/// A temporary server with the baseline's tables.
pub(crate) struct Fixture {
    url: String,
    _endpoint: Endpoint,
    server: Server,
}

impl Fixture {
    pub(crate) fn new(name: &str, round_trip: Option<Duration>) -> Self {
        let server = Server::start(name);
        let (url, address) = match &server {
            Server::Postgres(server) => (server.url(), server.address()),
            Server::MariaDb(server) => (server.url(), server.address()),
        };
        let endpoint = Endpoint::new(address, round_trip);
        let url = url.replace(&address.to_string(), &endpoint.address.to_string());
        Self { url, _endpoint: endpoint, server }
    }

    pub(crate) fn url(&self) -> String {
        self.url.clone()
    }

    pub(crate) fn lock(&self, strategy: &str) -> Arc<dyn DistributedLock> {
        let url = ConnectUrl::parse(&format!("{}?pool=32&strategy={strategy}", self.url));
        Arc::new(SqlLock::from_url(&url.expect("invalid URL")).expect("invalid URL"))
    }

    pub(crate) fn baseline(&self, strategy: &str) -> Arc<dyn Baseline> {
        let index =
            STRATEGIES.iter().position(|known| *known == strategy).expect("unknown strategy");
        let url = self.url.clone();
        match self.server {
            Server::Postgres(_) => {
                Arc::new(PostgresBaseline { url, sql: &POSTGRES.strategies[index] })
            }
            Server::MariaDb(_) => {
                Arc::new(MariaDbBaseline { url, sql: &MARIADB.strategies[index] })
            }
        }
    }
}

struct Session<C> {
    connection: C,
    /// Runs the statements that must commit outside the lock's transaction.
    side_connection: C,
    sql: &'static Strategy,
    token: Token,
    version: i64,
}

/// Implements the baseline for one sqlx connection type; the two drivers share no concrete type.
macro_rules! baseline {
    ($baseline:ident, $connection:ty) => {
        struct $baseline {
            url: String,
            sql: &'static Strategy,
        }

        #[async_trait]
        impl Baseline for $baseline {
            async fn open(&self) -> Box<dyn BaselineClient> {
                let open = || async {
                    <$connection>::connect(&self.url).await.expect("failed to connect")
                };
                let connection = open().await;
                let side_connection = open().await;
                let sql = self.sql;
                let token = Token::new();
                Box::new(Session { connection, side_connection, sql, token, version: 0 })
            }
        }

        impl Session<$connection> {
            /// Executes `statement` and returns whether it returned or changed a row. A statement
            /// without parameters (transaction control) always returns `true`.
            async fn run(&mut self, statement: &Statement, key: &str) -> bool {
                if statement.params.is_empty() {
                    let text = sqlx::raw_sql(AssertSqlSafe(statement.text));
                    text.execute(&mut self.connection).await.expect("request failed");
                    return true;
                }
                let mut query = sqlx::query(AssertSqlSafe(statement.text));
                for param in statement.params {
                    query = match param {
                        Param::Key => query.bind(key.as_bytes().to_vec()),
                        Param::Token => query.bind(self.token.as_bytes().to_vec()),
                        Param::Version => query.bind(self.version),
                    };
                }
                let connection = if statement.outside_transaction {
                    &mut self.side_connection
                } else {
                    &mut self.connection
                };
                if !statement.returns_row {
                    return query
                        .execute(connection)
                        .await
                        .expect("request failed")
                        .rows_affected()
                        > 0;
                }
                let rows = query.fetch_all(connection).await.expect("request failed");
                self.version = rows.first().map_or(0, |row| row.get(0));
                !rows.is_empty()
            }
        }

        #[async_trait]
        impl BaselineClient for Session<$connection> {
            async fn acquire(&mut self, key: &str) -> bool {
                self.token = Token::new();
                for statement in self.sql.acquire {
                    let done = self.run(statement, key).await;
                    assert!(done, "failed to acquire the uncontended key {key}");
                }
                true
            }

            async fn release(&mut self, key: &str) {
                self.run(&self.sql.release, key).await;
            }
        }
    };
}
baseline!(PostgresBaseline, sqlx::PgConnection);
baseline!(MariaDbBaseline, sqlx::MySqlConnection);
