//! Reads text files, accepting the encodings and line endings of any platform.

use std::path::Path;

use crate::config::read_text_file;

use crate::cli::output::exit::Exit;

/// Reads a UTF-8 or UTF-16 file, removes its byte order mark and converts its line endings to `\n`.
pub(crate) fn read(path: &Path) -> Result<String, Exit> {
    let text = read_text_file(path).map_err(|error| Exit::file("read", path, &error))?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}
