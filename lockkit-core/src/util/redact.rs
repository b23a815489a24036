//! Keeps passwords out of error messages.

use std::borrow::Cow;

/// The keys that precede a password in URL queries and in other tools' connection strings.
const PASSWORD_KEYS: [&str; 4] = ["password", "passwd", "pass", "pwd"];

/// Redacts user input for use in a message.
///
/// A user may pass a connection string with a password where a name or path is expected. Text that
/// resembles a URL is therefore truncated after its first colon, and any text after `password=`.
#[doc(alias = "redact")]
pub fn shown(text: &str) -> Cow<'_, str> {
    let is_url = |colon: &usize| text[*colon..].contains('@') || text[*colon..].contains("//");
    let follows_key = |equals: &usize| {
        let before = text[..*equals].trim_end().to_ascii_lowercase();
        PASSWORD_KEYS.iter().any(|key| before.ends_with(key))
    };
    let url = text.find(':').filter(is_url);
    let password = text.match_indices('=').map(|(at, _)| at).find(follows_key);
    match url.into_iter().chain(password).min() {
        Some(end) => format!("{}…", &text[..=end]).into(),
        None => text.into(),
    }
}
