//! The user name and the source of the password that a URL configures.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::{Credentials, CredentialsCache, CredentialsError, CredentialsProvider};
use crate::types::{Error, Result};

/// Far more than any token needs. It stops a wrong path such as `/dev/zero` from filling memory.
const MAX_PASSWORD_FILE_BYTES: u64 = 64 * 1024;

/// A user name with a fixed password or a password file.
///
/// Pass it to [`Core::credentials`](crate::Core::credentials) before opening each connection.
#[derive(Clone, Default)]
pub struct Login {
    fixed: Credentials,
    file: Option<Arc<CredentialsCache>>,
    ignores_provider: bool,
}

impl Login {
    /// Creates a login with a fixed password.
    pub fn new(username: Option<String>, password: Option<String>) -> Self {
        Self { fixed: Credentials { username, password }, ..Self::default() }
    }

    /// Takes the password from the file at `path`, if there is one. `parameter` names the option in
    /// messages. Blocks while it reads the file once, to report a wrong path at start-up.
    ///
    /// # Errors
    /// [`Error::Configuration`] if there is also a fixed password, or if the file is unreadable,
    /// empty or not UTF-8.
    pub fn with_password_file(self, parameter: &str, path: Option<String>) -> Result<Self> {
        let Some(path) = path else { return Ok(self) };
        if self.fixed.password.is_some() {
            return Err(Error::configuration(format!(
                "the password is given twice: in the URL and as `{parameter}`"
            )));
        }
        // The path is omitted, because a user may have put the password itself in its place.
        let name = format!("reading `{parameter}`");
        let path = PathBuf::from(path);
        let initial = read_password(&path)
            .map_err(|error| Error::configuration(format!("{name} failed")).with_source(error))?;
        let file = CredentialsCache::new(name, PasswordFile(path), Some(initial));
        Ok(Self { file: Some(Arc::new(file)), ..self })
    }

    /// Exempts this login from the client's [`CredentialsProvider`]. Use it for servers with
    /// separate accounts, such as Redis sentinels.
    #[must_use]
    pub fn without_provider(self) -> Self {
        Self { ignores_provider: true, ..self }
    }

    /// Returns the configured user name.
    pub fn username(&self) -> Option<&str> {
        self.fixed.username()
    }

    /// Whether there is a fixed password or a password file.
    pub fn has_password(&self) -> bool {
        self.fixed.password.is_some() || self.file.is_some()
    }

    /// Returns the credentials of `provider`, the password file or the URL, in that order.
    pub(crate) async fn resolve(
        &self,
        provider: Option<&CredentialsCache>,
        connect_timeout: Duration,
        warn: impl FnOnce(String),
    ) -> Result<Credentials> {
        let provider = if self.ignores_provider { None } else { provider };
        let Some(source) = provider.or(self.file.as_deref()) else {
            return Ok(self.fixed.clone());
        };
        let Credentials { username, password } = source.get(connect_timeout, warn).await?;
        Ok(Credentials { username: username.or_else(|| self.fixed.username.clone()), password })
    }
}

impl fmt::Debug for Login {
    /// Omits the user name and password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").finish_non_exhaustive()
    }
}

struct PasswordFile(PathBuf);

#[async_trait]
impl CredentialsProvider for PasswordFile {
    /// Blocks, which affects only the provider's own thread.
    async fn credentials(&self) -> Result<Credentials, CredentialsError> {
        read_password(&self.0)
    }
}

/// Removes a byte order mark and trailing line breaks. Spaces may be part of a password.
fn read_password(path: &Path) -> Result<Credentials, CredentialsError> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_PASSWORD_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_PASSWORD_FILE_BYTES {
        return Err("the file is larger than 64 KiB".into());
    }
    let text = std::str::from_utf8(&bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or("the file is not UTF-8 text")?;
    match text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']) {
        // A file that is being rewritten in place is empty for a moment.
        "" => Err("the file is empty".into()),
        password => Ok(Credentials::from_password(password)),
    }
}
