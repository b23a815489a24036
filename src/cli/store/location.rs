//! Describes where a store is, without its credentials.

use crate::backend::url::ConnectUrl;
use crate::connect::registry;
use crate::migration;

/// Returns `url` with only its scheme, hosts, path and locating parameters. Call it only after a
/// client has accepted the URL: in a malformed one, a password can look like a host.
pub(crate) fn describe(url: &str) -> String {
    if let Ok(Some([old, new])) = migration::url::split(url) {
        return migration::url::join(&describe(old), &describe(new));
    }
    let Some((url, backend)) = registry::parse(url) else { return "unknown".to_owned() };
    let location = match url.rest().rsplit_once('@') {
        Some((_, hosts)) if !backend.has_path => format!("{}://{hosts}", url.scheme()),
        _ => format!("{}:{}", url.scheme(), url.rest()),
    };
    let mut names =
        [backend.location_parameters, &["schema", "table", "prefix", "strategy", "names"]].concat();
    // PostgreSQL's `options` sets arbitrary variables, which may be secret.
    names.retain(|name| *name != "options");
    with_params(location, url, &names)
}

/// Appends those parameters of `url` that are listed in `names` to `base`, as a query string.
pub(crate) fn with_params(base: String, url: ConnectUrl, names: &[&'static str]) -> String {
    let mut params = url.into_params();
    let params: Vec<_> = names
        .iter()
        .filter_map(|name| params.text_or_empty(name).map(|value| format!("{name}={value}")))
        .collect();
    if params.is_empty() { base } else { format!("{base}?{}", params.join("&")) }
}

/// Whether `url` sets the parameter `name`. A migration has the settings of its new URL.
pub(crate) fn has_parameter(url: &str, name: &'static str) -> bool {
    let url = crate::migration::url::stores(url).pop().unwrap_or(url);
    ConnectUrl::parse(url)
        .is_ok_and(|url| url.into_params().text(name).is_ok_and(|value| value.is_some()))
}

#[cfg(test)]
#[cfg(all(feature = "redis", feature = "etcd", feature = "postgres"))]
mod tests {
    use super::*;

    #[test]
    fn credentials_and_tuning_parameters_are_omitted() {
        for (url, expected) in [
            ("sqlite:/home/a@b/locks.db?ttl=5s\n", "sqlite:/home/a@b/locks.db"),
            ("redis://user:s3@cret@h:1/2?prefix=app", "redis://h:1/2?prefix=app"),
            ("redis+sentinel://a,b/main?sentinel_password=s3cret", "redis+sentinel://a,b/main"),
            ("postgres://h/db?password=s3cret&table=t", "postgres://h/db?table=t"),
            ("postgres://h?prefix=p&table=t&options=s3cret", "postgres://h?table=t&prefix=p"),
            ("migrate:redis://:s3cret@h|etcd://u:s3cret@e", "migrate:redis://h|etcd://e"),
            ("redis://:s3#cret@h", "unknown"),
        ] {
            assert_eq!(describe(url), expected);
        }
    }
}
