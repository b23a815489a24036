//! The credentials and transport settings of a URL or of the application's client.

use std::fmt;
use std::time::Duration;

use lockkit_core::url::{Address, Authority, Login, Params, TlsFiles};
use lockkit_core::{Error, Result};
use redis::{ConnectionAddr, ConnectionInfo};

use super::servers::{Location, Servers, socket_address};
use super::transport::{self, Transport};

/// Credentials and transport settings.
#[derive(Clone, Default)]
pub(crate) struct ConnectOptions {
    pub(crate) login: Login,
    /// Sentinels have their own user accounts.
    pub(crate) sentinel_login: Login,
    pub(crate) database: i64,
    pub(crate) transport: Transport,
    /// Defaults to `op_timeout`.
    pub(crate) connect_timeout: Option<Duration>,
    /// The settings of the application's `redis::Client`.
    pub(crate) client_info: Option<ConnectionInfo>,
    /// How these settings weaken security.
    pub(crate) warnings: Vec<&'static str>,
}

impl ConnectOptions {
    /// Blocks while it reads the password files.
    pub(super) fn parse(params: &mut Params, location: &Location) -> Result<Self> {
        let mut warnings = Vec::new();
        let uses_sentinel = matches!(location.servers, Servers::Sentinel { .. });
        Ok(Self {
            login: parse_login(params, &location.authority)?,
            sentinel_login: if uses_sentinel {
                parse_sentinel_login(params)?
            } else {
                Login::default()
            },
            database: location.database(params)?,
            transport: transport::parse(params, location, &mut warnings)?,
            connect_timeout: params.connect_timeout()?,
            client_info: None,
            warnings,
        })
    }

    /// Returns the address and settings of the application's client.
    pub(super) fn of_client(info: &ConnectionInfo) -> (Address, Self) {
        let mut warnings = Vec::new();
        let tcp = |host: &str, port: &u16| Address { host: host.to_owned(), port: *port };
        let (address, transport) = match info.addr() {
            ConnectionAddr::Tcp(host, port) => (tcp(host, port), Transport::Tcp),
            ConnectionAddr::TcpTls { host, port, insecure, tls_params } => {
                warnings.extend(insecure.then_some(TlsFiles::UNVERIFIED));
                let transport = match tls_params {
                    Some(_) => Transport::Driver,
                    None => Transport::Tls { files: TlsFiles::default(), verify: !insecure },
                };
                (tcp(host, port), transport)
            }
            ConnectionAddr::Unix(path) => (socket_address(path), Transport::Unix(path.clone())),
            other => (tcp(&other.to_string(), &0), Transport::Driver),
        };
        let settings = info.redis_settings();
        let username = settings.username();
        let password = settings.password();
        let options = Self {
            login: Login::new(username.map(str::to_owned), password.map(str::to_owned)),
            database: settings.db(),
            transport,
            client_info: Some(info.clone()),
            warnings,
            ..Self::default()
        };
        (address, options)
    }
}

impl fmt::Debug for ConnectOptions {
    /// Omits the credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectOptions")
            .field("database", &self.database)
            .field("transport", &self.transport)
            .field("connect_timeout", &self.connect_timeout)
            .finish_non_exhaustive()
    }
}

/// Also takes the `redis` crate's `user` and `pass`. They are not aliases, because the crate
/// decodes `+` as a space and sends an empty password.
fn parse_login(params: &mut Params, authority: &Authority) -> Result<Login> {
    let (username, password) = authority.user(params)?;
    let mut or_parameter = |what: &str, value: Option<String>, name: &'static str| {
        let taken = params.take_foreign(name);
        if value.is_some() && taken.is_some() {
            return Err(Error::configuration(format!(
                "the {what} is given twice; remove the URL parameter `{name}`"
            )));
        }
        Ok(value.or(taken))
    };
    let username = or_parameter("user", username, "user")?.filter(|name| !name.is_empty());
    let password = or_parameter("password", password, "pass")?;
    Login::new(username, password)
        .with_password_file("password_file", params.text("password_file")?)
}

fn parse_sentinel_login(params: &mut Params) -> Result<Login> {
    // The names in ioredis.
    params.alias("sentinel_username", &["sentinelUsername"])?;
    params.alias("sentinel_password", &["sentinelPassword"])?;
    let file = "sentinel_password_file";
    Login::new(params.text("sentinel_username")?, params.text("sentinel_password")?)
        .without_provider()
        .with_password_file(file, params.text(file)?)
}
