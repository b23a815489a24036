//! Detects URLs that name a different store in each working directory.

use std::path::Path;

use lockkit_core::url::{ConnectUrl, decode};

use crate::connect::registry;

/// Returns whether `url` names a file by a relative path, as `sqlite:locks.db` does, or is a
/// migration with such a URL.
/// Processes that share such a URL respect each other's locks only if they have the same working
/// directory.
///
/// [`NamedLock::open`](super::NamedLock::open) warns about these URLs. Use this function to check
/// URLs from other configuration sources. It returns `false` for a malformed URL.
pub fn depends_on_working_directory(url: &str) -> bool {
    crate::migration::url::stores(url).into_iter().any(has_relative_path)
}

fn has_relative_path(url: &str) -> bool {
    let Ok(url) = ConnectUrl::parse(url) else { return false };
    let path = url.rest().strip_prefix("//").unwrap_or(url.rest());
    registry::find(&url).map_or(url.scheme() == "sqlite", |backend| backend.has_path)
        && decode("the path", path).is_ok_and(|path| Path::new(&path).is_relative())
}
