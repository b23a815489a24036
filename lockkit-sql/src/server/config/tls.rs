//! The TLS parameters of a URL, in the spellings of lockkit and of other drivers.

use std::path::PathBuf;

use lockkit_core::support::{check_file_size, redact};
use lockkit_core::url::{Params, TlsFiles, keyword};
use lockkit_core::{Error, Result};

use super::libpq::{self, Env};
use super::parameter::{Parameter, given_twice};
use crate::server::format::dialect::Dialect;

/// Whether connections are encrypted and certificates verified (`sslmode=`), from weak to strict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum Tls {
    Disable,
    /// Encrypts if the server supports it, without verification.
    #[default]
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// What a URL requests of TLS.
#[derive(Debug, Clone, Default)]
pub(crate) struct TlsSettings {
    pub(crate) mode: Tls,
    /// Whether the URL leaves the mode open, so that `PGSSLMODE` can make it stricter.
    pub(crate) is_minimum: bool,
    /// PostgreSQL: applies `mode` to a Unix socket too, which may be a tunnel to a remote server.
    pub(crate) covers_socket: bool,
    /// Skips verification even if the environment configures a CA.
    pub(crate) insecure: bool,
    /// `sslrootcert=system`, which overrides a CA in the environment.
    pub(crate) system_roots: bool,
    pub(crate) files: TlsFiles,
    /// MySQL: the name to request and verify instead of the host's.
    pub(crate) server_name: Option<String>,
    /// MySQL: allows the server to request the password itself instead of a proof of it.
    pub(crate) cleartext_password: bool,
}

/// The meaning of one parameter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Request {
    Nothing,
    Plaintext,
    AtLeast(Tls),
    /// Encryption, with full verification unless another parameter says how much to verify.
    Verified,
    /// Limits what [`Verified`] means, and requests nothing itself.
    AtMost(Tls),
    /// Encryption without verification.
    Insecure,
}

use Request::{AtLeast, AtMost, Insecure, Nothing, Plaintext, Verified};

/// Values are spelled as by [`keyword`].
type Values = &'static [(&'static str, Request)];

const MODES: Values = &[
    ("disable", Plaintext),
    ("disabled", Plaintext),
    // libpq tries plaintext first and then TLS, whereas the driver would never try TLS.
    ("allow", AtLeast(Tls::Prefer)),
    ("prefer", AtLeast(Tls::Prefer)),
    ("preferred", AtLeast(Tls::Prefer)),
    ("require", AtLeast(Tls::Require)),
    ("required", AtLeast(Tls::Require)),
    ("verify-ca", AtLeast(Tls::VerifyCa)),
    ("verify-full", AtLeast(Tls::VerifyFull)),
    ("verify-identity", AtLeast(Tls::VerifyFull)),
    ("no-verify", Insecure),
];

const ENCRYPTS: Values = &[("true", AtLeast(Tls::Require)), ("false", Nothing)];
const VERIFIES_CA: Values = &[("true", AtLeast(Tls::VerifyCa)), ("false", AtMost(Tls::Require))];
const VERIFIES_HOST: Values =
    &[("true", AtLeast(Tls::VerifyFull)), ("false", AtMost(Tls::VerifyCa))];

