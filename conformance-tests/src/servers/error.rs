//! The error type of the test servers.

use std::fmt;

/// An error from starting or controlling a test server.
///
/// `Debug` prints the message unescaped, so that `unwrap` shows multi-line server output readably.
#[derive(Clone, PartialEq, Eq)]
pub struct ServerError(String);

/// The result of an operation on a test server.
pub type Result<T> = std::result::Result<T, ServerError>;

impl ServerError {
    /// Creates an error with the given message.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Prefixes the message with the operation that failed.
    #[must_use]
    pub fn during(self, operation: &str) -> Self {
        Self(format!("{operation}: {}", self.0))
    }

    /// Whether a server failed to start because its port was in use.
    pub fn is_address_in_use(&self) -> bool {
        self.0.to_lowercase().contains("address already in use")
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ServerError {}

impl From<std::io::Error> for ServerError {
    fn from(error: std::io::Error) -> Self {
        Self(error.to_string())
    }
}

impl From<rustix::io::Errno> for ServerError {
    fn from(error: rustix::io::Errno) -> Self {
        Self(error.to_string())
    }
}
