//! Configuration: URL parsing, options and the location of the table.
//!
//! sqlx's own parser accepts only one host, and ignores unknown parameters after logging their
//! values. It therefore receives only parameters that are known here.

pub(crate) mod connections;
pub(crate) mod endpoints;
mod foreign;
pub(crate) mod libpq;
pub(crate) mod location;
pub(crate) mod options;
mod parameter;
pub(crate) mod tls;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use lockkit_core::url::{Authority, ConnectUrl, Login, Params};
use lockkit_core::{Error, Names, Result, Settings};

use self::endpoints::Endpoint;
use self::libpq::Env;
use self::options::{POOL_SIZES, SqlOptions};
use self::parameter::Parameter;
use self::tls::TlsSettings;
use crate::common::strategy::Strategy;
use crate::server::format::dialect::Dialect;

/// The connect options of either sqlx driver.
#[derive(Clone)]
pub(crate) enum DriverOptions {
    Postgres(Box<sqlx::postgres::PgConnectOptions>),
    MySql(Box<sqlx::mysql::MySqlConnectOptions>),
}

/// A parsed connection URL.
#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) dialect: Dialect,
    /// The servers to try, in order.
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) connect: ConnectSettings,
    pub(crate) settings: Settings,
    pub(crate) options: SqlOptions,
    /// To be emitted once the client exists.
    pub(crate) warnings: Vec<String>,
}

/// Credentials and transport settings.
#[derive(Clone, Default)]
pub(crate) struct ConnectSettings {
    pub(crate) login: Login,
    pub(crate) database: Option<String>,
    pub(crate) tls: TlsSettings,
    /// `None` unless the user has configured it.
    pub(crate) connect_timeout: Option<Duration>,
    /// PostgreSQL: the session's parameters, in order, for the driver to parse.
    pub(crate) session: Vec<(String, String)>,
    /// PostgreSQL: the files to search if no other source has a password.
    pub(crate) passfiles: Vec<PathBuf>,
}

impl fmt::Debug for ConnectSettings {
    /// Omits the user name, password, database and session parameters.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectSettings")
            .field("tls", &self.tls)
            .field("connect_timeout", &self.connect_timeout)
            .finish_non_exhaustive()
    }
}

/// Parses `url`. For PostgreSQL, `env` supplies what it omits. Accesses the file system.
pub(crate) fn parse_url(url: &ConnectUrl, env: Env<'_>) -> Result<Config> {
    let dialect = match url.scheme() {
        "postgres" | "postgresql" => Dialect::Postgres,
        "mysql" | "mariadb" => Dialect::MySql,
        scheme => {
            return Err(Error::configuration(format!(
                "`{scheme}:` is not a SQL server scheme; use `postgres:` or `mysql:`"
            )));
        }
    };
    // The name of a database may contain slashes.
    let authority = Authority::with_folders(url)?;
    let mut params = url.clone().into_params();
    let mut warnings = Vec::new();
    params.screen(if dialect == Dialect::Postgres { foreign::POSTGRES } else { foreign::MYSQL })?;
    let settings = Settings::default().read(&mut params)?;
    let has_socket_parameter = params.clone().text_or_empty("socket").is_some();
    let endpoints = endpoints::read(dialect, authority.hosts(), &mut params, env, &mut warnings)?;
    let path = authority.path().map(|path| path.trim_start_matches('/'));
    let mut connect = ConnectSettings {
        login: read_login(&authority, &mut params)?,
        database: path.filter(|path| !path.is_empty()).map(str::to_owned),
        tls: TlsSettings::read(dialect, url.scheme(), &mut params, env)?,
        connect_timeout: params.connect_timeout()?,
        ..ConnectSettings::default()
    };
    if dialect == Dialect::Postgres {
        connect.tls.covers_socket = has_socket_parameter;
        connect.read_postgres(&mut params, env, &mut warnings)?;
    }
    let options = read_options(&mut params)?;
    params.finish(url.scheme())?;
    if dialect == Dialect::MySql && connect.database.is_none() {
        return Err(Error::configuration(
            "the URL has no database for the lock table; use `mysql://host/database`",
        ));
    }
    connect.reject_nul()?;
    Ok(Config { dialect, endpoints, connect, settings, options, warnings })
}

/// As in the drivers, `user` and `password` override the text before the `@`.
fn read_login(authority: &Authority, params: &mut Params) -> Result<Login> {
    let user = Parameter::take_value(params, &["user"])?;
    let password = params.text_or_empty("password").filter(|password| !password.is_empty());
    let written = authority.user(params)?;
    let login = Login::new(user.or(written.0), password.or(written.1));
    login.with_password_file("password_file", params.text("password_file")?)
}

impl ConnectSettings {
    fn read_postgres(
        &mut self,
        params: &mut Params,
        env: Env<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<()> {
        self.database = Parameter::take_value(params, &["dbname"])?.or(self.database.take());
        self.connect_timeout =
            self.connect_timeout.or_else(|| libpq::connect_timeout(env, warnings));

        let passfile = Parameter::take_value(params, &["passfile"])?;
        if !self.login.has_password() && env("PGPASSWORD").is_none() {
            self.passfiles = libpq::passfiles(passfile, env);
        }

        self.session = params.take_for_driver(|name| {
            name == "options" || (name.starts_with("options[") && name.ends_with(']'))
        });
        // Makes the name known to the error for a misspelled parameter.
        params.text_or_empty("options");
        // The spellings of Go's drivers and JDBC. Ignoring them would select another table.
        let search_path = Parameter::take_value(params, &["search_path", "currentSchema"])?;
        self.session.extend(search_path.map(|path| ("options[search_path]".to_owned(), path)));
        let name = Parameter::take_value(params, &["application_name", "ApplicationName"])?;
        let fallback = Parameter::take_value(params, &["fallback_application_name"])?;
        let name = name.or_else(|| env("PGAPPNAME")).or(fallback);
        self.session.extend(name.map(|name| ("application_name".to_owned(), name)));
        Ok(())
    }

    /// Both protocols end these strings with a NUL, so the server would misread what follows one.
    fn reject_nul(&self) -> Result<()> {
        let names = [self.login.username(), self.database.as_deref()].into_iter().flatten();
        let session = self.session.iter().map(|(_, value)| value.as_str());
        if names.chain(session).any(|text| text.contains('\0')) {
            return Err(Error::configuration(
                "the URL's user, database or session parameters contain a NUL character (`%00`)",
            ));
        }
        Ok(())
    }
}

fn read_options(params: &mut Params) -> Result<SqlOptions> {
    let defaults = SqlOptions::default();
    Ok(SqlOptions {
        strategy: Strategy::read(params)?,
        table: params.text("table")?,
        schema: params.text("schema")?,
        migrate: params.flag("migrate")?.unwrap_or(defaults.migrate),
        pool: match params.number("pool", POOL_SIZES)? {
            Some(n) => usize::try_from(n).unwrap_or(defaults.pool),
            None => defaults.pool,
        },
        relaxed: params
            .choice("durability", &[("full", false), ("relaxed", true)])?
            .unwrap_or(defaults.relaxed),
        grace_period: params.duration("grace_period")?,
        session_pooler: params
            .choice("pool_mode", &[("session", true), ("transaction", false)])?
            .unwrap_or(defaults.session_pooler),
        names: Names::read(params)?.unwrap_or(defaults.names),
        fences: params.flag("fences")?.unwrap_or(defaults.fences),
    })
}

#[cfg(test)]
mod tests;
