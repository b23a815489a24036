//! Reads text files in the encodings that editors and shells write.

use std::io::{Error, ErrorKind, Result};
use std::path::Path;

use lockkit_core::support::read_file;

/// Reads UTF-8, or UTF-16 with a byte order mark, which Windows PowerShell writes.
///
/// # Errors
/// [`ErrorKind::InvalidData`] for another encoding or more than `max_mib` MiB, or the error from
/// reading the file.
pub(crate) fn read(path: &Path, max_mib: u64) -> Result<String> {
    let (text, is_malformed) = read_lossy(path, max_mib)?;
    if is_malformed {
        refuse(&text, char::REPLACEMENT_CHARACTER)?;
    }
    Ok(text)
}

/// Like [`read`], but replaces malformed bytes with U+FFFD, and also returns whether there were any.
pub(crate) fn read_lossy(path: &Path, max_mib: u64) -> Result<(String, bool)> {
    let bytes = read_file(path, max_mib)?;
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    // UTF-16 without a byte order mark would pass as UTF-8 in which no variable is set.
    refuse(&text, '\0')?;
    Ok((text.into_owned(), is_malformed))
}

fn refuse(text: &str, character: char) -> Result<()> {
    let Some(index) = text.lines().position(|line| line.contains(character)) else { return Ok(()) };
    let message = format!("line {} is not valid UTF-8 text; save the file as UTF-8", index + 1);
    Err(Error::new(ErrorKind::InvalidData, message))
}
