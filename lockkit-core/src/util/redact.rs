//! Keeps passwords out of text for people.
//!
//! Any text is a valid key or label, including a URL or connection string with a password. Each one
//! passes through [`redact`] where it is formatted, and nowhere else, so locking costs no more.

use std::borrow::Cow;
use std::ops::Range;
use std::path::Path;

use percent_encoding::percent_decode_str;

use super::secret_names::{self, AMBIGUOUS};

const MASK: &str = "***";

/// A key can contain an encoded URL, and the store's name for that key is encoded once more.
const MAX_ENCODINGS: usize = 2;

/// The schemes of lock stores. Their paths rarely have an `@`, so the text before one counts as a
/// login, even in a malformed URL.
const STORE_SCHEMES: [&str; 9] =
    ["redis", "redlock", "valkey", "postgres", "mysql", "mariadb", "etcd", "zk", "zookeeper"];

/// The stores for which `scheme://WORD@host` commonly means a password, and not a user.
const SCHEMES_WITHOUT_USER: [&str; 3] = ["redis", "redlock", "valkey"];

/// Replaces each password in a key, a label or a stored name by `***`.
///
/// It recognizes `scheme://user:PASSWORD@host`, credentials in a URL's query, and `password=` in a
/// connection string. Percent-encoded text with a password is returned decoded. Text without a
/// password is returned unchanged. Control characters are not escaped.
///
/// ```
/// use lockkit_core::support::redact;
///
/// assert_eq!(redact("migrate:postgres://app:hunter2@db"), "migrate:postgres://app:***@db");
/// assert_eq!(redact("user:alice@example.com"), "user:alice@example.com");
/// ```
pub fn redact(text: &str) -> Cow<'_, str> {
    redact_encoded(text, MAX_ENCODINGS)
}

/// Like [`redact`], for a path, which can be a misplaced connection string.
pub fn redact_path(path: &Path) -> String {
    redact(&path.to_string_lossy()).into_owned()
}

/// Like [`redact`], for the `Debug` output of a stored name.
pub(crate) fn redact_bytes(bytes: &[u8]) -> String {
    redact(&String::from_utf8_lossy(bytes)).into_owned()
}

/// Redacts user input that is not valid where it was given, for use in a message.
///
/// A user may pass a connection string with a password where a name or path is expected. Text that
/// resembles a URL is therefore truncated after its first colon, and any text after `password=`.
/// For a key or label, use [`redact`](crate::support::redact), which leaves ordinary ones unchanged.
pub fn redact_input(text: &str) -> Cow<'_, str> {
    let is_url = |colon: &usize| text[*colon..].contains('@') || text[*colon..].contains("//");
    let follows_name =
        |equals: &usize| secret_names::ends_with_password(text[..*equals].trim_end());
    let url = text.find(':').filter(is_url);
    let password = text.match_indices('=').map(|(at, _)| at).find(follows_name);
    match url.into_iter().chain(password).min() {
        Some(end) => format!("{}…", redact(&text[..=end])).into(),
        None => redact(text),
    }
}

fn redact_encoded(text: &str, encodings: usize) -> Cow<'_, str> {
    if !text.contains(['@', '=', '%']) {
        return text.into();
    }

    // Decoding comes last, because it would end a password at an encoded `&`.
    let masked = mask_logins(&mask_parameters(text));
    if encodings > 0 && masked.contains('%') {
        let decoded = percent_decode_str(&masked).decode_utf8_lossy();
        if let Cow::Owned(masked) = redact_encoded(&decoded, encodings - 1) {
            return masked.into();
        }
    }

    if masked == text { text.into() } else { masked.into() }
}

/// Masks the secrets in a query, and in a connection string such as `host=h password=p`.
fn mask_parameters(text: &str) -> String {
    let mut masked = String::new();
    let mut rest = text;
    while let Some((before, value)) = rest.split_once('=') {
        masked.extend([before, "="]);
        rest = value;

        if ends_with_query_secret(before) {
            let length = value.find('&').unwrap_or(value.len());
            if length > 0 {
                masked.push_str(MASK);
            }
            rest = &value[length..];
        } else if ends_with_password_keyword(before) && !value.is_empty() {
            return mask_remainder(masked, value);
        }
    }
    masked + rest
}

/// Masks all of the `value` that follows `start`. Connection strings differ in their quotes and
/// separators, so the end of the password is unknown.
fn mask_remainder(start: String, value: &str) -> String {
    // The keyword can itself be in the password of a URL, whose `@` is about to be removed.
    if value.contains('@')
        && let Some(login) = mask_logins(&format!("{start}@")).strip_suffix('@')
        && login.ends_with(MASK)
    {
        return login.to_owned();
    }
    start + MASK
}

