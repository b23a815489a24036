//! Makes the driver's TLS settings as strict as requested, and warns where that is impossible.

pub(crate) mod files;
pub(crate) mod handshake;

use std::path::{Path, PathBuf};

use lockkit_core::support::tls::install_provider;
use lockkit_core::url::TlsFiles;
use lockkit_core::{Core, Result};
use sqlx::ConnectOptions;
use sqlx::mysql::{MySqlConnectOptions, MySqlSslMode};
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use crate::server::config::{DriverOptions, libpq};

const UNUSED_CA: &str = "a CA is configured, but `sslmode` allows plaintext and the server's \
                         certificate is not verified; use `sslmode=verify-full`";

const MISSING_CA: &str =
    "the configured CA file does not exist, so the server's certificate is not verified";

const SYSTEM_ROOTS: &str = "the SQL driver trusts the system's root certificates in addition to \
                            the configured CA; to trust only that CA in this process, set \
                            `SSL_CERT_FILE` to its file and unset `SSL_CERT_DIR`";

const ANY_HOST: &str = "the server's host name is not verified, so a certificate that a system \
                        root issued for any host is accepted; use `sslmode=verify-full`";

const MAY_LACK_TLS: &str = "`sslmode=prefer` connects in plaintext unless the application enables a \
                            TLS feature of sqlx; enable lockkit's `ring` feature, or set `sslmode` \
                            to `require` or `disable`";

/// A certificate or key in the driver's options.
enum Input {
    File(PathBuf),
    Inline,
}

impl Input {
    /// The driver exposes these only as parameters of its URL. Building that URL panics if the
    /// user or the host is not valid in a URL, so the caller must replace both with placeholders.
    fn of(options: &impl ConnectOptions, parameter: &str) -> Option<Self> {
        let url = options.to_url_lossy();
        let (_, value) = url.query_pairs().find(|(name, _)| name == parameter)?;
        match value.strip_prefix("file: ") {
            Some("") => None,
            Some(path) => Some(Self::File(path.into())),
            None => Some(Self::Inline),
        }
    }

    fn is_missing(&self) -> bool {
        matches!(self, Self::File(path) if matches!(path.try_exists(), Ok(false)))
    }

    /// Whether the environment replaces the system's roots with this CA.
    fn is_only_root(&self) -> bool {
        let (Self::File(ca), Some(roots)) = (self, std::env::var_os("SSL_CERT_FILE")) else {
            return false;
        };
        let paths = (ca.canonicalize(), Path::new(&roots).canonicalize());
        std::env::var_os("SSL_CERT_DIR").is_none() && matches!(paths, (Ok(a), Ok(b)) if a == b)
    }
}

/// Call it before each connection: for `verify-ca` only, the driver uses the process-wide crypto
/// provider, and may panic without one.
pub(crate) fn ensure_provider(options: &DriverOptions) -> Result<()> {
    let verifies_ca = match options {
        DriverOptions::Postgres(options) => matches!(options.get_ssl_mode(), PgSslMode::VerifyCa),
        DriverOptions::MySql(options) => matches!(options.get_ssl_mode(), MySqlSslMode::VerifyCa),
    };
    if verifies_ca { install_provider() } else { Ok(()) }
}

/// Adjusts options that came from a URL or from a pool. Accesses the file system, so it must not
/// run on the background runtime. If the URL is `insecure`, no CA turns verification on.
pub(crate) fn enforce(options: DriverOptions, insecure: bool, core: &Core) -> DriverOptions {
    if matches!(options, DriverOptions::Postgres(_)) {
        libpq::warn_about_ignored_variables(core);
    }
    if insecure {
        core.warn(TlsFiles::UNVERIFIED);
        return options;
    }
    match options {
        DriverOptions::Postgres(options) => {
            DriverOptions::Postgres(Box::new(postgres(*options, core)))
        }
        DriverOptions::MySql(options) => DriverOptions::MySql(Box::new(mysql(*options, core))),
    }
}

fn postgres(mut options: PgConnectOptions, core: &Core) -> PgConnectOptions {
    let mode = options.get_ssl_mode();
    let is_socket = options.get_socket().is_some() || options.get_host().starts_with('/');
    if is_socket || matches!(mode, PgSslMode::Disable) {
        return options;
    }
    let mut ca = Input::of(&options.clone().username("user").host("host"), "sslrootcert");
    if matches!(&ca, Some(Input::File(path)) if path.as_os_str() == "system") {
        // libpq's keyword for the system's roots. The driver would open a file of that name.
        return options.ssl_root_cert_from_pem(Vec::new()).ssl_mode(PgSslMode::VerifyFull);
    }
    if matches!(mode, PgSslMode::Allow | PgSslMode::Prefer) {
        warn_about_prefer(ca.as_ref(), false, core);
        return options;
    }
    if ca.is_none() {
        let default = libpq::default_file("root.crt");
        options = match &default {
            Some(path) => options.ssl_root_cert(path),
            // The driver would treat an empty `PGSSLROOTCERT` as a file name.
            None => options.ssl_root_cert_from_pem(Vec::new()),
        };
        ca = default.map(Input::File);
    }
    if matches!(mode, PgSslMode::Require) {
        if !can_verify(ca.as_ref(), core) {
            return options;
        }
        options = options.ssl_mode(PgSslMode::VerifyCa);
    }
    if libpq::default_file("root.crl").is_some() {
        core.warn("libpq's `root.crl` is ignored: the SQL driver does not check revocation");
    }
    warn_about_roots(ca.as_ref(), matches!(mode, PgSslMode::VerifyFull), core);
    options
}

fn mysql(mut options: MySqlConnectOptions, core: &Core) -> MySqlConnectOptions {
    let ca = Input::of(&options.clone().username("user").host("host"), "ssl-ca");
    match options.get_ssl_mode() {
        MySqlSslMode::Preferred => {
            warn_about_prefer(ca.as_ref(), options.get_socket().is_some(), core);
        }
        MySqlSslMode::Required if can_verify(ca.as_ref(), core) => {
            options = options.ssl_mode(MySqlSslMode::VerifyCa);
            warn_about_roots(ca.as_ref(), false, core);
        }
        MySqlSslMode::VerifyCa => warn_about_roots(ca.as_ref(), false, core),
        MySqlSslMode::VerifyIdentity => warn_about_roots(ca.as_ref(), true, core),
        MySqlSslMode::Disabled | MySqlSslMode::Required => {}
    }
    options
}

fn warn_about_prefer(ca: Option<&Input>, is_socket: bool, core: &Core) {
    if ca.is_some() {
        core.warn(UNUSED_CA);
    }
    if !is_socket && !cfg!(any(feature = "aws-lc-rs", feature = "ring")) {
        core.warn(MAY_LACK_TLS);
    }
}

/// Whether `require` verifies the certificate chain. As in libpq, it does if the CA exists.
fn can_verify(ca: Option<&Input>, core: &Core) -> bool {
    if ca.is_some_and(Input::is_missing) {
        core.warn(MISSING_CA);
        return false;
    }
    ca.is_some()
}

/// Warns if more certificates are trusted than the user may expect. The driver always loads the
/// system's root certificates, and accepts neither a custom verifier nor an already open socket.
fn warn_about_roots(ca: Option<&Input>, verifies_host: bool, core: &Core) {
    if ca.is_some_and(Input::is_only_root) {
        return;
    }
    if ca.is_some() {
        core.warn(SYSTEM_ROOTS);
    }
    if !verifies_host {
        core.warn(ANY_HOST);
    }
}
