//! Reads the files that a user names, within a size limit.

use std::fs::File;
use std::io::{Error, ErrorKind, Read, Result};
use std::path::Path;

/// The limit for configuration and certificate files. A wrong path can name a log or a device.
pub const MAX_FILE_MIB: u64 = 4;

/// Reads a whole file of at most `max_mib` MiB.
///
/// # Errors
/// [`ErrorKind::InvalidData`] if it is larger, or the error from reading it.
pub fn read_file(path: &Path, max_mib: u64) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take((max_mib << 20) + 1).read_to_end(&mut bytes)?;
    check_len(bytes.len() as u64, max_mib)?;
    Ok(bytes)
}

/// Checks a file that a driver will read against [`MAX_FILE_MIB`]. It does not consume a pipe.
///
/// # Errors
/// Same as [`read_file`].
pub fn check_file_size(path: &Path) -> Result<()> {
    let metadata = std::fs::metadata(path)?;
    #[cfg(unix)]
    {
        use std::os::unix::fs::FileTypeExt;

        // A device reports no length.
        if metadata.file_type().is_char_device() || metadata.file_type().is_block_device() {
            return read_file(path, MAX_FILE_MIB).map(drop);
        }
    }
    check_len(metadata.len(), MAX_FILE_MIB)
}

fn check_len(len: u64, max_mib: u64) -> Result<()> {
    if len > max_mib << 20 {
        let text = format!("the file is larger than the limit of {max_mib} MiB");
        return Err(Error::new(ErrorKind::InvalidData, text));
    }
    Ok(())
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_refused_only_if_it_exceeds_the_limit() {
        let error = check_file_size(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
        check_file_size(Path::new("/dev/null")).unwrap();
    }
}