/// The parameters with which other drivers select the mode.
const SWITCHES: &[(&str, Values)] = &[
    // libpq
    ("requiressl", ENCRYPTS),
    ("sslnegotiation", &[("postgres", Nothing), ("direct", AtLeast(Tls::Require))]),
    // JDBC, Node.js and asyncpg
    (
        "ssl",
        &[
            ("true", Verified),
            ("false", Plaintext),
            ("require", AtLeast(Tls::Require)),
            ("verify-full", AtLeast(Tls::VerifyFull)),
            ("no-verify", Insecure),
            (r#"{"rejectunauthorized":true}"#, AtLeast(Tls::VerifyFull)),
            (r#"{"rejectunauthorized":false}"#, Insecure),
        ],
    ),
    // Prisma
    ("sslaccept", &[("strict", AtLeast(Tls::VerifyFull)), ("accept-invalid-certs", Insecure)]),
    // Go
    (
        "tls",
        &[
            ("true", AtLeast(Tls::VerifyFull)),
            ("false", Plaintext),
            ("preferred", AtLeast(Tls::Prefer)),
            ("skip-verify", Insecure),
        ],
    ),
    // MySQL's JDBC driver
    ("useSSL", &[("true", AtLeast(Tls::Require)), ("false", Plaintext)]),
    ("requireSSL", ENCRYPTS),
    ("verifyServerCertificate", VERIFIES_CA),
    // SQLAlchemy
    ("ssl_disabled", &[("true", Plaintext), ("false", Nothing)]),
    ("ssl_verify_cert", VERIFIES_CA),
    ("ssl_verify_identity", VERIFIES_HOST),
    ("ssl_check_hostname", VERIFIES_HOST),
];

const MODE_NAMES: &str = "`disable`, `prefer`, `require`, `verify-ca` or `verify-full`";

/// The TLS parameters that a URL contains, by name.
struct Requests {
    all: Vec<(String, Request)>,
    /// Whether one of them is `sslmode`.
    has_mode: bool,
}

impl Requests {
    fn read(scheme: &str, params: &mut Params) -> Result<Self> {
        let lookup = |values: Values, value: &str| {
            values.iter().find(|(known, _)| *known == value).map(|(_, request)| *request)
        };
        let mut all = Vec::new();
        let mode = Parameter::take(params, &["sslmode", "ssl-mode", "ssl_mode", "sslMode"])?;
        let has_mode = mode.is_some();
        if let Some(Parameter { name, value }) = mode {
            let request = lookup(MODES, &keyword(&value)).ok_or_else(|| {
                Error::configuration(format!("URL parameter `{name}` must be {MODE_NAMES}"))
            })?;
            all.push((name, request));
        }
        for (name, values) in SWITCHES {
            let Some(value) = params.take_foreign(name) else { continue };
            let request = lookup(values, &keyword(&value)).ok_or_else(|| {
                Error::configuration(format!(
                    "URL parameter `{name}` is not supported with this value; set `sslmode` to \
                     {MODE_NAMES}, and `tls_ca` to the file of a private CA"
                ))
            })?;
            let request = match (scheme, *name, request) {
                // Unlike MySQL's JDBC driver, MariaDB's verifies the server.
                ("mariadb", "useSSL", AtLeast(_)) => Verified,
                _ => request,
            };
            all.push(((*name).to_owned(), request));
        }
        if params.flag("tls_insecure")? == Some(true) {
            all.push(("tls_insecure".to_owned(), Insecure));
        }
        Ok(Self { all, has_mode })
    }

    fn contains(&self, name: &str) -> bool {
        self.all.iter().any(|(other, _)| other == name)
    }

    fn find(&self, select: impl Fn(Request) -> bool) -> Option<&str> {
        self.all.iter().find(|(_, request)| select(*request)).map(|(name, _)| name.as_str())
    }

    /// The mode that [`Verified`] stands for in this URL.
    fn verified_mode(&self) -> Tls {
        if self.has_mode {
            return Tls::Require;
        }
        let limits = self.all.iter().map(|(_, request)| match request {
            AtMost(mode) => *mode,
            Insecure => Tls::Require,
            _ => Tls::VerifyFull,
        });
        limits.min().unwrap_or(Tls::VerifyFull)
    }

    /// The strictest request wins, unless another one explicitly turns its protection off.
    fn mode(&self) -> Result<Tls> {
        let strict =
            |minimum| move |request: Request| matches!(request, AtLeast(mode) if mode >= minimum);
        let plaintext = self.find(|request| request == Plaintext);
        let insecure = self.find(|request| request == Insecure);
        let verified = self.find(|request| request == Verified);
        let conflict = plaintext
            .zip(self.find(strict(Tls::Require)).or(verified).or(insecure))
            .or(insecure.zip(self.find(strict(Tls::VerifyCa))));
        if let Some((weak, strict)) = conflict {
            return Err(Error::configuration(format!(
                "URL parameters `{weak}` and `{strict}` contradict each other; remove one"
            )));
        }
        if plaintext.is_some() {
            return Ok(Tls::Disable);
        }
        let modes = self.all.iter().map(|(_, request)| match request {
            AtLeast(mode) => *mode,
            Verified => self.verified_mode(),
            Insecure => Tls::Require,
            Nothing | Plaintext | AtMost(_) => Tls::Prefer,
        });
        Ok(modes.max().unwrap_or_default())
    }
}

impl TlsSettings {
    pub(super) fn read(
        dialect: Dialect,
        scheme: &str,
        params: &mut Params,
        env: Env<'_>,
    ) -> Result<Self> {
        let mut requests = Requests::read(scheme, params)?;
        let has_mode = requests.has_mode;
        let enabled = requests.mode()? != Tls::Disable;
        let insecure = requests.find(|request| request == Insecure).is_some();
        let own = TlsFiles::read(params, enabled, "leave `sslmode=disable` out")?;
        let mut files = own.unwrap_or_default();
        let has_own_ca = files.ca.is_some();
        // A CA turns verification on, unless `sslmode` says how much to verify.
        let implies_mode = !has_mode || insecure;
        if has_own_ca && implies_mode {
            requests.all.push(("tls_ca".to_owned(), AtLeast(Tls::VerifyFull)));
        }

        let mut theirs = DriverFiles::take(params)?;
        if requests.contains("sslaccept") {
            theirs.read_as_prisma();
        }
        let system = theirs.ca.take_if(|ca| ca.value == "system");
        let system_roots = system.is_some();
        if let Some(Parameter { name, .. }) = system {
            if has_own_ca {
                return Err(given_twice("tls_ca", &name));
            }
            requests.all.push((name, AtLeast(Tls::VerifyFull)));
        }
        // The drivers accept files that a disabled mode leaves unused.
        if enabled {
            if implies_mode && let Some(ca) = &theirs.ca {
                requests.all.push((ca.name.clone(), AtLeast(Tls::VerifyCa)));
            }
            theirs.add_to(&mut files, dialect, env)?;
        }

        let mode = requests.mode()?;
        let is_minimum = enabled && !has_mode && !insecure && mode != Tls::VerifyFull;
        let mut tls = Self { mode, is_minimum, insecure, system_roots, files, ..Self::default() };
        if dialect == Dialect::MySql {
            tls.read_mysql(params)?;
        }
        Ok(tls)
    }

    fn read_mysql(&mut self, params: &mut Params) -> Result<()> {
        self.server_name = Parameter::take_value(params, &["tls-sni-servername"])?;
        let spellings =
            ["cleartext_password", "enable-cleartext-plugin", "allowCleartextPasswords"];
        let Some(Parameter { name, value }) = Parameter::take(params, &spellings)? else {
            return Ok(());
        };
        self.cleartext_password = keyword(&value).parse().map_err(|_| {
            Error::configuration(format!("URL parameter `{name}` must be `true` or `false`"))
        })?;
        if self.cleartext_password && self.mode < Tls::Require {
            return Err(Error::configuration(format!(
                "URL parameter `{name}` needs TLS, because it sends the password itself; add \
                 `sslmode=verify-full`"
            )));
        }
        Ok(())
    }
}

/// The certificate files in the spellings of other drivers.
struct DriverFiles {
    ca: Option<Parameter>,
    cert: Option<Parameter>,
    key: Option<Parameter>,
}

impl DriverFiles {
    fn take(params: &mut Params) -> Result<Self> {
        let ca = ["sslrootcert", "ssl-root-cert", "ssl-ca", "sslca", "ssl_ca"];
        Ok(Self {
            ca: Parameter::take_filled(params, &ca)?,
            cert: Parameter::take_filled(params, &["sslcert", "ssl-cert", "ssl_cert"])?,
            key: Parameter::take_filled(params, &["sslkey", "ssl-key", "ssl_key"])?,
        })
    }

    /// In Prisma's URLs, `sslcert` is the server's CA.
    fn read_as_prisma(&mut self) {
        if self.ca.is_none() && self.key.is_none() {
            self.ca = self.cert.take();
        }
    }

    fn add_to(self, files: &mut TlsFiles, dialect: Dialect, env: Env<'_>) -> Result<()> {
        if let Some(ca) = &self.ca {
            if files.ca.is_some() {
                return Err(given_twice("tls_ca", &ca.name));
            }
            files.ca = Some(readable(ca)?);
        }
        let Some(given) = self.cert.as_ref().or(self.key.as_ref()) else { return Ok(()) };
        if files.client.is_some() {
            return Err(given_twice("tls_cert", &given.name));
        }
        let path = |parameter: &Option<Parameter>, variable: &str, default: &str| match parameter {
            Some(parameter) => readable(parameter).map(Some),
            None if dialect == Dialect::MySql => Ok(None),
            None => {
                let named = env(variable).filter(|value| !is_pem(value)).map(PathBuf::from);
                Ok(named.or_else(|| libpq::default_file(default)))
            }
        };
        let cert = path(&self.cert, "PGSSLCERT", "postgresql.crt")?;
        let key = path(&self.key, "PGSSLKEY", "postgresql.key")?;
        files.client = Some(cert.zip(key).ok_or_else(|| {
            Error::configuration(
                "URL parameters `sslcert` and `sslkey` must be set together (client certificate \
                 and private key); the parameter for the server's CA is `tls_ca`",
            )
        })?);
        Ok(())
    }
}

/// Such text must not be used as a path, because an error would print the private key.
fn is_pem(text: &str) -> bool {
    text.contains("-----BEGIN")
}

fn readable(Parameter { name, value }: &Parameter) -> Result<PathBuf> {
    if is_pem(value) {
        return Err(Error::configuration(format!(
            "URL parameter `{name}` takes the name of a PEM file, not its contents"
        )));
    }
    let checked = std::fs::File::open(value).and_then(|_| check_file_size(value.as_ref()));
    checked.map(|()| value.into()).map_err(|error| {
        let value = redact(value);
        Error::configuration(format!("URL parameter `{name}`: cannot read `{value}`: {error}"))
    })
}
