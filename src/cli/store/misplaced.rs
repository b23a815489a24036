//! Recognizes the URL of a store in place of a key or prefix.
//!
//! Without `--url`, the command would report a free key or an empty list from another store. Any
//! text is a valid key, so this mistake only causes a warning.

use lockkit_core::url::{ConnectUrl, redact_input};

use crate::Key;
use crate::cli::output::exit::Exit;
use crate::cli::output::warnings;
use crate::connect::registry;

/// Converts an argument to a key, and warns if it looks like the URL of a store.
pub(crate) fn key(text: &str) -> Result<Key, Exit> {
    warn_about_url(text, "key");
    Ok(Key::new(text)?)
}

/// `role` is what the argument is used as.
pub(crate) fn warn_about_url(text: &str, role: &str) {
    if let Some(description) = describe_url(text, role) {
        warnings::print_once(description.into());
    }
}

/// Describes the mistake if `text` looks like the URL of a store.
pub(crate) fn describe_url(text: &str, role: &str) -> Option<String> {
    is_store_url(text).then(|| {
        format!(
            "`{}` looks like the URL of a store, but is used as the {role}; to select a store, \
             write `--url` before it",
            redact_input(text)
        )
    })
}

/// A key such as `redis:lock:7` or `https://example.org/` is not.
fn is_store_url(text: &str) -> bool {
    let text = text.strip_prefix("migrate:").unwrap_or(text);
    let Some((scheme, rest)) = text.split_once(':') else { return false };
    let Ok(url) = ConnectUrl::parse(&format!("{scheme}:")) else { return false };
    let is_file = rest.contains('/') || [".db", ".sqlite"].iter().any(|end| rest.contains(end));
    // Kubernetes needs nothing after its scheme.
    let is_address = rest.starts_with(['/', '?']) || text == "k8s:";
    match registry::find(&url) {
        Ok(backend) if backend.has_path => is_file,
        Ok(_) => is_address,
        Err(_) => is_address && registry::is_disabled(url.scheme()),
    }
}

#[cfg(test)]
#[cfg(feature = "redis")]
mod tests {
    use super::*;

    #[test]
    fn only_the_urls_of_stores_are_recognized() {
        for url in [
            "redis://h",
            "zk://h/x",
            "k8s:",
            "redis+unix:/a",
            "sqlite:locks.db",
            "sqlite:/a",
            "migrate:redis://a|b",
        ] {
            assert!(is_store_url(url), "{url}");
        }
        for key in ["", "a", "redis:lock:7", "redis:", "sqlite:vacuum", "https://example.org/a"] {
            assert!(!is_store_url(key), "{key}");
        }
    }
}
