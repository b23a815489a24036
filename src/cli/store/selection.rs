//! Selects the store from the command line, the environment and configuration files.
//!
//! Processes share locks only if they select the same store. These mistakes are therefore usage
//! errors, here or where the URL or command is parsed:
//!
//! - Nothing selects a store.
//! - A URL in another tool's format, or with quotes or `NAME=`.
//! - An empty or blank URL or URL file, from any source, unless another source takes precedence.
//!   With `--lock`, this covers `LOCKKIT_LOCK_<NAME>_URL` for every lock in the file.
//! - `--config` without `--lock` or a URL flag, except in `doctor`, which then checks every lock.
//! - A `LOCKKIT_MIGRATE_FROM` that is empty, or that is set while a flag selects the store without
//!   `--migrate-from`. The value `none`, in the variable or the flag, disables it.
//! - `jobs --check URL` without `--url`, which would look for jobs with that prefix.
//!
//! These only cause a warning:
//!
//! - A URL contains a control character, `${NAME}`, or white space before `?` or `&`. It is used as
//!   written.
//! - An env file's `LOCKKIT_` value contains `$NAME` outside credentials and single quotes.
//! - A config, env or URL file has a relative SQLite path. It is resolved against the working
//!   directory.
//! - `LOCKKIT_URL_FILE` is empty beside a `LOCKKIT_URL`, or `LOCKKIT_CONFIG` is empty with
//!   `--lock`. The empty variable is ignored.
//! - The SQLite file that a reporting command reads does not exist.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::backend::Core;
use crate::backend::url::{ConnectUrl, decode};
use crate::config::{Config, NamedLock, depends_on_working_directory, parse_requirements};
use crate::connect::registry;
use crate::migration;
use crate::{Error, Require};

use lockkit_core::support::{MAX_FILE_MIB, redact_path};

use super::LockClient;
use super::args::{Requirements, StoreArgs};
use super::env_file::{Variable, Variables};
use super::local_file;
use crate::cli::output::exit::Exit;
use crate::config::text_file;

const URL: &str = "LOCKKIT_URL";
const URL_FILE: &str = "LOCKKIT_URL_FILE";
const CONFIG: &str = "LOCKKIT_CONFIG";
const MIGRATE_FROM: &str = "LOCKKIT_MIGRATE_FROM";
const REQUIRE: &str = "LOCKKIT_REQUIRE";

/// The selected store and the requirements for its clients.
#[derive(Clone)]
pub(crate) struct SelectedStore {
    source: Source,
    /// The TTL of every request, if it is not that of the URL.
    ttl: Option<Duration>,
    /// Whether the store, or the new store of a migration, is the file of `--local`.
    is_local: bool,
    required_by_flag: Require,
    required_by_variable: Require,
    warnings: Vec<String>,
}

#[derive(Clone)]
enum Source {
    Url(String),
    Named(NamedLock),
}

impl Source {
    fn url(&self) -> &str {
        match self {
            Self::Url(url) => url,
            Self::Named(lock) => lock.url(),
        }
    }

    /// Changes the URL of each store, unless `adapt` returns `None` for it.
    fn adapted(&self, adapt: impl Fn(&str) -> Option<String>) -> Self {
        let adapt = |url: &str| adapt(url.trim()).unwrap_or_else(|| url.to_owned());
        let url = match migration::url::split(self.url()) {
            Ok(Some([old, new])) => migration::url::join(&adapt(old), &adapt(new)),
            _ => adapt(self.url()),
        };

        match self {
            Self::Url(_) => Self::Url(url),
            Self::Named(lock) => Self::Named(lock.clone().with_url(url)),
        }
    }

    fn open(&self) -> crate::Result<LockClient> {
        match self {
            Self::Url(url) => crate::open(url),
            Self::Named(lock) => lock.open_unshared(),
        }
    }
}

