//! Parses the configuration file.

use std::collections::BTreeMap;
use std::ops::Range;

use lockkit_core::support::redact;
use lockkit_core::{Capability, Error, Require, Result};
use serde::Deserialize;
use toml::Spanned;
use toml::de::Deserializer;

/// Replaces serde's messages, which quote the unexpected value. That may be a URL with a password.
const EXPECTED_FORM: &str = "unexpected key or value; a lock is a table `[lock.NAME]` with the \
    strings `url` and `migrate_from`, and a list `require` such as [\"cp\", \"fenced\"]";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    lock: BTreeMap<Spanned<String>, Table>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    // serde also reads a struct from a list. With this field first, a list of URLs is an error.
    #[serde(default)]
    require: Vec<Spanned<String>>,
    url: Option<Spanned<String>>,
    migrate_from: Option<Spanned<String>>,
}

/// A `[lock.NAME]` table, before environment overrides.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) url: Option<String>,
    pub(super) migrate_from: Option<String>,
    pub(super) require: Require,
}

/// Parses every `[lock.NAME]` table.
pub(super) fn read(text: &str) -> Result<Vec<Entry>> {
    // Use only `message()`: the error's `Display` output quotes the source line.
    let document = Deserializer::parse(text).map_err(|error| {
        error_at(text, error.span(), &format!("invalid TOML: {}", error.message()))
    })?;
    let file =
        File::deserialize(document).map_err(|error| error_at(text, error.span(), EXPECTED_FORM))?;
    file.lock.into_iter().map(|(name, table)| validate(text, name, table)).collect()
}

fn validate(text: &str, name: Spanned<String>, table: Table) -> Result<Entry> {
    let invalid = |at: &Spanned<String>, message: &str| error_at(text, Some(at.span()), message);

    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if name.get_ref().is_empty() || !name.get_ref().chars().all(is_allowed) {
        let shown = redact(name.get_ref()).escape_debug().to_string();
        let message = format!("invalid lock name `{shown}`; use only letters, digits, `-` and `_`");
        return Err(invalid(&name, &message));
    }

    let mut urls = table.url.iter().chain(&table.migrate_from);
    if let Some(blank) = urls.find(|url| url.get_ref().trim().is_empty()) {
        return Err(invalid(blank, "`url` and `migrate_from` must be non-empty strings"));
    }

    let mut require = Require::nothing();
    for item in &table.require {
        let capability = parse_capability(item.get_ref());
        require = require.and(capability.map_err(|message| invalid(item, &message))?);
    }

    let url = table.url.map(Spanned::into_inner);
    let migrate_from = table.migrate_from.map(Spanned::into_inner);
    Ok(Entry { name: name.into_inner(), url, migrate_from, require })
}

/// Creates an error that names the line on which `span` starts, or else the last line.
fn error_at(text: &str, span: Option<Range<usize>>, message: &str) -> Error {
    let before = text.bytes().take(span.map_or(text.len(), |span| span.start));
    let line = 1 + before.filter(|byte| *byte == b'\n').count();
    Error::configuration(format!("line {line}: {message}"))
}

/// Parses a capability name. The caller adds the location to the error message.
pub(super) fn parse_capability(name: &str) -> Result<Capability, String> {
    if name == "ap" {
        return Err(
            "`ap` cannot be required because it is not a guarantee; omit `cp` to allow AP \
                    backends, which favor availability over mutual exclusion"
                .to_owned(),
        );
    }
    name.parse().map_err(|error| match error {
        Error::Configuration(failure) => failure.message().to_owned(),
        error => error.to_string(),
    })
}
