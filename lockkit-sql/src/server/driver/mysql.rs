//! Opens and configures connections to MySQL and MariaDB.

use std::time::SystemTime;

use sqlx::ConnectOptions;
use sqlx::mysql::{MySqlConnectOptions, MySqlSslMode};

use super::close_on_drop::CloseOnDrop;
use super::confirmation::{MARIADB_STATUS, ReplicaWait};
use super::connection::{DriverConnection, Purpose, ServerProperties};
use super::probe::Values;
use super::refusal;
use super::tls::handshake;
use crate::common::table::TableName;
use crate::server::config::ConnectSettings;
use crate::server::config::endpoints::Endpoint;
use crate::server::config::tls::Tls;
use crate::server::error::{Code, SqlError, classify, read_only};
use crate::server::format::dialect::{Dialect, IS_PRIMARY, LOCK_WAIT_TIMEOUT, server_id};

/// Builds the driver's connect options, without the URL's credentials.
pub(crate) fn options(connect: &ConnectSettings, endpoint: &Endpoint) -> MySqlConnectOptions {
    let tls = &connect.tls;
    let mut options = MySqlConnectOptions::new().enable_cleartext_plugin(tls.cleartext_password);
    options = match endpoint {
        Endpoint::Tcp(address, _) => options.host(&address.host).port(address.port),
        Endpoint::Socket(path, _) => options.socket(path),
    };
    if let Some(database) = &connect.database {
        options = options.database(database);
    }
    if let Some(ca) = &tls.files.ca {
        options = options.ssl_ca(ca);
    }
    if let Some((cert, key)) = &tls.files.client {
        options = options.ssl_client_cert(cert).ssl_client_key(key);
    }
    if let Some(name) = &tls.server_name {
        options = options.tls_sni_servername(name);
    }
    options.ssl_mode(match tls.mode {
        Tls::Disable => MySqlSslMode::Disabled,
        Tls::Prefer => MySqlSslMode::Preferred,
        Tls::Require => MySqlSslMode::Required,
        Tls::VerifyCa => MySqlSslMode::VerifyCa,
        Tls::VerifyFull => MySqlSslMode::VerifyIdentity,
    })
}

/// Connects and configures the session. A server that refuses writes to `table` is no primary.
pub(crate) async fn open(
    address: &str,
    options: &MySqlConnectOptions,
    table: &TableName,
    purpose: Purpose,
) -> Result<(DriverConnection, ServerProperties), SqlError> {
    // Calling a TLS setter makes the driver reread the files, which picks up rotated certificates.
    let options = options.clone().ssl_mode(options.get_ssl_mode()).disable_statement_logging();
    let inner = handshake::mysql(options).await.map_err(|error| classify_login(address, error))?;
    let mut driver = DriverConnection::MySql(CloseOnDrop::new(inner));
    let convert = |error| classify(address, error);
    // The server's `sql_mode` could include MariaDB's `SIMULTANEOUS_ASSIGNMENT`, which would break
    // the upserts. This is a request of its own, because a proxy may parse it to keep track of the
    // session's settings.
    let settings = format!(
        "SET SESSION autocommit = 1, innodb_lock_wait_timeout = {}, \
         sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION'",
        LOCK_WAIT_TIMEOUT.as_secs()
    );
    driver.run_text(settings).await.map_err(convert)?;
    // `SHOW` returns no row, rather than an error, if the server lacks the variable.
    let describe = format!(
        "SELECT CAST({IS_PRIMARY} AS SIGNED), \
         CAST(@@global.version LIKE '%MariaDB%' AS SIGNED), \
         TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)), {}; \
         SHOW SESSION VARIABLES WHERE variable_name IN ('binlog_format', 'innodb_read_only', \
         'wsrep_on', 'group_replication_single_primary_mode', 'group_replication_consistency', \
         'group_replication_group_name'); \
         {MARIADB_STATUS}",
        server_id(Dialect::MySql)
    );
    let sent = SystemTime::now();
    let rows = driver.run_text(describe).await.map_err(convert)?.rows;
    let (row, variables) = rows.split_first().ok_or(sqlx::Error::RowNotFound).map_err(convert)?;
    let clock = row.clock(2, sent);
    let variables = Values::from_rows(variables).map_err(convert)?;
    // Its error is often harmless, but would discard the rows of any request that it joined.
    let accepts_writes = match refusal::probe(&mut driver, address, table).await {
        Ok(()) => true,
        Err(error) if purpose == Purpose::Checking && error.code == Some(Code::WritesRefused) => {
            false
        }
        Err(error) => return Err(error),
    };
    if let Some(setting) = wait_for_cluster(&variables) {
        driver.run_text(format!("SET SESSION {setting}")).await.map_err(convert)?;
    }
    // Such a server passes the probe if the lock table is missing or the user may not write to it.
    let is_reader = variables.get("innodb_read_only") == Some("ON");
    let is_primary = accepts_writes && !is_reader && row.int(0).map_err(convert)? != 0;
    if !is_primary && purpose != Purpose::Checking {
        return Err(read_only(address));
    }
    let is_mariadb = row.int(1).map_err(convert)? != 0;
    let is_cluster = variables.get("wsrep_on") == Some("ON")
        || variables.get("group_replication_group_name").is_some_and(|name| !name.is_empty());
    let properties = ServerProperties {
        is_primary,
        pooled: false,
        statement_replication: variables.get("binlog_format") == Some("STATEMENT"),
        is_mariadb,
        server_id: (!is_cluster).then_some(row.int(3).map_err(convert)?),
        clock,
        replica_wait: if is_mariadb {
            ReplicaWait::mariadb(&variables)
        } else {
            ReplicaWait::MySql
        },
    };
    Ok((driver, properties))
}

/// The setting that makes a node of a multi-primary cluster apply the commits of the other nodes
/// before each statement. A statement that changes no row is not certified, so without it a lagging
/// node would miss a job's record, find a released key busy, or find a held lock gone.
fn wait_for_cluster(variables: &Values) -> Option<&'static str> {
    if variables.get("wsrep_on") == Some("ON") {
        // The bits stand for reads, updates and inserts.
        return Some("wsrep_sync_wait = @@session.wsrep_sync_wait | 7");
    }
    let is_multi_primary = variables.get("group_replication_single_primary_mode") == Some("OFF");
    let consistency = variables.get("group_replication_consistency");
    (is_multi_primary && matches!(consistency, Some("EVENTUAL" | "BEFORE_ON_PRIMARY_FAILOVER")))
        .then_some("group_replication_consistency = 'BEFORE'")
}

/// Like [`classify`], but explains a request for the cleartext plugin, which the driver reports as
/// a protocol error.
fn classify_login(address: &str, error: sqlx::Error) -> SqlError {
    if matches!(&error, sqlx::Error::Protocol(text) if text.contains("mysql_cleartext_plugin")) {
        return SqlError::configuration(format!(
            "{address} requests the password itself, as IAM, LDAP and PAM authentication do; to \
             allow that, set `cleartext_password=true` and `sslmode=verify-full`"
        ));
    }
    classify(address, error)
}
