//! Reads text files, accepting the encodings and line endings of any platform.

use std::path::Path;

use lockkit_core::support::MAX_FILE_MIB;

use crate::cli::output::exit::Exit;
use crate::config::text_file;

/// Reads a UTF-8 or UTF-16 file, removes its byte order mark and converts its line endings to `\n`.
pub(crate) fn read(path: &Path) -> Result<String, Exit> {
    read_up_to(path, MAX_FILE_MIB)
}

/// Like [`read`], with a limit of `max_mib` MiB.
pub(crate) fn read_up_to(path: &Path, max_mib: u64) -> Result<String, Exit> {
    let text =
        text_file::read_up_to(path, max_mib).map_err(|error| Exit::file("read", path, &error))?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}
