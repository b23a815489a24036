//! System accounts for servers that refuse to run as root.

use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use super::{Program, Result, ServerError};

const ID: Program = Program { name: "id", package: "coreutils" };

/// The account that a server runs under when the tests run as root.
#[derive(Debug, Clone)]
pub(super) struct Account {
    pub(super) user: &'static str,
    ids: (u32, u32),
}

impl Account {
    /// Looks up `user`, which the server's package creates. Returns `None` if this process is not
    /// root, because the server can then run as the current user.
    pub(super) fn if_root(user: &'static str, server: Program) -> Result<Option<Self>> {
        if !rustix::process::geteuid().is_root() {
            return Ok(None);
        }
        // Without the package, report the missing server instead of its missing account.
        server.find()?;
        let id = |flag| -> Result<u32> {
            let output = ID.run(&[flag, user])?;
            output
                .trim()
                .parse()
                .map_err(|_| ServerError::new(format!("`id {flag} {user}`: {output}")))
        };
        Ok(Some(Self { user, ids: (id("-u")?, id("-g")?) }))
    }

    /// Makes this account the owner of `path`, and removes access for other users.
    pub(super) fn take_ownership(&self, path: &Path) -> Result<()> {
        let mode = if path.is_dir() { 0o700 } else { 0o600 };
        std::fs::set_permissions(path, PermissionsExt::from_mode(mode))?;
        Ok(chown(path, Some(self.ids.0), Some(self.ids.1))?)
    }

    /// Lets all users traverse the directory `path`.
    pub(super) fn allow_traversal(path: &Path) -> Result<()> {
        Ok(std::fs::set_permissions(path, PermissionsExt::from_mode(0o711))?)
    }
}