fn ends_with_query_secret(text: &str) -> bool {
    let Some((_, name)) = text.rsplit_once(['?', '&']) else { return false };
    let name = percent_decode_str(name).decode_utf8_lossy();
    // MySQL's `cleartext_password` is a switch.
    secret_names::is_credential(&name) && !name.eq_ignore_ascii_case("cleartext_password")
}

/// Outside a query, only `password`, `--password` and variables such as `PGPASSWORD` count, because
/// `reset-password=42` is an ordinary key.
fn ends_with_password_keyword(text: &str) -> bool {
    let is_separator = |c: char| !c.is_alphanumeric() && !"_-".contains(c);
    let word = text.trim_end().rsplit(is_separator).next().unwrap_or_default();
    let name = word.trim_start_matches('-');
    if name.eq_ignore_ascii_case(AMBIGUOUS) {
        return false;
    }

    let is_variable = !name.contains(char::is_lowercase);
    secret_names::is_plain_password(name) || (is_variable && secret_names::is_password(name))
}

/// Masks the password before the `@` of each URL. A migration has two URLs.
fn mask_logins(text: &str) -> String {
    let mut masked = String::new();
    let mut rest = text;
    while let Some(colon) = rest.find(":/") {
        let url = rest[colon + 1..].trim_start_matches('/');
        let start = &rest[..rest.len() - url.len()];
        masked.push_str(start);
        rest = url;

        let scheme = scheme_at_end(&start[..colon]);
        let password = if is_among(&scheme, &STORE_SCHEMES) {
            store_password(&scheme, url)
        } else if start.ends_with("://") {
            url_password(url)
        } else {
            None
        };
        if let Some(password) = password.filter(|password| !password.is_empty()) {
            masked.extend([&url[..password.start], MASK]);
            rest = &url[password.end..];
        }
    }
    masked + rest
}

/// Finds the password in what follows `scheme://`.
fn url_password(url: &str) -> Option<Range<usize>> {
    let (login, host) = until_next_url(url).rsplit_once('@')?;
    let (user, password) = login.split_once(':')?;

    // A password may have an unescaped `/`, but `host:8080/@name` has no password.
    let is_path = user.contains(['/', '?', '#', '['])
        || password.split_once(['/', '?']).is_some_and(|(start, _)| {
            !user.is_empty() && is_port(start.split(',').next().unwrap_or(start))
        });
    let is_image = host.starts_with("sha256:");
    if is_path || is_image { None } else { Some(user.len() + 1..login.len()) }
}

/// Like [`url_password`], for the URL of a store.
fn store_password(scheme: &str, url: &str) -> Option<Range<usize>> {
    let own = until_next_url(url);
    let Some((login, _)) = own.rsplit_once('@') else {
        // Unless a port follows the colon, the next `://` is a part of the password.
        let (user, password) = own.split_once(':')?;
        if password.starts_with(|c: char| c.is_ascii_digit()) {
            return None;
        }
        return Some(user.len() + 1..url.rfind('@')?);
    };

    match login.split_once(':') {
        Some(_) if starts_with_hosts(login) || ends_in_query_value(login) => None,
        Some((user, _)) => Some(user.len() + 1..login.len()),
        None if is_among(scheme, &SCHEMES_WITHOUT_USER) => Some(0..login.len()),
        None => None,
    }
}

/// Whether `url` starts with several hosts and a path, as in `a:1,b:2/path`.
fn starts_with_hosts(url: &str) -> bool {
    let Some((hosts, _)) = url.split_once('/') else { return false };
    let has_port = |host: &str| host.rsplit_once(':').is_some_and(|(_, port)| is_port(port));
    hosts.contains(',') && hosts.split(',').all(has_port)
}

/// Whether `url` has a host with a port, and ends in the value of a parameter, as in `h:1/db?user=app`.
fn ends_in_query_value(url: &str) -> bool {
    let Some((location, query)) = url.split_once('?') else { return false };
    let host = location.split('/').next().unwrap_or(location);
    let has_port =
        host.split_once(':').is_some_and(|(name, port)| !name.is_empty() && is_port(port));
    has_port && query.contains('=') && !query.contains('@')
}

fn until_next_url(url: &str) -> &str {
    url.split_once("://").map_or(url, |(own, _)| own)
}

fn scheme_at_end(text: &str) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '+';
    text.rsplit(is_separator).next().unwrap_or_default().to_ascii_lowercase()
}

/// Also accepts a variant such as `rediss+cluster`, and a scheme that a prefix is joined to.
fn is_among(scheme: &str, known: &[&str]) -> bool {
    known.iter().any(|known| scheme.contains(known))
}

