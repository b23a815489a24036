//! libpq's environment variables and default files. The driver itself reads `PGUSER`,
//! `PGDATABASE`, `PGOPTIONS`, `PGSSLROOTCERT`, `PGSSLCERT` and `PGSSLKEY`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use lockkit_core::{Core, Error, Result};

use super::foreign;
use super::tls::Tls;

/// Looks up an environment variable. Tests substitute their own for [`variable`].
pub(crate) type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns an environment variable's value, or `None` if it is unset or empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    Some(std::env::var_os(name)?.to_string_lossy().into_owned()).filter(|value| !value.is_empty())
}

fn lowercase(name: &str) -> Option<String> {
    Some(variable(name)?.trim().to_ascii_lowercase()).filter(|value| !value.is_empty())
}

/// The mode for a URL that specifies none. The environment can only strengthen the default.
///
/// # Errors
/// [`Error::Configuration`] for an unknown `PGSSLMODE`, which may be a misspelt strict mode.
pub(crate) fn default_mode() -> Result<Tls> {
    match lowercase("PGSSLMODE").as_deref() {
        None if lowercase("PGREQUIRESSL").is_some_and(|on| on.starts_with('1')) => Ok(Tls::Require),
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

/// `PGCONNECT_TIMEOUT`. Values up to zero, which mean no limit in libpq, select the default.
pub(super) fn connect_timeout(env: Env<'_>, warnings: &mut Vec<String>) -> Option<Duration> {
    /// The limit of the URL parameter.
    const MAX_SECONDS: u64 = 24 * 3600;
    let Ok(seconds) = env("PGCONNECT_TIMEOUT")?.trim().parse::<i64>() else {
        let text = "environment variable `PGCONNECT_TIMEOUT` is ignored: it is not a whole number";
        warnings.push(text.to_owned());
        return None;
    };
    let seconds = u64::try_from(seconds).ok().filter(|seconds| *seconds > 0)?;
    Some(Duration::from_secs(seconds.min(MAX_SECONDS)))
}

/// The directory of a local server's socket, or else `localhost`. libpq's default depends on how it
/// was built, so this searches the same directories as the driver.
pub(super) fn default_host(port: u16) -> &'static str {
    let directories = ["/var/run/postgresql", "/private/tmp", "/tmp"];
    directories.into_iter().find(|directory| has_socket(directory, port)).unwrap_or("localhost")
}

pub(super) fn has_socket(directory: &str, port: u16) -> bool {
    Path::new(directory).join(format!(".s.PGSQL.{port}")).exists()
}

/// The password files in search order. As in the driver, the default file is a fallback.
pub(super) fn passfiles(parameter: Option<String>, env: Env<'_>) -> Vec<PathBuf> {
    let default = if cfg!(windows) {
        default_file("pgpass.conf")
    } else {
        std::env::home_dir().map(|home| home.join(".pgpass")).filter(|path| path.exists())
    };
    let named = parameter.or_else(|| env("PGPASSFILE")).map(PathBuf::from);
    named.into_iter().chain(default).collect()
}

/// The file `name` in libpq's per-user directory, if it exists.
pub(crate) fn default_file(name: &str) -> Option<PathBuf> {
    let directory = if cfg!(windows) {
        PathBuf::from(std::env::var_os("APPDATA")?).join("postgresql")
    } else {
        std::env::home_dir()?.join(".postgresql")
    };
    Some(directory.join(name)).filter(|path| path.exists())
}

/// The variables for security that the driver does not support, each with its URL parameter.
const UNSUPPORTED_VARIABLES: &[(&str, &str)] = &[
    ("PGCHANNELBINDING", "channel_binding"),
    ("PGGSSENCMODE", "gssencmode"),
    ("PGREQUIREAUTH", "require_auth"),
    ("PGREQUIREPEER", "requirepeer"),
    ("PGSERVICE", "service"),
    ("PGSSLCERTMODE", "sslcertmode"),
    ("PGSSLCRL", "sslcrl"),
    ("PGSSLCRLDIR", "sslcrldir"),
    ("PGSSLMINPROTOCOLVERSION", "ssl_min_protocol_version"),
    ("PGSSLMAXPROTOCOLVERSION", "ssl_max_protocol_version"),
    ("PGSSLSNI", "sslsni"),
];

/// A variable may be meant for other programs, so unlike its URL parameter it is not an error.
pub(crate) fn warn_about_ignored_variables(core: &Core) {
    for (name, parameter) in UNSUPPORTED_VARIABLES {
        let Some(value) = lowercase(name) else { continue };
        if foreign::POSTGRES.iter().any(|entry| entry.refusal(parameter, &value).is_some()) {
            core.warn(format!(
                "environment variable `{name}` is ignored: the SQL driver does not support it, so \
                 the connection may be less secure than with libpq"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parameter_of_each_unsupported_variable_is_refused() {
        for (name, parameter) in UNSUPPORTED_VARIABLES {
            let mut table = foreign::POSTGRES.iter();
            assert!(table.any(|entry| entry.refusal(parameter, "x").is_some()), "{name}");
        }
    }
}
