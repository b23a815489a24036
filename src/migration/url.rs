//! The URL of a migration, `migrate:OLD|NEW`.
//!
//! `OLD` and `NEW` are ordinary URLs with their own parameters. Write a `|` within them as `%7C`.

use lockkit_core::{Error, Result};

const SCHEME: &str = "migrate:";

/// The parameter of the new URL that distinguishes independent migrations of one namespace.
pub const ID_PARAMETER: &str = "migration_id";

/// The parameter of either URL that selects whether the credentials provider applies to that store.
pub const PROVIDER_PARAMETER: &str = "use_credentials_provider";

/// Returns the URL of the migration from `old` to `new`.
pub fn join(old: &str, new: &str) -> String {
    let [old, new] = [old, new].map(|url| trim(url).replace('|', "%7C"));
    format!("{SCHEME}{old}|{new}")
}

/// Returns the old and the new URL of a migration, or `None` if `url` has another scheme.
///
/// # Errors
/// [`Error::Configuration`] unless a `migrate:` URL consists of two different URLs, neither of which
/// is a migration.
pub fn split(url: &str) -> Result<Option<[&str; 2]>> {
    let Some(rest) = strip_scheme(url) else { return Ok(None) };
    let parts: Vec<_> = rest.split('|').map(trim).collect();
    let problem = match parts[..] {
        _ if parts.iter().any(|part| strip_scheme(part).is_some()) => {
            "a migration cannot contain another migration; set the old store only once, either in \
             a `migrate:` URL or with `migrate_from`"
        }
        [old, new] if old == new && !old.is_empty() => {
            "the old and the new URL of the migration are the same"
        }
        [old, new] if !old.is_empty() && !new.is_empty() => return Ok(Some([old, new])),
        _ => {
            "a migration is written as `migrate:OLD_URL|NEW_URL`; write any other `|` as `%7C`, and \
             quote the URL in a shell"
        }
    };
    Err(Error::configuration(problem))
}

/// Returns the URLs of the stores that `url` names: two for a valid migration, otherwise itself.
pub fn stores(url: &str) -> Vec<&str> {
    split(url).ok().flatten().map_or_else(|| vec![url], Vec::from)
}

fn strip_scheme(url: &str) -> Option<&str> {
    let (scheme, rest) = trim(url).split_at_checked(SCHEME.len())?;
    scheme.eq_ignore_ascii_case(SCHEME).then_some(rest)
}

fn trim(url: &str) -> &str {
    url.trim_start_matches('\u{feff}').trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_urls_keep_their_parameters() {
        let url = join("redis://:a|b@h?prefix=x&ttl=5s\n", "etcd://e1,e2?prefix=y");
        let parts = ["redis://:a%7Cb@h?prefix=x&ttl=5s", "etcd://e1,e2?prefix=y"];
        assert_eq!(split(&url).unwrap(), Some(parts));
        assert_eq!(split(" Migrate:a:1 | b:2\n").unwrap(), Some(["a:1", "b:2"]));
        assert_eq!(split("redis://h/a|b").unwrap(), None);
    }

    #[test]
    fn malformed_migrations_are_rejected_without_quoting_them() {
        for (url, expected) in [
            ("migrate:redis://:s3cret@h", "OLD_URL|NEW_URL"),
            ("migrate:redis://:s3cret@h|", "OLD_URL|NEW_URL"),
            ("migrate:redis://:s3|cret@h|etcd://e", "%7C"),
            ("migrate:redis://:s3cret@h|redis://:s3cret@h", "the same"),
            (&join("redis://:s3cret@h", "migrate:a:|b:"), "only once"),
        ] {
            let error = split(url).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("s3"), "{error}");
        }
    }
}
