//! Prints a store's URL for the next step of a migration, without its secrets.

use lockkit_core::support::{may_be_secret, redact};
use lockkit_core::url::decode;

use crate::FenceOffset;
use crate::connect::registry;
use crate::migration::url::{ID_PARAMETER, PROVIDER_PARAMETER};

const HIDDEN: &str = "***";

/// Returns the valid `url` with its credentials hidden.
pub(super) fn masked(url: &str) -> String {
    rebuild(url, &[], None)
}

/// Like [`masked`], for a client that uses this store alone with `offset`.
pub(super) fn standalone(url: &str, offset: FenceOffset) -> String {
    let offset = (offset != FenceOffset::ZERO).then(|| format!("fence_offset={offset}"));
    rebuild(url, &["fence_offset", ID_PARAMETER, PROVIDER_PARAMETER], offset)
}

fn rebuild(url: &str, remove: &[&str], add: Option<String>) -> String {
    let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
    let (base, query) = url.split_once('?').unwrap_or((url, ""));
    let base = match (base.split_once("//"), base.rsplit_once('@')) {
        _ if registry::parse(base).is_some_and(|(_, backend)| backend.has_path) => base.to_owned(),
        (Some((scheme, _)), Some((_, hosts))) if !scheme.contains('@') => {
            format!("{scheme}//{HIDDEN}@{hosts}")
        }
        (_, Some((_, hosts))) => format!("{HIDDEN}@{hosts}"),
        _ => base.to_owned(),
    };
    let parameter = |pair: &str| {
        let (encoded, value) = pair.split_once('=')?;
        let name = decode("a name", encoded).ok()?.to_ascii_lowercase();
        let value = if may_be_secret(&name) { HIDDEN.into() } else { redact(value) };
        (!remove.contains(&name.as_str())).then(|| format!("{encoded}={value}"))
    };
    let query: Vec<_> = query.split('&').filter_map(parameter).chain(add).collect();
    let separator = if query.is_empty() { "" } else { "?" };
    format!("{}{separator}{}{fragment}", redact(&base), query.join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_hidden() {
        for (url, expected) in [
            ("redis://u:s3/c@ret@h:1/2?prefix=a", "redis://***@h:1/2?prefix=a"),
            ("postgres://h/db?%70assword=s3cret&ttl=5s", "postgres://h/db?%70assword=***&ttl=5s"),
            (
                "redis+sentinel://h/m?sentinel_password=s3",
                "redis+sentinel://h/m?sentinel_password=***",
            ),
            ("sqlite:///a@b/locks.db", "sqlite:///a@b/locks.db"),
        ] {
            assert_eq!(masked(url), expected);
        }
    }

    #[test]
    fn the_offset_replaces_the_parameters_of_the_migration() {
        let offset = FenceOffset::new(7).unwrap();
        let url = "rediss://h?fence_offset=1&migration_id=a&prefix=#insecure";
        assert_eq!(standalone(url, offset), "rediss://h?prefix=&fence_offset=7#insecure");
        assert_eq!(standalone("etcd://h?migration_id=a", FenceOffset::ZERO), "etcd://h");
    }
}
