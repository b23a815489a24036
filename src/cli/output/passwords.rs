//! Keeps passwords out of the output.
//!
//! Any text is a valid key or label, so a URL with a password can come back from the store or in an
//! error. Everything that lockkit prints therefore passes through this module, which replaces the
//! password by `***`. The stored key, `LOCKKIT_KEY` and the output of a command are unchanged.

use lockkit_core::support::Mutex;
use lockkit_core::url::{decode, shown};

const MASK: &str = "***";

/// Arguments that may have a password in a place that cannot be determined.
static AMBIGUOUS_URLS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Declares that an argument is the URL of a store. It is then masked even if it is malformed.
pub(crate) fn register_url(url: &str) {
    if url.contains('@') && mask(url) == url {
        AMBIGUOUS_URLS.lock().push(url.to_owned());
    }
}

/// Masks the passwords in one value, such as a key.
pub(crate) fn mask(value: &str) -> String {
    // Some errors quote a key as the store has it.
    if value.contains("%2F%2F")
        && let Ok(decoded) = decode("a key", value)
    {
        let masked = mask_urls(&decoded);
        if masked != decoded {
            return masked;
        }
    }

    mask_urls(value)
}

/// Masks each value in a message. A value is a quotation in backticks, or else a word.
pub(super) fn mask_text(text: &str) -> String {
    let mut masked = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find(|c: char| !c.is_whitespace() && !"(`".contains(c)) {
        let (before, value) = rest.split_at(start);
        let quoted = if before.ends_with('`') { closing_backtick(value) } else { None };
        let end = quoted.or_else(|| value.find(char::is_whitespace)).unwrap_or(value.len());
        masked.push_str(before);
        masked.push_str(&mask(&value[..end]));
        rest = &value[end..];

        if let Some(after) = rest.strip_prefix('`') {
            masked.push('`');
            rest = after;
        }
    }
    masked + rest
}

/// Applies [`mask_text`] to each string in `json`, and keeps the order of the fields.
pub(super) fn mask_json(json: &str) -> serde_json::Result<String> {
    let mut masked = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(start) = rest.find('"') {
        let mut strings = serde_json::Deserializer::from_str(&rest[start..]).into_iter::<String>();
        let Some(string) = strings.next() else { break };
        masked.push_str(&rest[..start]);
        masked.push_str(&serde_json::to_string(&mask_text(&string?))?);
        rest = &rest[start + strings.byte_offset()..];
    }
    Ok(masked + rest)
}

/// Finds the first backtick of the line that ends a word. Any other may be part of a password.
fn closing_backtick(text: &str) -> Option<usize> {
    let line = text.lines().next()?;
    line.match_indices('`').map(|(at, _)| at).find(|at| {
        let after = line[at + 1..].trim_start_matches(['.', ',', ':', ';', ')', '?']);
        after.chars().next().is_none_or(char::is_whitespace)
    })
}

/// A value can have several URLs, as a migration does.
fn mask_urls(value: &str) -> String {
    if AMBIGUOUS_URLS.lock().iter().any(|url| value.contains(url)) {
        return shown(value).into_owned();
    }

    let mut parts = value.split("://").map(mask_parameters);
    let start = parts.next().unwrap_or_default();
    parts.fold(start, |masked, part| match around_password(&part) {
        Some((user, hosts)) => format!("{masked}://{user}:{MASK}@{hosts}"),
        None => format!("{masked}://{part}"),
    })
}

/// Returns what precedes and follows `:PASSWORD@` in a URL without its `scheme://`.
fn around_password(url: &str) -> Option<(&str, &str)> {
    let (user, rest) = url.split_once(':')?;
    let (password, hosts) = rest.rsplit_once('@')?;
    if password.is_empty() || user.contains(['/', '?', '#', '[']) {
        return None;
    }

    // A password may have an unescaped `/`, but `host:8080/@name` has no password.
    let is_port = password.split_once(['/', '?', '#']).is_some_and(|(start, _)| {
        let port = start.split(',').next().unwrap_or(start);
        !user.is_empty() && port.parse::<u16>().is_ok()
    });
    // Hints show the form of a URL with these placeholders.
    let is_hint = rest == "password@host" || rest.starts_with("PASSWORD@HOST");
    let is_image = hosts.starts_with("sha256:");
    if is_port || is_hint || is_image { None } else { Some((user, hosts)) }
}

