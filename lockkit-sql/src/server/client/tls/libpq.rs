//! libpq's environment variables and default files. The driver itself reads `PGSSLROOTCERT`,
//! `PGSSLCERT` and `PGSSLKEY`.

use std::path::PathBuf;

use lockkit_core::{Core, Error, Result};

use crate::server::config::Tls;

/// Security settings that the driver does not support, each with the values that are safe to
/// ignore.
const UNSUPPORTED: [(&str, &[&str]); 9] = [
    ("PGCHANNELBINDING", &["disable", "prefer"]),
    ("PGGSSENCMODE", &["disable", "prefer"]),
    ("PGREQUIREAUTH", &[]),
    ("PGREQUIREPEER", &[]),
    // A service definition can contain any TLS setting.
    ("PGSERVICE", &[]),
    ("PGSSLCERTMODE", &["allow"]),
    ("PGSSLCRL", &[]),
    ("PGSSLCRLDIR", &[]),
    ("PGSSLMINPROTOCOLVERSION", &["tlsv1", "tlsv1.1", "tlsv1.2"]),
];

/// Returns an environment variable's value in lower case, or `None` if it is unset or empty.
fn env_var_lowercase(name: &str) -> Option<String> {
    let value = std::env::var_os(name)?.to_string_lossy().trim().to_ascii_lowercase();
    (!value.is_empty()).then_some(value)
}

/// The mode for a URL that specifies none. The environment can only strengthen the default.
///
/// # Errors
/// [`Error::Configuration`] for an unknown `PGSSLMODE`, which may be a misspelt strict mode.
pub(crate) fn default_mode() -> Result<Tls> {
    match env_var_lowercase("PGSSLMODE").as_deref() {
        None if env_var_lowercase("PGREQUIRESSL").is_some_and(|on| on.starts_with('1')) => {
            Ok(Tls::Require)
        }
        None | Some("disable" | "allow" | "prefer") => Ok(Tls::Prefer),
        Some("require") => Ok(Tls::Require),
        Some("verify-ca") => Ok(Tls::VerifyCa),
        Some("verify-full") => Ok(Tls::VerifyFull),
        Some(_) => Err(Error::configuration(
            "environment variable `PGSSLMODE` must be `disable`, `allow`, `prefer`, `require`, \
             `verify-ca` or `verify-full`",
        )),
    }
}

/// The file `name` in libpq's per-user directory, if it exists.
pub(super) fn default_file(name: &str) -> Option<PathBuf> {
    let directory = if cfg!(windows) {
        PathBuf::from(std::env::var_os("APPDATA")?).join("postgresql")
    } else {
        std::env::home_dir()?.join(".postgresql")
    };
    Some(directory.join(name)).filter(|path| path.exists())
}

pub(super) fn warn_about_ignored_variables(core: &Core) {
    for (name, harmless) in UNSUPPORTED {
        if env_var_lowercase(name).is_some_and(|value| !harmless.contains(&value.as_str())) {
            core.warn(format!(
                "environment variable `{name}` is ignored: the SQL driver does not support it, so \
                 the connection may be less secure than with libpq"
            ));
        }
    }
}
