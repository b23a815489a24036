//! Administrative queries: listing held keys and describing the server.
//!
//! Every strategy's table stores the key in the column `name`.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use lockkit_core::listing::behind;
use lockkit_core::{Cursor, Page, Reading, Result, Server, Work};

use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::server::client::Client;
use crate::server::client::connection::{Request, Row};
use crate::server::client::deployment::privileges::{self, Privilege};
use crate::server::error::{Code, malformed};
use crate::server::format::dialect::Dialect;
use crate::server::format::hex::decode_hex;
use crate::server::format::statement::{Statement, Value};
use crate::server::transactions;

/// The number of rows that one page scans, whether or not they are held.
const PAGE_SIZE: usize = 500;

#[derive(Debug)]
pub(crate) struct Admin {
    client: Arc<Client>,
    list: Statement,
    server: Statement,
    privileges: Vec<Privilege>,
}

/// Returns the hex-encoded names in `from..until`, and whether each is held. Index 0 is for
/// PostgreSQL, index 1 for MySQL.
const LIST: [&str; 2] = [
    r#"SELECT encode(name, 'hex'),
  (ends > (extract(epoch FROM clock_timestamp()) * 1000000)::bigint)::int::bigint
FROM "{t}" WHERE name >= {from} AND name < {until} ORDER BY name LIMIT {limit}"#,
    "SELECT HEX(name), CASE WHEN ends > TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) \
     THEN 1 ELSE 0 END FROM `{t}` WHERE name >= {from} AND name < {until} ORDER BY name LIMIT {limit}",
];

/// The version, the clock and, for PostgreSQL, the WAL position.
const SERVER: [&str; 2] = [
    "SELECT current_setting('server_version'),
  (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
  CASE WHEN pg_is_in_recovery() THEN 0 ELSE (pg_current_wal_insert_lsn() - '0/0'::pg_lsn)::bigint END",
    "SELECT CAST(VERSION() AS BINARY), TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)), 0",
];

/// How many statements MySQL and MariaDB have run.
const STATEMENT_COUNT: &str = "SHOW GLOBAL STATUS LIKE 'Questions'";

impl Admin {
    pub(crate) fn new(client: Arc<Client>, strategy: Strategy, table: &TableName) -> Self {
        let dialect = client.dialect;
        let new = |texts: [&str; 2]| {
            let text = match dialect {
                Dialect::Postgres => texts[0],
                Dialect::MySql => texts[1],
            };
            let text =
                text.replace("{t}", table.as_str()).replace("{limit}", &PAGE_SIZE.to_string());
            Statement::new(dialect, &text, &["from", "until"])
        };
        let privileges = Privilege::all(dialect, strategy, table);
        Self { client, list: new(LIST), server: new(SERVER), privileges }
    }

    /// Returns one page of the held keys that start with `prefix`.
    pub(crate) async fn list(
        &self,
        prefix: &str,
        from: Option<&Cursor>,
        timeout: Duration,
    ) -> Result<Page> {
        let (client, until) = (&self.client, behind(prefix.as_bytes()));
        let from = from.map_or(prefix.as_bytes(), Cursor::as_bytes);
        let args = [("from", Value::Bytes(from)), ("until", Value::Bytes(&until))];
        let response = client.execute(&client.requests, &self.list, &args, timeout).await?;
        let row = |row: &Row| {
            // A name that is not UTF-8 is not a lockkit key.
            Ok((decode_hex(&row.ascii(0)?).unwrap_or_default(), row.int(1)? != 0))
        };
        let rows = response.result.rows.iter().map(row).collect::<Result<Vec<_>, _>>();
        Ok(Page::in_order(rows.map_err(malformed)?, PAGE_SIZE))
    }

    /// Describes what keeps the functions of [`transactions`] from working in this database, with
    /// the remedy. It changes nothing.
    pub(crate) async fn diagnose_fences(&self, timeout: Duration) -> Result<Option<String>> {
        let client = &self.client;
        // PostgreSQL logs each statement that fails, so its catalog is searched first.
        let (create, may_exist) = match self.client.dialect {
            Dialect::Postgres => {
                let find = Request::Text("SELECT count(to_regclass('lockkit_fences'))");
                let found = client.execute_on_other_table(find, timeout).await?;
                (transactions::POSTGRES_TABLE, found.number() > 0)
            }
            Dialect::MySql => (transactions::MYSQL_TABLE, true),
        };
        if may_exist {
            let probe = privileges::probe_upsert("lockkit_fences");
            match client.execute_on_other_table(Request::Text(&probe), timeout).await {
                Ok(_) => return Ok(None),
                Err(error) if matches!(error.code, Some(Code::MissingTable | Code::Denied)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Some(format!(
            "`begin_fenced`, `check_fence` and `lock_in_transaction` will not work in this \
             database; to use them, run `{create}` and `GRANT SELECT, INSERT, UPDATE ON \
             lockkit_fences TO user_name` as an administrator"
        )))
    }

    /// Reads the server's version, clock and operation counter, and checks its configuration and
    /// the user's privileges.
    pub(crate) async fn server(&self, timeout: Duration) -> Result<Server> {
        let client = &self.client;
        let sent = SystemTime::now();
        let response = client.execute(&client.requests, &self.server, &[], timeout).await?;
        let Some(row) = response.result.rows.first() else { return Ok(Server::default()) };
        let read = || Ok((row.ascii(0)?, row.int(1)?, row.int(2)?));
        let (version, micros, written) = read().map_err(malformed)?;
        let mut server = Server::new(client.connector.address());
        // As in `15.8 (Debian 15.8-0+deb12u1)`.
        server.version = version.split(' ').next().map(str::to_owned);
        server.clock = Reading::of_micros(u64::try_from(micros).unwrap_or(0), sent);
        server.work = match client.dialect {
            Dialect::Postgres => {
                u64::try_from(written).ok().map(|done| Work { done, what: "bytes of log" })
            }
            Dialect::MySql => {
                let statement = Statement::new(client.dialect, STATEMENT_COUNT, &[]);
                let response = client.execute(&client.requests, &statement, &[], timeout).await?;
                let count = response.result.rows.first().and_then(|row| row.ascii(1).ok());
                count.and_then(|n| n.parse().ok()).map(|done| Work { done, what: "statements" })
            }
        };
        if client.connector.is_pooled() {
            let text = "a connection pooler is between this client and the server";
            server.facts.push(("pooler", text.to_owned()));
        }
        let mut conn = client.requests.acquire(Instant::now() + timeout, None).await?;
        let missing = privileges::find_missing(&mut conn, client.dialect, &self.privileges);
        if let Ok(Ok(missing)) = tokio::time::timeout(timeout / 4, missing).await {
            server.dangers.extend(missing.into_iter().map(|text| ("privileges", text)));
        } else {
            let text = "cannot determine the user's privileges; the check did not complete";
            server.facts.push(("privileges", text.to_owned()));
        }
        match tokio::time::timeout(timeout / 2, client.connector.check(&mut conn)).await {
            Ok(Ok(report)) => {
                report.findings.into_iter().for_each(|finding| finding.describe(&mut server));
            }
            _ => {
                let text = "cannot determine whether replication is synchronous; the check did not complete";
                server.facts.push(("role", text.to_owned()));
            }
        }
        Ok(server)
    }
}
