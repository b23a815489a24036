//! Reads text files, accepting a byte order mark and the line endings of any platform.

use std::path::Path;

use crate::output::exit::Exit;

/// Reads a UTF-8 file, removes its byte order mark and converts its line endings to `\n`.
pub(crate) fn read(path: &Path) -> Result<String, Exit> {
    let text = std::fs::read_to_string(path).map_err(|error| Exit::file("read", path, &error))?;
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}
