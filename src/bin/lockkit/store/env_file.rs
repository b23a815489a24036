//! Reads environment variables, with `--env-file` as the fallback.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use super::text_file;
use crate::output::exit::Exit;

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
        self.file.map_or(Ok(()), |path| write!(f, " in {}", path.display()))
    }
}

impl Variables {
    /// Reads the file, if there is one. Errors omit values, which may contain passwords.
    pub(crate) fn read(file: Option<&Path>) -> Result<Self, Exit> {
        let Some(path) = file else { return Ok(Self::default()) };
        let text = text_file::read(path)?;
        let file = parse(&text).map_err(|line| {
            Exit::usage(format!("{}: line {line} is not NAME=value", path.display()))
        })?;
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

/// Parses `NAME=value` lines. The error is the number of the first invalid line.
fn parse(text: &str) -> Result<BTreeMap<String, String>, usize> {
    let lines = text.lines().map(str::trim).zip(1..);
    let lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let read = |(line, number): (&str, usize)| {
        let (name, value) = line.split_once('=').ok_or(number)?;
        let name = name.strip_prefix("export ").unwrap_or(name).trim();
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let valid = !name.is_empty() && name.chars().all(is_name_char);
        valid.then(|| (name.to_owned(), unquoted(value.trim()).to_owned())).ok_or(number)
    };
    lines.map(read).collect()
}

fn unquoted(value: &str) -> &str {
    let strip = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    strip('"').or_else(|| strip('\'')).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_a_variable() {
        let text = "# comment\n\nA=1\nexport B = 'x y'\nC=\"a=b#c\"\nD=\n";
        let read = parse(text).unwrap();
        let entries: Vec<_> = read.iter().map(|(name, value)| format!("{name}:{value}")).collect();
        assert_eq!(entries, ["A:1", "B:x y", "C:a=b#c", "D:"]);
        for (text, line) in [("redis://u:pw@h", 1), ("A=1\n=2", 2), ("A B=1", 1)] {
            assert_eq!(parse(text), Err(line), "{text}");
        }
    }
}
