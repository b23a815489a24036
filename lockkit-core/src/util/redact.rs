//! Keeps passwords out of error messages.

use std::borrow::Cow;

/// Redacts user input for use in a message.
///
/// A user may pass a URL with a password where a name or path is expected. Text that resembles a
/// URL is therefore truncated after its first colon.
#[doc(alias = "redact")]
pub fn shown(text: &str) -> Cow<'_, str> {
    match text.split_once(':') {
        Some((start, rest)) if rest.contains('@') || rest.contains("//") => {
            format!("{start}:…").into()
        }
        _ => text.into(),
    }
}
