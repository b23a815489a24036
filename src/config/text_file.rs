//! Reads text files in the encodings that editors and shells write.

use std::io::{Error, ErrorKind, Result};
use std::path::Path;

use lockkit_core::support::{MAX_FILE_MIB, read_file};

/// Reads a UTF-8 or UTF-16 file, without its byte order mark. Windows PowerShell writes UTF-16.
///
/// # Errors
/// [`ErrorKind::InvalidData`] for another encoding or more than 4 MiB, or the error from reading the file.
pub fn read(path: &Path) -> Result<String> {
    read_up_to(path, MAX_FILE_MIB)
}

/// Like [`read`], with a limit of `max_mib` MiB.
pub(crate) fn read_up_to(path: &Path, max_mib: u64) -> Result<String> {
    let bytes = read_file(path, max_mib)?;
    // Without a byte order mark, an ASCII character at the start reveals UTF-16 by its zero byte.
    let text = match bytes[..] {
        [0xff, 0xfe, ..] | [_, 0, ..] => utf16(&bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, _, ..] => utf16(&bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    }?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn utf8(bytes: Vec<u8>) -> Result<String> {
    String::from_utf8(bytes).map_err(|error| {
        let valid = error.as_bytes().iter().take(error.utf8_error().valid_up_to());
        let line = 1 + valid.filter(|byte| **byte == b'\n').count();
        invalid(&format!("line {line} is not valid UTF-8"))
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String> {
    let (pairs, odd_byte) = bytes.as_chunks();
    let units: Vec<_> = pairs.iter().copied().map(unit).collect();
    // Zeros indicate UTF-32 or binary data.
    let text = String::from_utf16(&units).ok().filter(|_| !units.contains(&0));
    text.filter(|_| odd_byte.is_empty()).ok_or_else(|| invalid("the file is not UTF-8 or UTF-16"))
}

/// Names a character in an invalid `line` that looks like a space, as in text from a web page.
pub(crate) fn describe_false_space(line: &str) -> Option<String> {
    let found = line.chars().find(|c| !c.is_ascii() && (c.is_whitespace() || *c == '\u{200b}'))?;
    let is_no_break = matches!(found, '\u{a0}' | '\u{2007}' | '\u{202f}');
    let name = if is_no_break { "a no-break space" } else { "a Unicode space" };
    Some(format!(
        "it contains {name} (U+{:04X}); replace that with a plain space",
        u32::from(found)
    ))
}

fn invalid(problem: &str) -> Error {
    Error::new(ErrorKind::InvalidData, format!("{problem}; save the file as UTF-8"))
}
