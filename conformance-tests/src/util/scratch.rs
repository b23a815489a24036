//! Temporary directories for tests and servers.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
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
///
/// Also removes the directories of processes that have exited. A process leaves them behind if it
/// is killed, or if it keeps a server in a `static`.
pub(crate) fn directory(purpose: &str) -> std::io::Result<TempDir> {
    let memory = PathBuf::from("/dev/shm");
    let root = if is_on_disk() {
        // Unlike `/tmp`, this is not normally a tmpfs.
        PathBuf::from("/var/tmp")
    } else if memory.is_dir() {
        memory
    } else {
        std::env::temp_dir()
    };
    // A process ID identifies a process only within one PID namespace.
    let namespace = std::fs::metadata("/proc/self/ns/pid").map_or(0, |link| link.ino());
    let prefix = format!("lockkit-{namespace}-");
    remove_abandoned(&root, &prefix);
    let name = format!("{prefix}{}-{purpose}-", std::process::id());
    tempfile::Builder::new().prefix(&name).tempdir_in(root)
}

/// Removes the directories whose name is `prefix`, followed by the ID of a process that has exited.
fn remove_abandoned(root: &Path, prefix: &str) {
    let owner = |name: &str| {
        let (pid, _) = name.strip_prefix(prefix)?.split_once('-')?;
        Pid::from_raw(pid.parse().ok()?)
    };
    for entry in root.read_dir().into_iter().flatten().flatten() {
        let owner = entry.file_name().to_str().and_then(owner);
        if owner.is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH)) {
            // The directory may belong to another user, or another process may be removing it.
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}
