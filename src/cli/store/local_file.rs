//! The per-user SQLite file that `--local` selects.
//!
//! Its path must not change, because every version of the tool has to find the same locks.

use std::ffi::OsString;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::backend::encoding;

use crate::cli::output::exit::{self, Exit};

/// Returns the URL of the file.
pub(super) fn url() -> Result<String, Exit> {
    sqlite_url(&own_directory()?.join("locks.db"))
}

pub(super) fn create_directory() -> Result<(), Exit> {
    let directory = own_directory()?;
    DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(|error| {
        let code = match error.kind() {
            std::io::ErrorKind::PermissionDenied => exit::PERMISSION,
            _ => exit::UNAVAILABLE,
        };
        Exit::new(code, format!("cannot create the directory {}: {error}", directory.display()))
    })
}

fn own_directory() -> Result<PathBuf, Exit> {
    directory(std::env::var_os("XDG_STATE_HOME"), std::env::var_os("HOME"))
}

/// `etcetera` would find other paths: without `HOME` it consults the user database, and fails for a
/// user who is not listed there even if `XDG_STATE_HOME` is set.
fn directory(state: Option<OsString>, home: Option<OsString>) -> Result<PathBuf, Exit> {
    let absolute = |path: Option<OsString>| path.map(PathBuf::from).filter(|p| p.is_absolute());
    absolute(state)
        .or_else(|| absolute(home).map(|home| home.join(".local/state")))
        .map(|state| state.join("lockkit"))
        .ok_or_else(|| {
            Exit::usage(
                "cannot locate the file of --local: neither XDG_STATE_HOME nor HOME is an \
                 absolute path; set one of them, or pass --url instead",
            )
        })
}

fn sqlite_url(path: &Path) -> Result<String, Exit> {
    let text = path.to_str().ok_or_else(|| {
        Exit::usage(format!("the path {} is not UTF-8; pass --url", path.display()))
    })?;
    let encoded: Vec<_> = text.split('/').map(encoding::encode).collect();
    Ok(format!("sqlite:{}", encoded.join("/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dir(state: Option<&str>, home: Option<&str>) -> Option<String> {
        let path = directory(state.map(OsString::from), home.map(OsString::from)).ok()?;
        path.to_str().map(str::to_owned)
    }

    #[test]
    fn the_state_directory_comes_first_and_must_be_absolute() {
        assert_eq!(dir(Some("/s"), Some("/h")).as_deref(), Some("/s/lockkit"));
        assert_eq!(dir(Some("s"), Some("/h")).as_deref(), Some("/h/.local/state/lockkit"));
        assert_eq!(dir(Some(""), Some("/h")).as_deref(), Some("/h/.local/state/lockkit"));
        assert_eq!(dir(None, Some("")), None);
        assert_eq!(dir(None, None), None);
    }

    #[test]
    fn special_characters_are_percent_encoded() {
        let url = sqlite_url(Path::new("/a b/100%/c?d#e/locks.db")).unwrap();
        assert_eq!(url, "sqlite:/a%20b/100%25/c%3Fd%23e/locks.db");
    }
}