/// Masks the passwords in a query, or in a connection string such as `host=h password=p`.
fn mask_parameters(text: &str) -> String {
    let mut masked = String::new();
    let mut rest = text;
    while let Some((before, value)) = rest.split_once('=') {
        let is_secret = match before.rsplit_once(['?', '&']) {
            Some((_, name)) => is_password(name),
            None => {
                let name = before.rsplit([';', ',', ' ']).next().unwrap_or(before);
                name.eq_ignore_ascii_case("password") || name.eq_ignore_ascii_case("pwd")
            }
        };
        masked.extend([before, "="]);
        rest = value;

        let end = value.find('&').unwrap_or(value.len());
        if is_secret && end > 0 && !value.starts_with(MASK) {
            masked.push_str(MASK);
            rest = &value[end..];
        }
    }
    masked + rest
}

fn is_password(name: &str) -> bool {
    let name = decode("a name", name).unwrap_or_default().to_ascii_lowercase();
    // MySQL's `cleartext_password` is a switch.
    (name.ends_with("password") && name != "cleartext_password")
        || matches!(name.as_str(), "pass" | "passwd" | "pwd")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_masked_in_values_messages_and_json() {
        for (value, expected) in [
            ("redis://:s3cret@h", "redis://:***@h"),
            ("sync:https://a@b:s3@c/r?e#t@h:1/x", "sync:https://a@b:***@h:1/x"),
            ("redis://u:s3/c `r\"é\\t@h", "redis://u:***@h"),
            ("migrate:redis://:s3@a|etcd://u:s3@b", "migrate:redis://:***@a|etcd://u:***@b"),
            ("mysql://u:s3@h?%70assword=a@b&ttl=5s", "mysql://u:***@h?%70assword=***&ttl=5s"),
            ("redis://h?db=1&sentinelPassword=s3", "redis://h?db=1&sentinelPassword=***"),
            ("host=h password=s3 cret", "host=h password=***"),
            ("password=s3 host=h", "password=***"),
            ("/lockkit:redis:%2F%2Fu:s3%40h", "/lockkit:redis://u:***@h"),
        ] {
            assert_eq!(mask(value), expected);
            assert_eq!(mask(expected), expected);

            let message = |value| format!("`a`, (`{value}`): held by `me@h`\n");
            assert_eq!(mask_text(&message(value)), message(expected));

            let json = |value| serde_json::json!({ "a": [message(value), 1, ""] }).to_string();
            assert_eq!(mask_json(&json(value)).unwrap(), json(expected));
        }
        assert_eq!(mask_text("`redis://:s3@h  me@h"), "`redis://:***@h  me@h");
    }

    #[test]
    fn text_without_a_password_is_unchanged() {
        for text in [
            "",
            "`` ` (",
            "user:bob@example.org",
            "reset-password=42",
            "import:file=a,pass=2,shard=7",
            "docker://nginx:1.25@sha256:abcd",
            "https://example.org:8080/@bob?mail=a@b&bypass=1",
            "https://example.org/a:b@c?next=https:%2F%2Fh",
            "https://[::1]/@bob",
            "ssh://git@h:22/repo@v1",
            "zk://a:1,b:2/x@y",
            "sqlite:///a:b@c.db",
            "mysql://h?cleartext_password=true&password_file=/a",
            "'redis://***@h:1?password=***'",
            "`redis://h:1` is held by me@h",
            "write `redis://:password@host` or `mysql://USER:PASSWORD@HOST:PORT/DATABASE`",
        ] {
            assert_eq!(mask_text(text), text);
        }
    }
}