/// Returns `None` for a malformed URL, so that the error describes what the user has written.
fn replace_ttl(url: &str, ttl: Duration) -> Option<String> {
    registry::parse(url)?.0.into_params().duration("ttl").ok()?;

    let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
    let (base, query) = url.split_once('?').unwrap_or((url, ""));
    let is_ttl = |pair| decode("a parameter", pair).is_ok_and(|pair| pair.starts_with("ttl="));
    let others = query.split('&').filter(|pair| !pair.is_empty() && !is_ttl(*pair));
    let others: String = others.flat_map(|pair| ["&", pair]).collect();
    Some(format!("{base}?ttl={}ns{others}{fragment}", ttl.as_nanos()))
}

/// A source, with a warning if other processes are likely to select a different store.
type Resolved = (Source, Option<String>);

impl SelectedStore {
    fn new(
        source: Source,
        requirements: &Requirements,
        variables: &Variables,
    ) -> Result<Self, Exit> {
        let required_by_variable = match variables.get(REQUIRE) {
            Some(list) => parse_requirements(REQUIRE, &list.to_string_lossy())?,
            None => Require::nothing(),
        };
        Ok(Self {
            source,
            ttl: None,
            is_local: false,
            required_by_flag: requirements.all(),
            required_by_variable,
            warnings: Vec::new(),
        })
    }

    /// Selects a URL that was given as a positional argument.
    pub(crate) fn from_url(
        url: &str,
        requirements: &Requirements,
        variables: &Variables,
    ) -> Result<Self, Exit> {
        Self::new(Source::Url(url.to_owned()), requirements, variables)
    }

    /// Selects each lock of the configuration file, which is read only once.
    pub(crate) fn each_named(
        store: &StoreArgs,
        variables: &Variables,
    ) -> Result<Vec<(String, Self)>, Exit> {
        let (config, warning) = read_config(store.config.as_deref(), variables)?;
        let select = |lock: &NamedLock| {
            let selection = Self::new(Source::Named(lock.clone()), &store.requirements, variables)?;
            let warnings = Vec::from_iter(warning.clone());
            Ok((lock.name().to_owned(), Self { warnings, ..selection }))
        };
        config.locks().map(select).collect()
    }

    /// Selects the store. Flags take precedence, so that a forgotten environment variable cannot
    /// send a forced release to the wrong store.
    pub(crate) fn resolve(store: &StoreArgs) -> Result<Self, Exit> {
        Self::resolve_with(store, &Variables::read(store.env_file.as_deref())?)
    }

    /// Like [`resolve`](Self::resolve), if the env file has already been read.
    pub(crate) fn resolve_with(store: &StoreArgs, variables: &Variables) -> Result<Self, Exit> {
        let (source, warning) = if let Some(name) = &store.name {
            from_config(name, store.config.as_deref(), variables)?
        } else if let Some(path) = &store.url_file {
            from_url_file(path)?
        } else if let Some(url) = &store.url {
            (Source::Url(url.clone()), None)
        } else if store.local {
            (Source::Url(local_file::url()?), None)
        } else {
            from_variables(variables)?
        };

        let (old, old_warning) = old_url(store, variables)?;
        let source = match (source, old) {
            (source, None) => source,
            (Source::Url(new), Some(old)) => Source::Url(migration::url::join(&old, &new)),
            (Source::Named(lock), Some(old)) => Source::Named(lock.migrating_from(&old)),
        };

        let warnings = warning.into_iter().chain(old_warning).collect();
        let selection = Self::new(source, &store.requirements, variables)?;
        Ok(Self { is_local: store.local, warnings, ..selection })
    }

    /// Adapts the selection for a command that locks keys of its own. Some backends reject them
    /// as raw names, and no other library uses them.
    pub(crate) fn for_test_keys(self) -> Self {
        let source = self.source.adapted(|url| {
            registry::parse(url)?.1.restricts_raw_names.then(|| {
                url.replace("?names=raw", "?names=encoded").replace("&names=raw", "&names=encoded")
            })
        });
        Self { source, ..self }
    }

