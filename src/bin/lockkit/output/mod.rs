//! Standard output, diagnostics and exit codes.

pub(crate) mod capabilities;
pub(crate) mod exit;
pub(crate) mod stderr;
pub(crate) mod stdout;
pub(crate) mod warnings;

/// Escapes control characters and bidirectional overrides, so that a terminal displays `text` as one
/// line of plain text. Unlike `str::escape_debug`, this leaves text that is already escaped unchanged.
pub(crate) fn escaped(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            line.extend(c.escape_default());
        } else {
            line.push(c);
        }
    }
    line
}
