//! The options and the URL of a SQLite client.

use std::path::{Path, PathBuf};

use lockkit_core::support::redact_path;
use lockkit_core::url::{ConnectUrl, Foreign, Params, decode};
use lockkit_core::{Error, Names, Result, Settings};

use crate::common::strategy::Strategy;

/// Options for SQLite, in addition to [`Settings`].
///
/// In a URL: `sqlite:locks.db?table=our_locks&migrate=false`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SqliteOptions {
    /// The locking strategy (`strategy=`): `table` or `version`. Clients that share locks must use
    /// the same one. Default: `table`.
    pub strategy: Strategy,
    /// The table name (`table=`). Clients that share locks must use the same one. Default:
    /// `lockkit_claims`, or `lockkit_versions` for the `version` strategy.
    pub table: Option<String>,
    /// Whether to create a missing file or table (`migrate=`). Default: `true`. To create the table
    /// yourself, see [`sqlite_schema`](crate::sqlite_schema).
    pub migrate: bool,
    /// Whether to accept a network file system, or a container with its own boot ID
    /// (`any_filesystem=`). This is safe only if no process outside this machine or container uses
    /// the file. Default: `false`.
    pub any_filesystem: bool,
}

impl Default for SqliteOptions {
    fn default() -> Self {
        Self { strategy: Strategy::Table, table: None, migrate: true, any_filesystem: false }
    }
}

/// A parsed URL.
#[derive(Debug)]
pub(super) struct Config {
    pub(super) path: PathBuf,
    pub(super) settings: Settings,
    pub(super) options: SqliteOptions,
    /// Whether to create a missing file.
    pub(super) create: bool,
}

/// Parses `sqlite:path`, `sqlite://path` or `sqlite:///absolute/path`.
pub(super) fn parse_url(url: &ConnectUrl) -> Result<Config> {
    let rest = url.rest();
    let path = decode("the path", rest.strip_prefix("//").unwrap_or(rest))?;
    let mut params = url.clone().into_params();
    refuse_unexpanded(&path)?;
    params.screen(FOREIGN)?;
    let may_create = read_mode(&mut params)?;
    let settings = Settings::default().read(&mut params)?;
    let defaults = SqliteOptions::default();
    let options = SqliteOptions {
        strategy: Strategy::read(&mut params)?,
        table: params.text("table")?,
        migrate: params.flag("migrate")?.unwrap_or(defaults.migrate),
        any_filesystem: params.flag("any_filesystem")?.unwrap_or(defaults.any_filesystem),
    };
    // Keys are always stored unchanged, so both values have the same effect.
    Names::read(&mut params)?;
    params.finish("sqlite")?;
    let path = absolute(Path::new(&path))?;
    // SQLite's own error for a missing file does not name the cause.
    if !may_create && path.try_exists().is_ok_and(|exists| !exists) {
        return Err(Error::configuration(format!(
            "`{}` does not exist, and `mode=rw` forbids creating it; write `mode=rwc`",
            redact_path(&path)
        )));
    }
    let create = may_create && options.migrate;
    Ok(Config { path, settings, options, create })
}

const READ_ONLY: &str = "locks need write access";
const DEFAULT_VFS: &str = if cfg!(windows) { "win32" } else { "unix" };

/// The parameters of sqlx and other libraries.
const FOREIGN: &[Foreign] = &[
    // These tune the application's own connections.
    Foreign::ignored(&["connection_limit", "pool_timeout", "socket_timeout", "check_same_thread"]),
    // lockkit's connections always have private caches, which works beside a shared one.
    Foreign::refused(&["cache"], "write `private` or `shared`").unless(&["private", "shared"]),
    Foreign::refused(&["nolock"], "without file locks, two processes could acquire the same key"),
    Foreign::refused(&["immutable"], READ_ONLY).unless(&["false"]),
    Foreign::refused(
        &["vfs"],
        "SQLite's other VFSes do not share file locks with the default one; for a custom VFS that \
         does, create the client from the application's pool",
    )
    .unless(&[DEFAULT_VFS]),
];

