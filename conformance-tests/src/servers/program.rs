//! Finds and runs programs installed by system packages.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Result, ServerError};

/// A program, and the Debian package that provides it.
#[derive(Debug, Clone, Copy)]
pub struct Program {
    /// The executable's name or absolute path.
    pub name: &'static str,
    /// The Debian package to suggest if the program is missing.
    pub package: &'static str,
}

impl Program {
    /// Searches `LOCKKIT_SERVER_PATH`, Debian's PostgreSQL directories, `PATH` and the `sbin`
    /// directories, in that order. The first is a list like `PATH` that selects other server versions.
    ///
    /// # Errors
    /// If the program is not found. The error names its package.
    pub fn find(&self) -> Result<PathBuf> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let preferred = std::env::var_os("LOCKKIT_SERVER_PATH");
        let directories = preferred
            .iter()
            .flat_map(std::env::split_paths)
            .chain(postgres_directories())
            .chain(std::env::split_paths(&path))
            .chain(["/usr/sbin", "/usr/local/sbin", "/sbin"].map(PathBuf::from));
        let mut candidates = directories.map(|directory| directory.join(self.name));
        candidates.find(|candidate| is_executable(candidate)).ok_or_else(|| {
            ServerError::new(format!(
                "`{}` is missing; on Debian it is in the package `{}`",
                self.name, self.package
            ))
        })
    }

    /// Runs the program to completion and returns its stdout.
    ///
    /// # Errors
    /// If the program is missing or fails. The error includes its output, but not `args`, which can
    /// contain a password.
    pub fn run(&self, args: &[&str]) -> Result<String> {
        let output = Command::new(self.find()?).args(args).output()?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text).into_owned();
        Err(ServerError::new(format!("`{}`: {}\n{text}", self.name, output.status)))
    }
}

/// Debian's PostgreSQL directories, newest version first. `PATH` only has the client programs,
/// through a wrapper script that takes longer than most queries.
fn postgres_directories() -> Vec<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let version = |path: &PathBuf| path.file_name()?.to_str()?.parse::<u32>().ok();
    let mut versions: Vec<_> = versions.map(|entry| entry.path()).collect();
    versions.sort_by_key(|path| std::cmp::Reverse(version(path)));
    versions.into_iter().map(|path| path.join("bin")).collect()
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|data| data.is_file() && data.permissions().mode() & 0o111 != 0)
}
