//! Caches data directories that are slow to initialize.

use std::path::{Path, PathBuf};

use super::{Program, Result};
use crate::util::scratch;

const COPY: Program = Program { name: "cp", package: "coreutils" };

/// Returns the cached directory `name`, calling `initialize` to fill it on first use. The cache is
/// next to the test binary, so that later runs reuse it and `cargo clean` removes it.
pub(super) fn template(
    name: &str,
    initialize: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let program = std::env::current_exe()?;
    let cache = program.parent().unwrap_or(Path::new(".")).join("server-templates");
    let user = rustix::process::getuid().as_raw();
    let name: String = name.chars().map(|c| if c.is_alphanumeric() { c } else { '-' }).collect();
    let template = cache.join(format!("{name}-{user}"));
    if template.exists() {
        return Ok(template);
    }
    std::fs::create_dir_all(&cache)?;
    // The server's account may not have access to the cache directory.
    let staging = scratch::directory("template")?;
    initialize(staging.path())?;
    let new = tempfile::Builder::new().prefix("new-").tempdir_in(&cache)?;
    copy(staging.path(), new.path())?;
    match std::fs::rename(new.path(), &template) {
        Ok(()) => {}
        // A concurrent test created the template first.
        Err(_) if template.exists() => {}
        Err(error) => return Err(error.into()),
    }
    Ok(template)
}

/// Copies the contents of `from` into `to`, preserving ownership and permissions. Much of a new
/// data directory is zeros, which a sparse copy need not allocate.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    let from = from.join(".");
    let to = to.to_string_lossy();
    COPY.run(&["--archive", "--sparse=always", &from.to_string_lossy(), &to]).map(drop)
}
