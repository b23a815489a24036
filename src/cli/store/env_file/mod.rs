//! Reads environment variables, with `--env-file` as the fallback.

mod parser;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use lockkit_core::support::{MAX_FILE_MIB, redact_path};

use crate::cli::output::exit::Exit;
use crate::cli::output::warnings;
use crate::config::text_file;

/// The process environment and the variables of the env file. The environment takes precedence.
#[derive(Debug, Default)]
pub(crate) struct Variables {
    file: BTreeMap<String, String>,
    path: Option<PathBuf>,
}

/// A variable that is set. `Display` shows its name and origin, but not its value.
pub(crate) struct Variable<'a> {
    pub(crate) name: &'static str,
    pub(crate) value: OsString,
    /// The file that sets it, or `None` for the process environment.
    pub(crate) file: Option<&'a Path>,
}

impl Variable<'_> {
    pub(crate) fn is_blank(&self) -> bool {
        self.value.to_string_lossy().trim().is_empty()
    }
}

impl fmt::Display for Variable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)?;
        self.file.map_or(Ok(()), |path| write!(f, " in {}", redact_path(path)))
    }
}

impl Variables {
    /// Reads the file, if there is one. Errors omit values, which may contain passwords.
    pub(crate) fn read(file: Option<&Path>) -> Result<Self, Exit> {
        let Some(path) = file else { return Ok(Self::default()) };
        // Another program's line may have any encoding.
        let (text, _) = text_file::read_lossy(path, MAX_FILE_MIB)
            .map_err(|error| Exit::file("read", path, &error))?;
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let shown = redact_path(path);
        let values = parser::parse(&text)
            .map_err(|(line, problem)| Exit::usage(format!("{shown}: line {line} {problem}")))?;

        let mut file = BTreeMap::new();
        for (name, value) in values {
            if !value.is_single_quoted && has_bare_variable(value.text) {
                let warning = format!(
                    "{name} in {shown} contains a `$` and a name, which lockkit does not expand, so a \
                     program that expands it uses other locks; write the value in full, or in single quotes"
                );
                warnings::print_once(warning.into());
            }
            file.insert(name.to_owned(), value.text.to_owned());
        }
        Ok(Self { file, path: Some(path.to_owned()) })
    }

    /// Returns the value of `name`. Treats an empty variable as unset.
    pub(crate) fn get(&self, name: &'static str) -> Option<OsString> {
        let values = [std::env::var_os(name), self.file.get(name).map(OsString::from)];
        values.into_iter().flatten().find(|value| !value.is_empty())
    }

    /// Returns the first of `names` that is set, even if it is empty. Any variable in the process
    /// environment takes precedence over the file.
    pub(crate) fn first<const N: usize>(&self, names: [&'static str; N]) -> Option<Variable<'_>> {
        let in_environment =
            |name| Some(Variable { name, value: std::env::var_os(name)?, file: None });
        let in_file =
            |name| Some(Variable { name, value: self.file.get(name)?.into(), file: self.path() });
        names.into_iter().find_map(in_environment).or_else(|| names.into_iter().find_map(in_file))
    }

    /// The names of all variables that are set.
    pub(crate) fn names(&self) -> impl Iterator<Item = String> {
        let process = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        process.chain(self.file.keys().cloned())
    }

    /// The path of the file, if there is one.
    pub(crate) fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// The variables that the file sets.
    pub(crate) fn file_entries(&self) -> impl Iterator<Item = (String, String)> {
        self.file.iter().map(|(name, value)| (name.clone(), value.clone()))
    }
}

/// Whether a shell would expand a `$NAME` in `value`, and so select another store. Credentials are
/// exempt, because passwords contain `$` and do not select the store.
fn has_bare_variable(value: &str) -> bool {
    let (address, query) = value.split_once('?').unwrap_or((value, ""));
    let after_login = address.rsplit('@').take(1);
    let parameters = query.split('&').filter(|parameter| {
        parameter.split_once('=').is_none_or(|(name, _)| !name.ends_with("password"))
    });
    let mut after_dollars = after_login.chain(parameters).flat_map(|part| part.split('$').skip(1));
    after_dollars.any(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_'))
}
