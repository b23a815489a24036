//! Opens and configures connections to PostgreSQL.

use std::str::FromStr;
use std::time::SystemTime;

use lockkit_core::{Error, Result};
use sqlx::ConnectOptions;
use sqlx::error::DatabaseError;
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use super::close_on_drop::CloseOnDrop;
use super::confirmation::{POSTGRES_COLUMNS, ReplicaWait};
use super::connection::{DriverConnection, Purpose, ServerProperties};
use super::tls::handshake;
use crate::server::config::endpoints::Endpoint;
use crate::server::config::location::Location;
use crate::server::config::tls::Tls;
use crate::server::config::{ConnectSettings, libpq};
use crate::server::error::{SqlError, classify, missing_schema, read_only, with_driver_error};
use crate::server::format::dialect::{
    Dialect, LOCK_WAIT_TIMEOUT, postgres_has_schema, postgres_is_primary, server_id,
};

/// A custom startup parameter that detects transaction poolers, which reject or discard it.
/// Detection is not left to an option, because forgetting it would make prepared statements
/// collide.
const POOLER_PROBE: &str = "lockkit.session";

/// Builds the driver's connect options, without the URL's credentials.
pub(crate) fn options(connect: &ConnectSettings, endpoint: &Endpoint) -> Result<PgConnectOptions> {
    // Only the driver's parser can set `options` verbatim. A password, even an empty one, keeps it
    // from reading `.pgpass`.
    let escape = |text: &str| text.bytes().map(|byte| format!("%{byte:02X}")).collect::<String>();
    let session =
        connect.session.iter().map(|(name, value)| format!("&{}={}", escape(name), escape(value)));
    let url = format!("postgres://localhost?password={}", session.collect::<String>());
    let mut options = PgConnectOptions::from_str(&url).map_err(|_| {
        // The driver's error is dropped because it may quote the URL.
        Error::configuration("the SQL driver rejected `options` or `application_name`")
    })?;
    if let Some(password) = libpq::variable("PGPASSWORD") {
        options = options.password(&password);
    }
    if let Some(database) = &connect.database {
        options = options.database(database);
    }
    if connect.tls.system_roots {
        options = options.ssl_root_cert("system");
    }
    if let Some(ca) = &connect.tls.files.ca {
        options = options.ssl_root_cert(ca);
    }
    if let Some((cert, key)) = &connect.tls.files.client {
        options = options.ssl_client_cert(cert).ssl_client_key(key);
    }
    let mut tls = connect.tls.mode;
    match endpoint {
        Endpoint::Tcp(address, ip) => {
            options = options.host(&address.host).port(address.port);
            if let Some(ip) = ip {
                options = options.hostaddr(*ip);
            }
            if connect.tls.is_minimum {
                tls = tls.max(libpq::default_mode()?);
            }
        }
        Endpoint::Socket(directory, port) => {
            options = options.socket(directory).port(*port);
            // PostgreSQL has no TLS on Unix sockets, so libpq's forms do not apply the mode to them.
            if !connect.tls.covers_socket {
                tls = tls.min(Tls::Prefer);
            }
        }
    }
    Ok(options.ssl_mode(match tls {
        Tls::Disable => PgSslMode::Disable,
        Tls::Prefer => PgSslMode::Prefer,
        Tls::Require => PgSslMode::Require,
        Tls::VerifyCa => PgSslMode::VerifyCa,
        Tls::VerifyFull => PgSslMode::VerifyFull,
    }))
}

/// Removes the startup parameter `extra_float_digits`, which poolers reject and lockkit does not
/// need.
pub(crate) fn base_options(options: &PgConnectOptions) -> PgConnectOptions {
    // Calling a TLS setter makes the driver reread the files, which picks up rotated certificates.
    let mode = options.get_ssl_mode();
    options.clone().extra_float_digits(None).disable_statement_logging().ssl_mode(mode)
}

