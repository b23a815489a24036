//! Temporary directories for tests and servers.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use tempfile::TempDir;

static ON_DISK: AtomicBool = AtomicBool::new(false);

/// Makes servers that start after this call store and sync their data on disk, as in production.
///
/// Intended for benchmarks. By default, test servers keep their data in memory.
pub fn keep_data_on_disk() {
    ON_DISK.store(true, Ordering::Relaxed);
}

/// Returns whether [`keep_data_on_disk`] was called.
pub(crate) fn is_on_disk() -> bool {
    ON_DISK.load(Ordering::Relaxed)
}

/// Creates a temporary directory, by default in memory, so that concurrent tests do not wait for
/// each other's disk writes.
pub(crate) fn directory(prefix: &str) -> std::io::Result<TempDir> {
    let memory = PathBuf::from("/dev/shm");
    let root = if is_on_disk() {
        // Unlike `/tmp`, this is not normally a tmpfs.
        PathBuf::from("/var/tmp")
    } else if memory.is_dir() {
        memory
    } else {
        std::env::temp_dir()
    };
    tempfile::Builder::new().prefix(prefix).tempdir_in(root)
}