    /// Applies `--ttl`, so that the URL need only be valid for that TTL.
    pub(crate) fn with_ttl(self, ttl: Option<Duration>) -> Self {
        Self { ttl, ..self }
    }

    /// The URL, which may contain a password.
    pub(crate) fn url(&self) -> &str {
        self.source.url()
    }

    /// Whether `--local` has selected the store.
    pub(crate) fn is_local(&self) -> bool {
        self.is_local
    }

    /// Creates the directory of the file that `--local` selects. Does nothing for other stores.
    pub(crate) fn create_directory(&self) -> Result<(), Exit> {
        if self.is_local { local_file::create_directory() } else { Ok(()) }
    }

    /// Creates a client that enforces the requirements. Does not connect.
    pub(crate) fn open(&self) -> Result<LockClient, Exit> {
        self.create_directory()?;
        self.new_client()
    }

    /// Like [`open`](Self::open), for a command that only reports. It creates nothing.
    pub(crate) fn open_read_only(&self) -> Result<LockClient, Exit> {
        let lock = self.new_client()?;
        lock.core().set_read_only();
        Ok(lock)
    }

    fn new_client(&self) -> Result<LockClient, Exit> {
        let lock = match (self.source.open(), self.ttl) {
            // A valid URL keeps its TTL, from which the client derives the timeout for connecting.
            (Err(Error::Configuration(_)), Some(ttl)) => {
                self.source.adapted(|url| replace_ttl(url, ttl)).open()
            }
            (opened, _) => opened,
        }?;
        self.prepare(lock.core())?;
        Ok(lock)
    }

    /// Applies the requirements and warnings to a new client of [`url`](Self::url).
    pub(crate) fn prepare(&self, core: &Core) -> Result<(), Exit> {
        self.required_by_flag.enforce(core)?;
        self.required_by_variable.enforce(core).map_err(|error| error.context(REQUIRE))?;
        if let Source::Named(lock) = &self.source {
            lock.require().enforce(core)?;
        }
        let is_memory = |url| ConnectUrl::parse(url).is_ok_and(|url| url.scheme() == "memory");
        if migration::url::stores(self.url()).into_iter().any(is_memory) {
            return Err(Exit::usage(
                "`memory:` is not shared between processes; use `sqlite:` or a server",
            ));
        }
        self.warnings.iter().for_each(|warning| core.warn(warning.as_str()));
        Ok(())
    }
}

/// Whether a flag or a variable names a store to migrate from.
pub(crate) fn names_old_store(store: &StoreArgs, variables: &Variables) -> Result<bool, Exit> {
    Ok(old_url(store, variables)?.0.is_some())
}

/// Returns the URL of the store to migrate from, and a warning.
fn old_url(
    store: &StoreArgs,
    variables: &Variables,
) -> Result<(Option<String>, Option<String>), Exit> {
    let variable = variables.first([MIGRATE_FROM]).filter(|variable| variable.value != "none");
    let (url, warning) = match (&store.migrate_from, variable) {
        (Some(url), _) if url != "none" => (url.clone(), None),
        // Ignoring the variable could give two holders, and using it could involve the wrong store.
        (None, Some(variable)) if store.selects_store() => {
            return Err(Exit::usage(format!(
                "{variable} is set, but a flag selects the store; add `--migrate-from URL` if this \
                 store is being migrated, or else `--migrate-from none`"
            )));
        }
        (None, Some(variable)) => url_in(&variable)?,
        _ => return Ok((None, None)),
    };
    Ok((Some(url), warning))
}

fn from_config(name: &str, flag: Option<&Path>, variables: &Variables) -> crate::Result<Resolved> {
    let (config, warning) = read_config(flag, variables)?;
    Ok((Source::Named(config.lock(name)?.clone()), warning))
}

