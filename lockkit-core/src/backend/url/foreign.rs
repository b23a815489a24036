//! The parameters of other drivers that a backend does not apply.

use super::Params;
use crate::types::{Error, Result};

/// Parameters of other drivers that a backend ignores or refuses, so that an application can reuse
/// its URL. A backend passes a table of these to [`Params::screen`].
///
/// ```
/// use lockkit_core::url::{ConnectUrl, Foreign};
///
/// const FOREIGN: &[Foreign] = &[
///     Foreign::ignored(&["pool_size", "read_timeout"]),
///     Foreign::refused(&["replica"], "locks need the primary").unless(&["false"]),
/// ];
///
/// let screen = |url| ConnectUrl::parse(url)?.into_params().screen(FOREIGN);
/// assert!(screen("example://host?pool_size=5&replica=no").is_ok());
/// assert!(screen("example://host?replica=yes").is_err());
/// ```
#[derive(Debug, Clone, Copy)]
pub struct Foreign {
    names: &'static [&'static str],
    /// `None` if every value is harmless.
    reason: Option<&'static str>,
    harmless: &'static [&'static str],
}

impl Foreign {
    /// Parameters that cannot affect locking or security.
    pub const fn ignored(names: &'static [&'static str]) -> Self {
        Self { names, reason: None, harmless: &[] }
    }

    /// Parameters that cannot be honoured. `reason` explains why, and what to use instead. An empty
    /// value counts as absent, as in libpq.
    pub const fn refused(names: &'static [&'static str], reason: &'static str) -> Self {
        Self { names, reason: Some(reason), harmless: &[] }
    }

    /// Ignores the `harmless` values of refused parameters. Spell them as [`keyword`] does.
    pub const fn unless(self, harmless: &'static [&'static str]) -> Self {
        Self { harmless, ..self }
    }

    /// Returns the reason if this entry refuses `name=value`.
    pub fn refusal(&self, name: &str, value: &str) -> Option<&'static str> {
        let value = keyword(value);
        let is_harmless = value.is_empty() || self.harmless.contains(&value.as_str());
        if self.names.contains(&name) && !is_harmless { self.reason } else { None }
    }
}

impl Params {
    /// Takes all parameters that `table` names.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the table refuses one. The message does not quote its value.
    pub fn screen(&mut self, table: &[Foreign]) -> Result<()> {
        for entry in table {
            for name in entry.names {
                let Some(value) = self.take_foreign(name) else { continue };
                if let Some(reason) = entry.refusal(name, &value) {
                    let scope = if entry.harmless.is_empty() { "" } else { " with this value" };
                    return Err(Error::configuration(format!(
                        "URL parameter `{name}` is not supported{scope}: {reason}"
                    )));
                }
            }
        }
        Ok(())
    }
}

/// Normalizes the value of another driver's parameter: lower case, `-` for `_`, no spaces, and
/// `true` or `false` for `1`, `yes`, `on` and their opposites.
pub fn keyword(value: &str) -> String {
    let value = value.to_ascii_lowercase().replace('_', "-").replace(' ', "");
    match value.as_str() {
        "1" | "yes" | "on" => "true".to_owned(),
        "0" | "no" | "off" => "false".to_owned(),
        _ => value,
    }
}
