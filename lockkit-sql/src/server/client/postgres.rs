//! Opens and configures connections to PostgreSQL.

use std::path::Path;
use std::str::FromStr;

use lockkit_core::{Error, Result, encoding};
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use super::connection::{DriverConnection, ServerProperties};
use super::tls::{handshake, libpq};
use crate::server::config::location::Qualifier;
use crate::server::config::{ConnectSettings, Tls};
use crate::server::error::{SqlError, classify, read_only};

/// A custom startup parameter that detects transaction poolers, which reject or discard it.
const POOLER_PROBE: &str = "lockkit.session";

/// How long a statement waits for a row lock, in milliseconds. lockkit's statements are short.
const LOCK_TIMEOUT: &str = "1000";

/// Builds the driver's connect options.
pub(crate) fn options(
    connect: &ConnectSettings,
    host: Option<(&str, u16)>,
    socket: Option<&Path>,
) -> Result<PgConnectOptions> {
    // The driver looks up this host and user in `.pgpass` only when it parses a URL.
    let part = |text: &Option<String>| {
        text.as_deref().map(|text| encoding::encode(text).replace(':', "%3A")).unwrap_or_default()
    };
    let (host, port) = host.unwrap_or(("localhost", 5432));
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let separator = if connect.username.is_some() { "@" } else { "" };
    let url = format!(
        "postgres://{}{separator}{host}:{port}/{}",
        part(&connect.username),
        part(&connect.database)
    );
    let mut options = PgConnectOptions::from_str(&url).map_err(|_| {
        // The driver's error is dropped because it may quote the URL.
        Error::configuration("the SQL driver rejected the URL; check its host, user and database")
    })?;
    if let Some(socket) = socket {
        options = options.socket(socket);
    }
    if let Some(password) = &connect.password {
        options = options.password(password);
    }
    if let Some(ca) = &connect.files.ca {
        options = options.ssl_root_cert(ca);
    }
    if let Some((cert, key)) = &connect.files.client {
        options = options.ssl_client_cert(cert).ssl_client_key(key);
    }
    let tls = match connect.tls {
        Some(tls) => tls,
        // libpq does not apply `PGSSLMODE` to Unix sockets.
        None if socket.is_some() => Tls::default(),
        None => libpq::default_mode()?,
    };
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

/// Connects, configures the session and rejects a read-only server.
pub(crate) async fn open(
    address: &str,
    options: &PgConnectOptions,
    relaxed: bool,
    qualifier: Option<Qualifier>,
) -> Result<(DriverConnection, ServerProperties), SqlError> {
    let base_options = base_options(options);
    let nonce = format!("{:016x}", fastrand::u64(..));
    let with_settings = base_options.clone().options([
        (POOLER_PROBE, nonce.as_str()),
        ("lock_timeout", LOCK_TIMEOUT),
        ("default_transaction_isolation", "read committed"),
    ]);
    let inner = match handshake::postgres(with_settings).await {
        Err(error) if refuses_settings(&error) => handshake::postgres(base_options).await,
        other => other,
    };
    let inner = inner.map_err(|error| classify(address, error))?;
    let mut driver = DriverConnection::Postgres { inner, pooled: true, qualifier };
    let query = format!(
        "SELECT coalesce(current_setting('{POOLER_PROBE}', true), ''), \
         (pg_is_in_recovery() OR current_setting('transaction_read_only') = 'on')::int::bigint, \
         (current_setting('synchronous_commit') = 'off')::int::bigint"
    );
    let result = driver.run_text(query).await;
    let result = result.map_err(|error| classify(address, error))?;
    let decode_error = |error| classify(address, error);
    let Some(row) = result.rows.first() else {
        return Err(SqlError::not_sent(format!(
            "{address} returned no row for the connection check"
        )));
    };
    if row.int(1).map_err(decode_error)? != 0 {
        return Err(read_only(address));
    }
    let properties = ServerProperties {
        pooled: row.ascii(0).map_err(decode_error)? != nonce,
        non_durable_commits: row.int(2).map_err(decode_error)? != 0,
        statement_replication: false,
    };
    if let DriverConnection::Postgres { pooled, .. } = &mut driver {
        *pooled = properties.pooled;
    }
    let durability_matches = properties.non_durable_commits == relaxed;
    if !durability_matches && !properties.pooled {
        let setting = if relaxed { "off" } else { "on" };
        let set = driver.run_text(format!("SET synchronous_commit = {setting}")).await;
        set.map_err(|error| classify(address, error))?;
    }
    Ok((driver, properties))
}

/// Whether the error comes from a pooler that rejects unknown startup parameters.
fn refuses_settings(error: &sqlx::Error) -> bool {
    error.as_database_error().is_some_and(|e| e.message().contains("startup parameter"))
}
