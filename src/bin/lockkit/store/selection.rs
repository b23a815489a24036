//! Selects the store from the command line, the environment and configuration files.

use std::path::{Path, PathBuf};

use lockkit::Require;
use lockkit::config::{Config, NamedLock, depends_on_working_directory};

use super::LockClient;
use super::args::{Requirements, StoreArgs};
use super::default_path;
use super::env_file::{Variable, Variables};
use super::text_file;
use crate::output::exit::Exit;

const URL: &str = "LOCKKIT_URL";
const URL_FILE: &str = "LOCKKIT_URL_FILE";
const CONFIG: &str = "LOCKKIT_CONFIG";

/// The selected store and the requirements for its clients.
pub(crate) struct SelectedStore {
    source: Source,
    require: Require,
    warning: Option<String>,
}

enum Source {
    Url(String),
    Named(NamedLock),
}

/// A source, with a warning if other processes are likely to select a different store.
type Resolved = (Source, Option<String>);

impl SelectedStore {
    /// Selects a URL that was given as a positional argument.
    pub(crate) fn from_url(url: &str, requirements: &Requirements) -> Self {
        Self { source: Source::Url(url.to_owned()), require: requirements.all(), warning: None }
    }

    /// Selects the store. Flags take precedence, so that a forgotten environment variable cannot
    /// send a forced release to the wrong store.
    pub(crate) fn resolve(store: &StoreArgs) -> Result<Self, Exit> {
        let variables = Variables::read(store.env_file.as_deref())?;
        let (source, warning) = if let Some(name) = &store.name {
            from_config(name, store.config.as_deref(), &variables)?
        } else if let Some(path) = &store.url_file {
            from_url_file(path)?
        } else if let Some(url) = &store.url {
            (Source::Url(url.clone()), None)
        } else {
            from_variables(&variables)?
        };
        Ok(Self { source, require: store.requirements.all(), warning })
    }

    /// The URL, which may contain a password.
    pub(crate) fn url(&self) -> &str {
        match &self.source {
            Source::Url(url) => url,
            Source::Named(lock) => lock.url(),
        }
    }

    /// Creates a client that enforces the requirements. Does not connect.
    pub(crate) fn open(&self) -> Result<LockClient, Exit> {
        let opened = match &self.source {
            Source::Url(url) => lockkit::open(url),
            Source::Named(lock) => lock.open(),
        };
        let lock = opened?;
        self.require.enforce(lock.core())?;
        if lock.core().capabilities().name == "memory" {
            return Err(Exit::usage(
                "`memory:` is not shared between processes; use `sqlite:` or a server",
            ));
        }
        if let Some(warning) = &self.warning {
            lock.core().warn(warning.as_str());
        }
        Ok(lock)
    }
}

fn from_config(
    name: &str,
    flag: Option<&Path>,
    variables: &Variables,
) -> lockkit::Result<Resolved> {
    let path = flag.map(PathBuf::from).or_else(|| variables.get(CONFIG).map(Into::into));
    let warning = (path.is_none() && variables.first([CONFIG]).is_some())
        .then(|| format!("{CONFIG} is empty; using {} in the working directory", Config::FILE));
    let path = path.unwrap_or_else(|| PathBuf::from(Config::FILE));
    let config = Config::read_with(path, variables.file_entries())?;
    Ok((Source::Named(config.lock(name)?.clone()), warning))
}

fn from_url_file(path: &Path) -> Result<Resolved, Exit> {
    let text = text_file::read(path)?;
    let url = text.trim();
    if url.lines().count() != 1 {
        return Err(Exit::usage(format!(
            "URL file {} must contain exactly one line, the URL",
            path.display()
        )));
    }
    Ok((Source::Url(url.to_owned()), relative_path_warning(url, path)))
}

/// Selects the store from `LOCKKIT_URL_FILE` or `LOCKKIT_URL`. An empty value usually means that a
/// secret is missing, so it causes an error or a warning: skipping it silently would select a
/// different store than on machines that have the secret.
fn from_variables(variables: &Variables) -> Result<Resolved, Exit> {
    let Some(variable) = variables.first([URL_FILE, URL]) else {
        return Ok((Source::Url(default_path::url()?), fallback_warning(variables)));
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
    if variable.is_blank() {
        return Err(Exit::usage(format!("{variable} is empty; give it a value or unset it")));
    }
    if variable.name == URL_FILE {
        return from_url_file(Path::new(&variable.value));
    }
    let url = variable.value.to_str();
    let url = url.ok_or_else(|| Exit::usage(format!("{variable} is not UTF-8")))?;
    let warning = variable.file.and_then(|path| relative_path_warning(url, path));
    Ok((Source::Url(url.to_owned()), warning))
}

fn relative_path_warning(url: &str, file: &Path) -> Option<String> {
    depends_on_working_directory(url).then(|| {
        format!(
            "the SQLite path in {} is relative, so processes in different working directories can \
             hold the same key at the same time; use an absolute path",
            file.display()
        )
    })
}

/// Warns about the default store if there is configuration that was probably meant to replace it.
fn fallback_warning(variables: &Variables) -> Option<String> {
    let needs_lock_flag = |name: &String| {
        name == CONFIG || (name.starts_with("LOCKKIT_LOCK_") && name.ends_with("_URL"))
    };
    let cause = if let Some(name) = variables.names().find(needs_lock_flag) {
        format!("{name} is ignored without --lock NAME")
    } else if let Some(path) = variables.path() {
        format!("{} sets neither {URL} nor {URL_FILE}", path.display())
    } else if Path::new(Config::FILE).exists() {
        format!("{} is ignored without --lock NAME", Config::FILE)
    } else {
        return None;
    };
    Some(format!(
        "{cause}; using the default SQLite file, which is not shared with other users or machines"
    ))
}
