//! Key prefixes.

use std::sync::Arc;

use super::{Error, Result};

/// The prefix of all keys of a client, for stores whose keyspace is shared with other data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prefix(Arc<str>);

const MAX_BYTES: usize = 128;

impl Prefix {
    /// The default prefix.
    pub const DEFAULT: &str = "lockkit:";

    /// Creates a prefix, which may be empty.
    ///
    /// # Errors
    /// [`Error::Configuration`] if it is longer than 128 bytes.
    pub fn new(prefix: &str) -> Result<Self> {
        if prefix.len() > MAX_BYTES {
            return Err(Error::configuration(format!(
                "`prefix` has {} bytes; at most {MAX_BYTES} are allowed",
                prefix.len()
            )));
        }
        Ok(Self(prefix.into()))
    }

    /// Returns the prefix as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the prefix as bytes.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}