/// Connects and configures the session.
pub(crate) async fn open(
    address: &str,
    options: &PgConnectOptions,
    relaxed: bool,
    location: &Location,
    purpose: Purpose,
) -> Result<(DriverConnection, ServerProperties), SqlError> {
    let base_options = base_options(options);
    let nonce = format!("{:016x}", fastrand::u64(..));
    let lock_timeout = LOCK_WAIT_TIMEOUT.as_millis().to_string();
    let with_settings = base_options.clone().options([
        (POOLER_PROBE, nonce.as_str()),
        ("lock_timeout", lock_timeout.as_str()),
        ("default_transaction_isolation", "read committed"),
        // Commit confirmation relies on warnings, which a reloaded configuration could turn off.
        ("client_min_messages", "warning"),
        // The plan of a prepared statement is kept until the next `ANALYZE`. If it was made for a
        // nearly empty table, it would scan the table however large that becomes. Behind a pooler,
        // which applies none of these settings, each statement is planned for the current size.
        ("enable_seqscan", "off"),
    ]);
    let inner = match handshake::postgres(with_settings).await {
        Err(error) if refuses_settings(&error) => handshake::postgres(base_options).await,
        other => other,
    };
    let inner = CloseOnDrop::new(inner.map_err(|error| classify_startup(address, options, error))?);
    let qualifier = location.qualifier();
    let mut driver = DriverConnection::Postgres { inner, pooled: true, qualifier };
    let is_primary = postgres_is_primary(purpose == Purpose::Reporting);
    let has_schema = postgres_has_schema(location.schema.as_deref());
    // With `enable_seqscan` off, a scan that cannot be avoided looks so costly that the server would
    // compile it. `jit` is no startup parameter, because PostgreSQL 10 would reject it.
    let disable_jit = format!(
        "CASE WHEN current_setting('{POOLER_PROBE}', true) = '{nonce}' \
         AND current_setting('jit', true) = 'on' THEN set_config('jit', 'off', false) END"
    );
    let query = format!(
        "SELECT coalesce(current_setting('{POOLER_PROBE}', true), ''), \
         (NOT pg_is_in_recovery() AND {is_primary})::int::bigint, \
         (current_setting('synchronous_commit') = 'off')::int::bigint, {POSTGRES_COLUMNS}, \
         (extract(epoch FROM clock_timestamp()) * 1000000)::bigint, {has_schema}::int::bigint, \
         {}, {disable_jit}",
        server_id(Dialect::Postgres)
    );
    let sent = SystemTime::now();
    let convert = |error| classify(address, error);
    let result = driver.run_text(query).await.map_err(convert)?;
    let Some(row) = result.rows.first() else {
        return Err(SqlError::not_sent(format!(
            "{address} returned no row for the connection check"
        )));
    };
    let is_primary = row.int(1).map_err(convert)? != 0;
    if !is_primary && purpose != Purpose::Checking {
        return Err(read_only(address));
    }
    // Other clients find out when they create a table, and some advisory locks need none.
    if purpose == Purpose::Reporting && row.int(7).map_err(convert)? == 0 {
        return Err(missing_schema(address));
    }
    let pooled = row.ascii(0).map_err(convert)? != nonce;
    let properties = ServerProperties {
        is_primary,
        pooled,
        statement_replication: false,
        is_mariadb: false,
        server_id: if pooled { Some(row.int(8).map_err(convert)?) } else { None },
        replica_wait: ReplicaWait::Postgres {
            enabled: row.int(3).map_err(convert)? != 0 && !relaxed,
            may_list_senders: row.int(4).map_err(convert)? != 0,
            sends_warnings: row.int(5).map_err(convert)? != 0,
        },
        clock: row.clock(6, sent),
    };
    if let DriverConnection::Postgres { pooled, .. } = &mut driver {
        *pooled = properties.pooled;
    }
    let durability_matches = (row.int(2).map_err(convert)? != 0) == relaxed;
    if !durability_matches && !properties.pooled {
        let setting = if relaxed { "off" } else { "on" };
        driver.run_text(format!("SET synchronous_commit = {setting}")).await.map_err(convert)?;
    }
    Ok((driver, properties))
}

/// Like [`classify`], but attributes an invalid setting to the user's `options`.
fn classify_startup(address: &str, options: &PgConnectOptions, error: sqlx::Error) -> SqlError {
    let code = error.as_database_error().and_then(DatabaseError::code);
    // A syntax error, an unknown setting, an invalid value, a setting that a session cannot change.
    let is_invalid = matches!(code.as_deref(), Some("42601" | "42704" | "22023" | "55P02"));
    if options.get_options().is_some() && (is_invalid || refuses_settings(&error)) {
        let text = format!(
            "{address} rejected a session setting from `options`, `search_path` or `PGOPTIONS`; \
             behind a pooler, select the schema with `schema=`"
        );
        return with_driver_error(SqlError::configuration(text), error);
    }
    classify(address, error)
}

/// Whether the error comes from a pooler that rejects unknown startup parameters.
fn refuses_settings(error: &sqlx::Error) -> bool {
    error.as_database_error().is_some_and(|e| e.message().contains("startup parameter"))
}
