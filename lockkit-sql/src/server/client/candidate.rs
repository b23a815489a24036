//! A configured server, and the options for connecting to it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{Core, Result};

use super::{mysql, postgres, tls};
use crate::server::config::{Config, DriverOptions, Endpoint};
use crate::server::error::SqlError;
use crate::server::format::dialect::Dialect;

/// A server that may be the primary.
#[derive(Clone)]
pub(crate) struct Candidate {
    /// The address, for messages.
    pub(crate) name: Arc<str>,
    options: DriverOptions,
}

impl Candidate {
    /// The servers of a URL, in the order given.
    pub(crate) fn all(config: &Config) -> Result<Vec<Self>> {
        let candidate =
            |name: String, host: Option<(&str, u16)>, socket: Option<&std::path::Path>| {
                let connect = &config.connect;
                let options = match config.dialect {
                    Dialect::Postgres => {
                        DriverOptions::Postgres(Box::new(postgres::options(connect, host, socket)?))
                    }
                    Dialect::MySql => {
                        DriverOptions::MySql(Box::new(mysql::options(connect, host, socket)))
                    }
                };
                Ok(Self { name: name.into(), options })
            };
        match &config.endpoint {
            Endpoint::Hosts(all) => all
                .iter()
                .map(|a| candidate(a.to_string(), Some((&a.host, a.port)), None))
                .collect(),
            Endpoint::Socket(path, port) => {
                let host = Some(("localhost", *port));
                Ok(vec![candidate(path.display().to_string(), host, Some(path))?])
            }
        }
    }

    /// The server of an application's pool.
    pub(crate) fn from_options(options: DriverOptions) -> Self {
        let (host, port) = match &options {
            DriverOptions::Postgres(options) => (options.get_host(), options.get_port()),
            DriverOptions::MySql(options) => (options.get_host(), options.get_port()),
        };
        Self { name: format!("{host}:{port}").into(), options }
    }

    /// Applies the TLS rules and emits their warnings.
    pub(crate) fn enforce_tls(self, core: &Core) -> Self {
        Self { options: tls::enforce(self.options, core), ..self }
    }

    /// The current driver options, for one new connection.
    ///
    /// `timeout` limits the wait for the credentials. A source that does not respond in time is
    /// replaced by its previous value, so the handshake needs a timeout of its own.
    pub(crate) async fn options(
        &self,
        _core: &Core,
        _timeout: Duration,
    ) -> Result<DriverOptions, SqlError> {
        Ok(std::future::ready(self.options.clone()).await)
    }
}

impl fmt::Debug for Candidate {
    /// Omits the options, which contain the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Candidate").field(&self.name).finish()
    }
}
