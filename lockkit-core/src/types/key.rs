//! Lock names.

use std::borrow::Cow;
use std::fmt;
use std::ops::Deref;
use std::str::FromStr;
use std::sync::Arc;

use super::{Error, Result, encoding};
use crate::util::redact;

/// The name of a lock: any UTF-8 string of 1 to 512 bytes.
///
/// Keys are compared byte for byte, so different names always refer to different locks. Case,
/// slashes, braces, dots, trailing spaces, emoji and control characters are all significant. The
/// examples follow the convention `domain:lock:id`, as in `order:lock:1001`.
///
/// lockkit prints a password in a key as `***` in its errors, logs, metrics and `Debug` output.
/// [`as_str`](Self::as_str) and `Display` are not masked, so use [`redacted`](Self::redacted) in your
/// own messages.
///
/// Cheap to clone.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key(Arc<str>);

impl Key {
    /// The maximum length of a key, in bytes.
    pub const MAX_BYTES: usize = 512;

    /// Validates `name` and creates a key.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the name is empty or longer than [`Key::MAX_BYTES`].
    pub fn new(name: impl AsRef<str>) -> Result<Self> {
        Self::from_arc(Arc::from(name.as_ref()))
    }

    /// Like [`Key::new`], but does not copy the name.
    pub(crate) fn from_arc(name: Arc<str>) -> Result<Self> {
        match name.len() {
            0 => Err(Error::configuration("the key is empty; it must be 1 to 512 bytes long")),
            1..=Self::MAX_BYTES => Ok(Self(name)),
            n => Err(Error::configuration(format!(
                "the key has {n} bytes; at most {} are allowed (hash longer names yourself)",
                Self::MAX_BYTES
            ))),
        }
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.0
    }

    /// Returns the unencoded name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Displays the name for people: with each password replaced by `***`, and with control
    /// characters escaped.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// let key = lockkit::Key::new("migrate:postgres://app:hunter2@db/shop")?;
    /// assert_eq!(key.redacted().to_string(), "migrate:postgres://app:***@db/shop");
    /// # Ok::<(), lockkit::Error>(())
    /// ```
    ///
    /// It recognizes the login of a URL, query parameters such as `password` and `access_token`, and
    /// `password=` in a connection string. The store receives the exact key.
    pub fn redacted(&self) -> impl fmt::Display + Copy + '_ {
        Redacted(&self.0)
    }

    /// Returns the name in the [`encoding`] that the Redis, etcd and ZooKeeper backends store.
    pub fn encoded(&self) -> Cow<'_, str> {
        encoding::encode(&self.0)
    }
}

impl FromStr for Key {
    type Err = Error;

    /// Same as [`Key::new`].
    fn from_str(name: &str) -> Result<Self> {
        Self::new(name)
    }
}

/// Lets a `&Key` be passed where a method takes a key as text.
impl Deref for Key {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for Key {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&redact(&self.0), f)
    }
}

// `scripts/test/features.sh` compiles lockkit without this, so that no message can use it by mistake.
#[cfg(not(lockkit_no_key_display))]
impl fmt::Display for Key {
    /// Escapes control characters to prevent log injection. It does not mask passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_escaped(&self.0, f)
    }
}

#[derive(Clone, Copy)]
struct Redacted<'a>(&'a str);

impl fmt::Display for Redacted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_escaped(&redact(self.0), f)
    }
}

fn write_escaped(text: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    for c in text.chars() {
        if c.is_control() { write!(f, "{}", c.escape_default())? } else { write!(f, "{c}")? }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_is_counted_in_bytes() {
        assert!(Key::new("").is_err());
        assert!(Key::new("a".repeat(512)).is_ok());
        assert!(Key::new("a".repeat(513)).is_err());
        assert!(Key::new("é".repeat(256)).is_ok());
        assert!(Key::new("é".repeat(257)).is_err());
    }

    #[test]
    fn parsing_validates_the_name() {
        assert_eq!(" a/b".parse::<Key>().unwrap().as_str(), " a/b");
        assert!(matches!("".parse::<Key>(), Err(Error::Configuration(_))));
    }

    #[test]
    fn display_cannot_break_a_log_line() {
        let key = Key::new("a\nERROR b\u{1b}[31m").unwrap();
        assert_eq!(key.to_string(), "a\\nERROR b\\u{1b}[31m");
        assert_eq!(key.redacted().to_string(), key.to_string());
        assert_eq!(key.as_str(), "a\nERROR b\u{1b}[31m");
    }
}