/// Takes `mode`, and returns whether it allows creating the file.
fn read_mode(params: &mut Params) -> Result<bool> {
    let refuse = |what: &str, reason: &str| {
        Err(Error::configuration(format!("{what} is not supported: {reason}")))
    };
    match params.text("mode")?.as_deref() {
        None | Some("rwc") => Ok(true),
        Some("rw") => Ok(false),
        Some("ro") => refuse("`mode=ro`", READ_ONLY),
        Some("memory") => refuse(
            "`mode=memory`",
            "other processes cannot open the database; for locks within this process, use \
             lockkit's in-memory backend (URL `memory:`)",
        ),
        Some(_) => Err(Error::configuration("URL parameter `mode` must be `rwc` or `rw`")),
    }
}

/// Rejects a leading `~` or `$NAME` that a shell did not expand, unless a directory has that name.
/// Expanding it would give each user of a shared URL a different file, and so different locks.
fn refuse_unexpanded(path: &str) -> Result<()> {
    match path.split_once('/') {
        Some((first, _)) if first.starts_with(['~', '$']) && !Path::new(first).is_dir() => {
            Err(Error::configuration(
                "`~` and variables are not expanded in a SQLite path; write the absolute path, as \
                 in `sqlite:/home/USER/locks.db`, or `\"sqlite:$HOME/locks.db\"` in a shell",
            ))
        }
        _ => Ok(()),
    }
}

/// Checks a path and makes it absolute: connections are opened later, perhaps after the process
/// has changed its directory.
pub(super) fn absolute(path: &Path) -> Result<PathBuf> {
    let Some(text) = path.to_str() else {
        return Err(Error::configuration("the path of a SQLite database must be UTF-8"));
    };
    if text.is_empty() || text == ":memory:" {
        return Err(Error::configuration(
            "`sqlite:` needs the path of a file that other processes can open; for locks within \
             this process, use lockkit's in-memory backend (URL `memory:`)",
        ));
    }
    if text.starts_with("file:") {
        return Err(Error::configuration(
            "SQLite URI file names are not supported; give the path without `file:`",
        ));
    }
    if text.contains('\0') {
        return Err(Error::configuration("the SQLite path must not contain a zero byte"));
    }
    if text.ends_with('/') {
        return Err(Error::configuration(format!(
            "`{}` is a directory; specify a file inside it",
            redact_path(path)
        )));
    }
    std::path::absolute(path)
        .map_err(|e| Error::configuration("cannot determine the current directory").with_source(e))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn config(url: &str) -> Result<Config> {
        parse_url(&ConnectUrl::parse(url)?)
    }

    #[test]
    fn paths_are_decoded_and_made_absolute() {
        let here = std::env::current_dir().unwrap();
        for (url, path) in [
            ("sqlite:locks.db", here.join("locks.db")),
            ("sqlite://locks.db", here.join("locks.db")),
            ("sqlite://a b.db", here.join("a b.db")),
            ("sqlite:a%20b%3F.db", here.join("a b?.db")),
            ("sqlite:///abs.db", "/abs.db".into()),
            ("sqlite:/abs/%C3%A9.db", "/abs/é.db".into()),
            ("SQLITE:../x.db", here.join("../x.db")),
        ] {
            assert_eq!(config(url).unwrap().path, path, "{url}");
        }
    }

    #[test]
    fn invalid_urls_are_rejected_with_a_remedy() {
        for (url, hint) in [
            ("sqlite:", "`memory:`"),
            ("sqlite://", "`memory:`"),
            ("sqlite::memory:", "`memory:`"),
            ("sqlite://:memory:", "`memory:`"),
            ("sqlite:file:x.db", "without `file:`"),
            ("sqlite:x.db?journal=wal", "`migrate`, `mode`, `names`, `op_timeout`"),
            ("sqlite:x%00.db", "zero byte"),
            ("sqlite:dir/", "is a directory"),
            ("sqlite:x.db?migrate=no", "`true`, `false`"),
        ] {
            let error = config(url).unwrap_err();
            assert!(matches!(error, Error::Configuration(_)), "{url}: {error}");
            assert!(error.to_string().contains(hint), "{url}: {error}");
        }
    }

    #[test]
    fn parameters_are_parsed() {
        let config = config("sqlite:x?table=t&migrate=false&any_filesystem=true&ttl=2s").unwrap();
        assert_eq!(config.settings.ttl, Duration::from_secs(2));
        let expected = SqliteOptions {
            strategy: Strategy::Table,
            table: Some("t".to_owned()),
            migrate: false,
            any_filesystem: true,
        };
        assert_eq!(config.options, expected);
    }
}