fn is_port(text: &str) -> bool {
    text.parse::<u16>().is_ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encoded(text: &str) -> String {
        percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
    }

    #[test]
    fn passwords_are_masked() {
        for (text, expected) in [
            ("redis://:s3cret@h", "redis://:***@h"),
            ("sync:https://a@b:s3@c/r?e#t@h:1/x", "sync:https://a@b:***@h:1/x"),
            ("redis://u:s3/c `r\"é\\t@h", "redis://u:***@h"),
            ("migrate:redis://:s3@a|etcd://u:s3@b", "migrate:redis://:***@a|etcd://u:***@b"),
            ("migrate:redis://a:1|etcd://u:s3@b", "migrate:redis://a:1|etcd://u:***@b"),
            ("mysql://u:s3@h?%70assword=a@b&ttl=5s", "mysql://u:***@h?%70assword=***&ttl=5s"),
            ("redis://h?db=1&sentinelPassword=s3", "redis://h?db=1&sentinelPassword=***"),
            ("redis://h?pass=s3%26cret&a=b:%2F%2Fc", "redis://h?pass=***&a=b:%2F%2Fc"),
            ("https://h/a?access_token=s3&page=2", "https://h/a?access_token=***&page=2"),
            ("host=h password=s3 cret", "host=h password=***"),
            ("password=s3 host=h", "password=***"),
            ("password=***s3", "password=***"),
            ("db:password = s3&cret", "db:password =***"),
            ("Server=a&b;Pwd=s3://cret", "Server=a&b;Pwd=***"),
            ("https://u:s3;pwd=cret@h", "https://u:***"),
            ("host=h password=s3@cret", "host=h password=***"),
            ("mysqldump --password=s3", "mysqldump --password=***"),
            ("PGPASSWORD=s3 pg_dump", "PGPASSWORD=***"),
            ("/lockkit:redis:%2F%2Fu:s3%40h", "/lockkit:redis://u:***@h"),
            ("redis://u:2024#s3cret@h", "redis://u:***@h"),
            ("postgres://u:2024/s3cret@h", "postgres://u:***@h"),
            ("amqp://u:2024#s3cret@h", "amqp://u:***@h"),
            ("etcd://u:s3://cret@h", "etcd://u:***@h"),
            ("REDISS://s3cret@h", "REDISS://***@h"),
            ("job+redis://s3cret@h", "job+redis://***@h"),
            ("redis:/:s3cret@h", "redis:/:***@h"),
        ] {
            assert_eq!(redact(text), expected);
            assert_eq!(redact(expected), expected);

            let stored = redact(&encoded(text)).into_owned();
            assert!(stored.contains(MASK) && !stored.contains("s3"), "{text}: {stored}");
        }
    }

    #[test]
    fn text_without_a_password_is_unchanged() {
        for text in [
            "",
            "`` ` (",
            "order:lock:1001",
            "user:bob@example.org",
            "redis:user:bob@example.org",
            "token:42",
            "token=42",
            "bypass=1",
            "BYPASS=1",
            "100%",
            "reset-password=42",
            "import:file=a,pass=2,shard=7",
            "docker://nginx:1.25@sha256:abcd",
            "https://host/path",
            "https://example.org:8080/@bob?mail=a@b&bypass=1&key=7",
            "https://example.org/a:b@c?next=https:%2F%2Fh",
            "https://[::1]/@bob",
            "ssh://git@h:22/repo@v1",
            "file:/home/a:b@c",
            "zk://a:1,b:2/x@y",
            "postgres://app@db:5432/shop",
            "sync:postgres://db:5432/shop?user=app@server",
            "sqlite:///a:b@c.db",
            "mysql://h?cleartext_password=true&password_file=/a",
            "redis://***@h:1?password=***",
        ] {
            assert!(matches!(redact(text), Cow::Borrowed(same) if same == text), "{text}");
            assert_eq!(redact(&encoded(text)), encoded(text));
        }
    }

    proptest! {
        #[test]
        fn any_text_is_accepted(text in "(redis|a|pwd|é|1|%|%2F|[:/@=?&#, ]){0,24}") {
            redact(&text);
            redact_input(&text);
        }

        #[test]
        fn no_part_of_a_password_is_left(noise in "[a1:/@#?&% `é]{0,6}") {
            // A `://` after an `@` starts another URL.
            prop_assume!(!noise.contains("://"));
            let key = format!("job:postgres://app:Z{noise}Z@db/shop");
            prop_assert_eq!(redact(&key), "job:postgres://app:***@db/shop");
        }
    }
}
