//! Describes the server, and what keeps jobs and fenced transactions from working on it.

use std::sync::Arc;
use std::time::SystemTime;

use lockkit_core::support::{Check, Finding, Level, Status};
use lockkit_core::{Deadline, Error, OperationCounter, Result, Server};

use crate::server::client::Client;
use crate::server::deployment::incarnation::Found;
use crate::server::deployment::privileges::{self, Privilege};
use crate::server::error::{Code, malformed};
use crate::server::format::dialect::Dialect;
use crate::server::format::statement::Statement;
use crate::server::grace::Grace;
use crate::server::transactions;
use crate::server::watermark::Watermarks;

/// The version, the clock and, for PostgreSQL, the WAL position. Index 0 is for PostgreSQL, index 1
/// for MySQL.
const SERVER: [&str; 2] = [
    "SELECT current_setting('server_version'),
  (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
  CASE WHEN pg_is_in_recovery() THEN 0 ELSE (pg_current_wal_insert_lsn() - '0/0'::pg_lsn)::bigint END",
    "SELECT CAST(VERSION() AS BINARY), TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)), 0",
];

/// How many statements MySQL and MariaDB have run.
const STATEMENT_COUNT: &str = "SHOW GLOBAL STATUS LIKE 'Questions'";

/// Runs all checks, and restarts `deadline` for each. Fails only if the server cannot be read.
pub(crate) async fn describe(
    client: &Arc<Client>,
    watermarks: &Arc<Watermarks>,
    grace: &Grace,
    privileges: &[Privilege],
    deadline: Deadline,
) -> Result<Server> {
    let (mut server, incarnation) =
        client.within(deadline, read_server(client, privileges, deadline)).await?;
    server.add(grace.diagnose(incarnation, deadline.restarted()).await);

    let core = &client.connector.core;
    let jobs = core.run_with_retry(|| {
        let client = Arc::clone(client);
        let watermarks = Arc::clone(watermarks);
        let deadline = deadline.restarted();
        async move { client.within(deadline, watermarks.diagnose(deadline)).await }
    });
    let fences = core.run_with_retry(|| {
        let client = Arc::clone(client);
        let deadline = deadline.restarted();
        async move { diagnose_fences(&client, deadline).await }
    });
    // These are not warnings, because locks need neither table.
    let tables = [(Check::JobRecords, "jobs", jobs.await), (Check::Other, "fences", fences.await)];
    for (check, topic, problem) in tables {
        let (status, text) = match problem {
            Ok(None) => continue,
            Ok(Some(text)) => (Status::Failed, text),
            Err(error) => (Status::NotChecked, format!("cannot check the table: {error}")),
        };
        server.add(Finding::new(check, status, text).topic(topic).level(Level::Note));
    }
    Ok(server)
}

/// Adds the owner of a PostgreSQL lock table that the user may not use to the error `denied`.
pub(crate) async fn explain_denial(client: &Client, denied: Error, deadline: Deadline) -> Error {
    // After a rejected login, another one could count towards a lock-out.
    if client.dialect != Dialect::Postgres || !client.connector.has_connected() {
        return denied;
    }
    let find_owner = format!(
        "SELECT pg_get_userbyid(relowner)::text FROM pg_class WHERE relname = '{}' \
         AND relkind IN ('r', 'p') AND NOT has_table_privilege(oid, 'SELECT') \
         ORDER BY pg_table_is_visible(oid) DESC LIMIT 1",
        client.connector.table().as_str()
    );
    let Ok(result) = client.query(&find_owner, deadline).await else { return denied };
    let Some(Ok(owner)) = result.rows.first().map(|row| row.ascii(0)) else { return denied };
    denied.context(&format!(
        "the lock table is owned by `{}`; if logins rotate, give lockkit's tables to their common \
         role with `REASSIGN OWNED`, and make each login use it with `ALTER ROLE login SET role`",
        owner.escape_debug()
    ))
}

/// Describes what keeps the functions of [`transactions`] from working in this database, with
/// the remedy. It changes nothing.
async fn diagnose_fences(client: &Client, deadline: Deadline) -> Result<Option<String>> {
    // PostgreSQL logs each statement that fails, so its catalog is searched first.
    let (create, may_exist) = match client.dialect {
        Dialect::Postgres => {
            let found =
                client.query("SELECT count(to_regclass('lockkit_fences'))", deadline).await?;
            (transactions::POSTGRES_TABLE, found.number() > 0)
        }
        Dialect::MySql => (transactions::MYSQL_TABLE, true),
    };
    if may_exist {
        let probe = privileges::probe_upsert("lockkit_fences");
        match client.query(&probe, deadline).await {
            Ok(_) => return Ok(None),
            Err(error) if matches!(error.code, Some(Code::MissingTable | Code::Denied)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Some(format!(
        "the library's fenced transactions and transaction locks will not work in this \
         database; to use them, run `{create}` and `GRANT SELECT, INSERT, UPDATE ON \
         lockkit_fences TO user_name` as an administrator"
    )))
}

/// Reads the server's version, clock and operation counter, and checks its configuration and
/// the user's privileges.
async fn read_server(
    client: &Client,
    privileges: &[Privilege],
    deadline: Deadline,
) -> Result<(Server, Option<Found>)> {
    let text = SERVER[usize::from(client.dialect == Dialect::MySql)];
    let statement = Statement::new(client.dialect, text, &[]);
    let sent = SystemTime::now();
    let response = client.execute(&statement, &[], deadline).await?;
    let Some(row) = response.result.rows.first() else { return Ok((Server::default(), None)) };
    let read = || Ok((row.ascii(0)?, row.int(2)?));
    let (version, written) = read().map_err(malformed)?;
    let mut server = Server::new(client.connector.address());
    // As in `15.8 (Debian 15.8-0+deb12u1)`.
    server.version = version.split(' ').next().map(str::to_owned);
    server.clock = row.clock(1, sent);
    server.work = match client.dialect {
        Dialect::Postgres => {
            u64::try_from(written).ok().map(|done| OperationCounter { done, what: "bytes of log" })
        }
        Dialect::MySql => {
            let statement = Statement::new(client.dialect, STATEMENT_COUNT, &[]);
            let response = client.execute(&statement, &[], deadline).await?;
            let count = response.result.rows.first().and_then(|row| row.ascii(1).ok());
            count
                .and_then(|n| n.parse().ok())
                .map(|done| OperationCounter { done, what: "statements" })
        }
    };
    if client.connector.is_pooled() {
        let text = "a connection pooler is between this client and the server";
        server.add_detail("pooler", text);
    }
    let mut conn = client.pool.acquire(deadline).await?;
    let missing = privileges::find_missing(&mut conn, client.dialect, privileges);
    if let Ok(Ok(missing)) = tokio::time::timeout(deadline.timeout() / 4, missing).await {
        for text in missing {
            server.add(Finding::new(Check::Permissions, Status::Failed, text).topic("privileges"));
        }
    } else {
        let text = "cannot determine the user's privileges; the check did not complete";
        server.add(Finding::new(Check::Permissions, Status::NotChecked, text).topic("privileges"));
    }
    let mut incarnation = None;
    match tokio::time::timeout(deadline.timeout() / 2, client.connector.check(&mut conn)).await {
        Ok(Ok(report)) => {
            incarnation = report.incarnation;
            report.findings.into_iter().for_each(|finding| server.add(finding));
        }
        _ => {
            let text =
                "cannot determine whether replication is synchronous; the check did not complete";
            server.add(Finding::new(Check::Settings, Status::NotChecked, text).topic("role"));
        }
    }
    Ok((server, incarnation))
}
