//! The servers shared by all cases of one backend.

use std::any::Any;
use std::fmt;

/// Running servers and the URL that cases use to reach them. Dropping this drops the servers.
pub struct Started {
    url: String,
    servers: Box<dyn Any + Send + Sync>,
}

impl Started {
    /// Takes ownership of `servers`. In `url`, the placeholders `{space}` and `{dir}` expand to a
    /// fresh namespace and directory for each case.
    pub fn new(url: impl Into<String>, servers: impl Any + Send + Sync) -> Self {
        Self { url: url.into(), servers: Box::new(servers) }
    }

    /// The URL, with its placeholders unexpanded.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the servers if their type is `S`.
    pub fn servers<S: Any>(&self) -> Option<&S> {
        self.servers.downcast_ref()
    }
}

impl fmt::Debug for Started {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The URL may hold a password.
        f.debug_struct("Started").finish_non_exhaustive()
    }
}
