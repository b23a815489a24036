//! Keeps text from files, stores and servers from controlling the terminal.
//!
//! Control and bidirectional formatting characters are printed as escapes such as `\u{1b}`. JSON
//! values and the output of the command of `lockkit run` are unchanged.

/// Whether `c` is a control character, a line separator or a bidirectional formatting character.
fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}')
        || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes `text` so that a terminal displays it as one line of plain text. Unlike
/// `str::escape_debug`, this leaves text that is already escaped unchanged.
pub(crate) fn escaped(text: &str) -> String {
    replace_unsafe(text, |c| c.escape_default().to_string())
}

/// Like [`escaped`], but keeps newlines.
pub(super) fn escaped_lines(text: &str) -> String {
    text.split('\n').map(escaped).collect::<Vec<_>>().join("\n")
}

/// Escapes one line of JSON without changing its values. serde_json escapes only characters below
/// U+0020. The others can occur only inside strings, and all of them fit in four digits.
pub(super) fn escaped_json(json: &str) -> String {
    replace_unsafe(json, |c| format!("\\u{:04x}", u32::from(c)))
}

fn replace_unsafe(text: &str, escape: impl Fn(char) -> String) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) {
            safe.push_str(&escape(c));
        } else {
            safe.push(c);
        }
    }
    safe
}