/// Reads the configuration file that the `flag` or the environment selects, and returns it with a warning.
fn read_config(
    flag: Option<&Path>,
    variables: &Variables,
) -> crate::Result<(Config, Option<String>)> {
    let path = flag.map(PathBuf::from).or_else(|| variables.get(CONFIG).map(Into::into));
    let warning = (path.is_none() && variables.first([CONFIG]).is_some())
        .then(|| format!("{CONFIG} is empty; using {} in the working directory", Config::FILE));
    let path = path.unwrap_or_else(|| PathBuf::from(Config::FILE));
    Ok((Config::read_with(path, variables.file_entries())?, warning))
}

fn from_url_file(path: &Path) -> Result<Resolved, Exit> {
    let text =
        text_file::read(path, MAX_FILE_MIB).map_err(|error| Exit::file("read", path, &error))?;
    let url = text.trim();
    if url.is_empty() || url.contains(['\r', '\n']) {
        return Err(Exit::usage(format!(
            "URL file {} must contain exactly one line, the URL",
            redact_path(path)
        )));
    }
    Ok((Source::Url(url.to_owned()), relative_path_warning(url, path)))
}

/// Selects the store from `LOCKKIT_URL_FILE` or `LOCKKIT_URL`. An empty value usually means that a
/// secret is missing, so it causes an error or a warning: skipping it silently would select a
/// different store than on machines that have the secret.
fn from_variables(variables: &Variables) -> Result<Resolved, Exit> {
    let Some(variable) = variables.first([URL_FILE, URL]) else {
        return Err(no_store(variables));
    };
    // Deployment templates often define both variables and fill in one.
    if variable.is_blank()
        && let Some(url) = variables.first([URL]).filter(|url| !url.is_blank())
    {
        let ignored = format!("{variable} is empty; using {url}");
        let (source, warning) = from_variable(&url)?;
        return Ok((source, Some(warning.map_or(ignored.clone(), |w| format!("{ignored}; {w}")))));
    }
    from_variable(&variable)
}

fn from_variable(variable: &Variable<'_>) -> Result<Resolved, Exit> {
    if variable.name == URL_FILE && !variable.is_blank() {
        return from_url_file(Path::new(&variable.value));
    }
    url_in(variable).map(|(url, warning)| (Source::Url(url), warning))
}

fn url_in(variable: &Variable<'_>) -> Result<(String, Option<String>), Exit> {
    if variable.is_blank() {
        return Err(Exit::usage(format!("{variable} is empty; give it a value or unset it")));
    }
    let url = variable.value.to_str();
    let url = url.ok_or_else(|| Exit::usage(format!("{variable} is not UTF-8")))?;
    let warning = variable.file.and_then(|path| relative_path_warning(url, path));
    Ok((url.to_owned(), warning))
}

fn relative_path_warning(url: &str, file: &Path) -> Option<String> {
    depends_on_working_directory(url).then(|| {
        format!(
            "the path in {} is relative, so processes in different working directories can \
             hold the same key at the same time; use an absolute path",
            redact_path(file)
        )
    })
}

/// There is no default store: a job that has lost its variables, as under cron, would take a lock
/// that excludes no other machine.
fn no_store(variables: &Variables) -> Exit {
    let cause = unused_configuration(variables).map(|cause| format!(" ({cause})"));
    Exit::usage(format!(
        "no store is selected{}; pass --url, --url-file or --lock, set {URL}, or pass --local for \
         locks that exclude only this user's processes on this machine",
        cause.unwrap_or_default()
    ))
}

/// Describes configuration that was probably meant to select a store.
fn unused_configuration(variables: &Variables) -> Option<String> {
    let needs_lock_flag = |name: &String| {
        name == CONFIG || (name.starts_with("LOCKKIT_LOCK_") && name.ends_with("_URL"))
    };
    if let Some(name) = variables.names().find(needs_lock_flag) {
        Some(format!("{name} is ignored without --lock NAME"))
    } else if let Some(path) = variables.path() {
        Some(format!("{} sets neither {URL} nor {URL_FILE}", redact_path(path)))
    } else if Path::new(Config::FILE).exists() {
        Some(format!("{} is ignored without --lock NAME", Config::FILE))
    } else {
        None
    }
}
