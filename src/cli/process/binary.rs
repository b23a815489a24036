//! Reads which loader a binary program needs on Linux, and whether the kernel knows its format.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const ELF_MAGIC: &[u8] = b"\x7fELF";

/// The positions of the word size and the architecture in an ELF header.
const CLASS: usize = 4;
const MACHINE: Range<usize> = 18..20;

/// The values for 32 and 64 bits.
const CLASSES: [u8; 2] = [1, 2];

/// The positions of further fields, which depend on the word size.
const IS_64_BIT: bool = cfg!(target_pointer_width = "64");
const SEGMENT_TABLE: usize = if IS_64_BIT { 32 } else { 28 };
const SEGMENT_COUNT: usize = if IS_64_BIT { 56 } else { 44 };

/// The length of an entry in the segment table, and the positions of its fields.
const SEGMENT_LENGTH: usize = if IS_64_BIT { 56 } else { 32 };
const SEGMENT_OFFSET: usize = if IS_64_BIT { 8 } else { 4 };
const SEGMENT_SIZE: usize = if IS_64_BIT { 32 } else { 16 };

/// `PT_INTERP`, the type of the segment that names the loader.
const LOADER_SEGMENT: [u8; 4] = 3_u32.to_ne_bytes();
const MAX_PATH_LENGTH: usize = 4096;

/// Lists the handlers of further formats, such as emulators.
const HANDLERS: &str = "/proc/sys/fs/binfmt_misc";

/// What the kernel needs to execute a file that has no `#!` line.
#[derive(Debug)]
pub(super) enum Format {
    /// Nothing that could be checked.
    Supported,
    NeedsLoader(PathBuf),
    /// Support for a foreign format, which the kernel may or may not have.
    Foreign,
    Unsupported,
}

/// `own_header` reads the header of lockkit's executable, which shows the native format.
pub(super) fn format(
    path: &Path,
    file: &File,
    header: &[u8],
    own_header: impl FnOnce() -> Option<Vec<u8>>,
) -> Format {
    let is_elf = header.starts_with(ELF_MAGIC);
    // A shell runs a text file.
    let is_text =
        !is_elf && header.iter().take_while(|byte| **byte != b'\n').all(|byte| *byte != 0);
    if is_text || !cfg!(target_os = "linux") {
        return Format::Supported;
    }
    let Some(own) = own_header() else { return Format::Supported };
    let has_own_class = header.get(CLASS) == own.get(CLASS);
    if is_elf && has_own_class && header.get(MACHINE) == own.get(MACHINE) {
        let has_handler = || is_handled(&handlers().unwrap_or_default(), path, header);
        return match read_loader(file, header) {
            // The kernel tries its handlers first, and they may need no loader.
            Ok(Some(loader)) if !loader.exists() && has_handler() => Format::Supported,
            Ok(Some(loader)) => Format::NeedsLoader(loader),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Format::Unsupported,
            _ => Format::Supported,
        };
    }
    // A 64-bit kernel may run 32-bit programs.
    if is_elf && !has_own_class && header.get(CLASS).is_some_and(|class| CLASSES.contains(class)) {
        return Format::Foreign;
    }
    let Some(handlers) = handlers() else { return Format::Foreign };
    // If lockkit is emulated, the file may be native.
    if is_handled(&handlers, path, header) || is_handled(&handlers, Path::new(""), &own) {
        return Format::Supported;
    }
    Format::Unsupported
}

fn is_handled(handlers: &[String], path: &Path, header: &[u8]) -> bool {
    handlers.iter().any(|handler| accepts(handler, path, header))
}

fn read_loader(file: &File, header: &[u8]) -> io::Result<Option<PathBuf>> {
    let read = |offset: usize, length: usize| {
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, offset as u64).map(|()| bytes)
    };
    let word = |bytes: &[u8], at| field(bytes, at).map(usize::from_ne_bytes);
    let count = usize::from(u16::from_ne_bytes(field(header, SEGMENT_COUNT)?));
    let table = read(word(header, SEGMENT_TABLE)?, count * SEGMENT_LENGTH)?;
    let mut segments = table.chunks(SEGMENT_LENGTH);
    let Some(segment) = segments.find(|segment| segment.starts_with(&LOADER_SEGMENT)) else {
        return Ok(None);
    };
    let length = word(segment, SEGMENT_SIZE)?.min(MAX_PATH_LENGTH);
    let name = read(word(segment, SEGMENT_OFFSET)?, length)?;
    Ok(name.split(|byte| *byte == 0).next().map(|name| OsStr::from_bytes(name).into()))
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> io::Result<[u8; N]> {
    let field = bytes.get(at..).and_then(<[u8]>::first_chunk);
    field.copied().ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// Returns the descriptions of the handlers, or `None` if they are hidden, as from a container.
fn handlers() -> Option<Vec<String>> {
    let entries = fs::read_dir(HANDLERS).into_iter().flatten().flatten();
    let handlers: Vec<_> =
        entries.filter_map(|entry| fs::read_to_string(entry.path()).ok()).collect();
    // A mounted directory always has the file `status`.
    if handlers.is_empty() && fs::read_to_string("/proc/filesystems").ok()?.contains("binfmt_misc")
    {
        return None;
    }
    Some(handlers)
}

/// Whether the file matches the description of a `handler`.
fn accepts(handler: &str, path: &Path, header: &[u8]) -> bool {
    let value = |name| handler.lines().find_map(|line| line.strip_prefix(name));
    if let Some(extension) = value("extension .") {
        return path.extension().is_some_and(|own| own == extension);
    }
    let Some(magic) = value("magic ") else { return false };
    let offset = value("offset ").and_then(|offset| offset.parse().ok()).unwrap_or(0);
    let bytes = header.iter().copied().chain(std::iter::repeat(0)).skip(offset);
    let decode = |digits| hex::decode(digits).unwrap_or_default().into_iter();
    let mask = decode(value("mask ").unwrap_or_default()).chain(std::iter::repeat(u8::MAX));
    decode(magic).zip(bytes).zip(mask).all(|((magic, byte), mask)| (magic ^ byte) & mask == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_accepts_files_by_magic_or_extension() {
        let by_magic =
            "enabled\ninterpreter /bin/emulator\nflags: F\noffset 1\nmagic 4142\nmask fff0\n";
        assert!(accepts(by_magic, Path::new("a"), b"xAC"));
        assert!(!accepts(by_magic, Path::new("a"), b"xBB"));
        let by_extension = "enabled\ninterpreter /bin/runner\nflags: \nextension .jar\n";
        assert!(accepts(by_extension, Path::new("a.jar"), b""));
        assert!(!accepts(by_extension, Path::new("a"), b""));
        assert!(!accepts("enabled\n", Path::new("a"), b""));
    }
}
