//! Configuration: URL parsing, options and the location of the table.

pub(crate) mod location;
pub(crate) mod options;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use lockkit_core::url::{Address, Authority, ConnectUrl, Params, TlsFiles};
use lockkit_core::{Error, Result, Settings};

use self::options::{POOL_SIZES, SqlOptions};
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
    pub(crate) endpoint: Endpoint,
    pub(crate) connect: ConnectSettings,
    pub(crate) settings: Settings,
    pub(crate) options: SqlOptions,
}

/// Where the server listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// The hosts to try, in order.
    Hosts(Vec<Address>),
    /// For PostgreSQL, the socket's directory and the port in its file name. For MySQL, the socket.
    Socket(PathBuf, u16),
}

/// Credentials and transport settings.
#[derive(Clone, Default)]
pub(crate) struct ConnectSettings {
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) database: Option<String>,
    /// `None` if the URL has neither `sslmode` nor `tls_ca`.
    pub(crate) tls: Option<Tls>,
    pub(crate) files: TlsFiles,
    /// The total time allowed for connecting, divided among the hosts.
    pub(crate) connect_timeout: Option<Duration>,
}

impl fmt::Debug for ConnectSettings {
    /// Omits the user name, password and database.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectSettings")
            .field("tls", &self.tls)
            .field("files", &self.files)
            .field("connect_timeout", &self.connect_timeout)
            .finish_non_exhaustive()
    }
}

/// Whether connections are encrypted and certificates verified (`sslmode=`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Tls {
    Disable,
    /// Encrypts if the server supports it, without verification.
    #[default]
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

const TLS: [(&str, Tls); 5] = [
    ("disable", Tls::Disable),
    ("prefer", Tls::Prefer),
    ("require", Tls::Require),
    ("verify-ca", Tls::VerifyCa),
    ("verify-full", Tls::VerifyFull),
];

pub(crate) fn parse_url(url: &ConnectUrl) -> Result<Config> {
    let dialect = match url.scheme() {
        "postgres" | "postgresql" => Dialect::Postgres,
        "mysql" | "mariadb" => Dialect::MySql,
        scheme => {
            return Err(Error::configuration(format!(
                "`{scheme}:` is not a SQL server scheme; use `postgres:` or `mysql:`"
            )));
        }
    };
    let authority = Authority::of(url)?;
    let mut params = url.clone().into_params();
    let settings = Settings::default().read(&mut params)?;
    let hosts = authority.addresses(dialect.default_port());
    let endpoint = match params.text("socket")? {
        Some(socket) => {
            // With a socket, the host is optional and only supplies the port.
            let first = hosts.ok().and_then(|all| all.first().map(|address| address.port));
            Endpoint::Socket(socket.into(), first.unwrap_or_else(|| dialect.default_port()))
        }
        None => Endpoint::Hosts(hosts?),
    };
    let (username, password) = authority.user(&mut params)?;
    let (tls, files) = read_tls(&mut params)?;
    let connect = ConnectSettings {
        username,
        password,
        database: authority.path().map(str::to_owned),
        tls,
        files,
        connect_timeout: params.duration("connect_timeout")?,
    };
    if dialect == Dialect::MySql && connect.database.is_none() {
        return Err(Error::configuration(
            "the URL has no database for the lock table; use `mysql://host/database`",
        ));
    }
    let options = read_options(&mut params)?;
    params.finish(url.scheme())?;
    Ok(Config { dialect, endpoint, connect, settings, options })
}

/// Setting `tls_ca` makes `verify-full` the default.
fn read_tls(params: &mut Params) -> Result<(Option<Tls>, TlsFiles)> {
    let mode = params.choice("sslmode", &TLS)?;
    let on = mode != Some(Tls::Disable);
    let files = TlsFiles::read(params, on, "leave `sslmode=disable` out")?.unwrap_or_default();
    let tls = mode.or(files.ca.is_some().then_some(Tls::VerifyFull));
    Ok((tls, files))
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
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(url: &str) -> Result<Config> {
        parse_url(&ConnectUrl::parse(url)?)
    }

    fn hosts(all: &[(&str, u16)]) -> Endpoint {
        let address =
            |(host, port): &(&str, u16)| Address { host: (*host).to_owned(), port: *port };
        Endpoint::Hosts(all.iter().map(address).collect())
    }

    #[test]
    fn all_url_forms_are_parsed() {
        let one = config("postgres://h").unwrap();
        assert_eq!((one.dialect, one.endpoint), (Dialect::Postgres, hosts(&[("h", 5432)])));
        assert_eq!(one.options, SqlOptions::default());
        assert_eq!(one.connect.tls, None);
        let two = config("postgresql://me@a,b:1/db?strategy=version&pool=2&tls_ca=/ca").unwrap();
        assert_eq!(two.endpoint, hosts(&[("a", 5432), ("b", 1)]));
        assert_eq!((two.options.strategy, two.options.pool), (Strategy::Version, 2));
        assert_eq!(two.connect.database.as_deref(), Some("db"));
        assert_eq!(two.connect.tls, Some(Tls::VerifyFull));
        let mysql = config("mysql://u:p@/db?socket=/run/my.sock&table=t&migrate=false").unwrap();
        assert_eq!(mysql.endpoint, Endpoint::Socket("/run/my.sock".into(), 3306));
        let second = config("postgres://localhost:5433/db?socket=/run/postgresql").unwrap();
        assert_eq!(second.endpoint, Endpoint::Socket("/run/postgresql".into(), 5433));
        assert_eq!((mysql.options.table.as_deref(), mysql.options.migrate), (Some("t"), false));
    }

    #[test]
    fn passwords_are_decoded_and_never_shown() {
        let config = config("postgres://me%3Atoo:p%40ss@h/db").unwrap();
        assert_eq!(config.connect.username.as_deref(), Some("me:too"));
        assert_eq!(config.connect.password.as_deref(), Some("p@ss"));
        let shown = format!("{config:?}");
        assert!(!shown.contains("p@ss") && !shown.contains("me:too"), "{shown}");
    }

    #[test]
    fn invalid_urls_are_rejected_with_a_remedy() {
        for (url, hint) in [
            ("postgres:h", "postgres://localhost"),
            ("postgres://", "name:port"),
            ("mysql://h", "mysql://host/database"),
            ("postgres://h?strategy=fast", "`for-update`"),
            ("postgres://h?sslmode=yes", "`verify-full`"),
            ("postgres://h?sslmode=disable&tls_ca=/ca", "leave `sslmode=disable` out"),
            ("postgres://h?tls_cert=/c", "must be set together"),
            ("postgres://h?pool=0", "from 1 to"),
            ("postgres://h?sslrootcert=x", "`tls_ca`"),
            ("postgres://u:p@ss@h", "%40"),
        ] {
            let error = config(url).unwrap_err();
            assert!(matches!(error, Error::Configuration(_)), "{url}: {error}");
            assert!(error.to_string().contains(hint), "{url}: {error}");
            assert!(!error.to_string().contains("ss@h"), "{url}: {error}");
        }
    }
}
