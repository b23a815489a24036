//! Checks of the database file: its identity, file system, permissions and uniqueness of path.
//!
//! Everything here blocks; async code calls it through [`super::blocking`].

use std::path::{Path, PathBuf};

use lockkit_core::support::redact_path;
use lockkit_core::{Error, Result};

/// The identity of a file: device and inode. It detects a file that was deleted and recreated.
/// Connections to the old file keep working, but new clients do not see its claims.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileId(u64, u64);

impl FileId {
    /// The file currently at `path`, or `None` if it is missing or inaccessible.
    #[cfg(unix)]
    pub(crate) fn of(path: &Path) -> Option<Self> {
        use std::os::unix::fs::MetadataExt;

        std::fs::metadata(path).ok().map(|file| Self(file.dev(), file.ino()))
    }

    /// Open files cannot be deleted on these platforms, so existence is enough.
    #[cfg(not(unix))]
    pub(crate) fn of(path: &Path) -> Option<Self> {
        path.exists().then_some(Self(0, 0))
    }
}

pub(crate) use platform::is_mount_point;

/// Rejects file systems that several machines can share. SQLite's file locks and the boot clock
/// work only within one machine.
pub(crate) fn check_file_system(path: &Path) -> Result<()> {
    let Some(name) = platform::shared_file_system(path) else { return Ok(()) };
    Err(Error::configuration(format!(
        "`{}` is on a file system ({name}) that other machines may share, but SQLite locks work \
         only within one machine; if no other machine uses this file, set `any_filesystem=true`",
        redact_path(path)
    )))
}

/// The directory in which a missing file would be created, following dangling symbolic links.
#[allow(dead_code)] // used only on Linux
fn creation_directory(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..MAX_SYMLINKS {
        let Ok(target) = std::fs::read_link(&path) else { break };
        path.pop();
        path.push(target);
    }
    path.pop();
    path
}

/// Linux's limit on consecutive symbolic links.
const MAX_SYMLINKS: usize = 40;

/// Rejects a file that has a second path. SQLite names the write-ahead log and its index after the
/// path, so each path would have its own log and miss the other's claims.
pub(crate) fn check_single_path(path: &Path) -> Result<()> {
    let Some(why) = second_path(path) else { return Ok(()) };
    Err(Error::configuration(format!(
        "`{}` {why}. SQLite names its log after the file's path, so clients that use different \
         paths could hold the same key at the same time",
        redact_path(path)
    )))
}

/// Rejects files that this process cannot write, before SQLite creates its `-wal` and `-shm` files.
/// Those would belong to this user and lock out all other users.
///
/// It does not open the files: closing a descriptor would drop SQLite's POSIX locks on that file.
#[cfg(unix)]
pub(crate) fn check_access(path: &Path) -> Result<()> {
    use rustix::fs::{Access, AtFlags, CWD, accessat};
    use rustix::io::Errno;

    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    for suffix in ["", "-wal", "-shm"] {
        let mut name = path.clone().into_os_string();
        name.push(suffix);
        let both = Access::READ_OK | Access::WRITE_OK;
        let mut access = accessat(CWD, &name, both, AtFlags::EACCESS);
        if access == Err(Errno::PERM) {
            // Old sandboxes return `EPERM` for system calls that they do not know.
            access = accessat(CWD, &name, both, AtFlags::empty());
        }
        if let Err(Errno::ACCESS | Errno::PERM | Errno::ROFS) = access {
            let file = redact_path(Path::new(&name));
            return Err(Error::permission(format!(
                "cannot open `{file}` for reading and writing; check the permissions of the file \
                 and its directory, and that the file system is not read-only"
            )));
        }
    }
    Ok(())
}

#[cfg(not(unix))]
pub(crate) fn check_access(_: &Path) -> Result<()> {
    Ok(())
}

/// Returns the cause and the remedy if the file may have a second path. A missing file has none.
fn second_path(path: &Path) -> Option<&'static str> {
    if has_hard_links(path) {
        return Some("has more than one hard link; remove the others (a symbolic link is fine)");
    }
    platform::is_mount_point(path)
        .then_some("is itself a mount point; mount the directory that contains it instead")
}

#[cfg(unix)]
fn has_hard_links(path: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;

    std::fs::metadata(path).is_ok_and(|file| file.is_file() && file.nlink() > 1)
}

#[cfg(not(unix))]
fn has_hard_links(_: &Path) -> bool {
    false
}

#[cfg(target_os = "linux")]
mod platform {
    use std::path::Path;

    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

    /// Whether `path` is a file that is itself a mount point.
    pub(crate) fn is_mount_point(path: &Path) -> bool {
        if path.is_dir() {
            return false;
        }
        match statx(CWD, path, AtFlags::empty(), StatxFlags::empty()) {
            Ok(file) if file.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT) => {
                file.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
            }
            // Kernels before 5.8, and sandboxes that forbid the call.
            _ => is_listed(path),
        }
    }

    fn is_listed(path: &Path) -> bool {
        let Ok(path) = path.canonicalize() else { return false };
        let table = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
        has_mount_point(&String::from_utf8_lossy(&table), &path.to_string_lossy())
    }

    /// Whether `path` is the fifth field of a line of `mountinfo`. `procfs` cannot tell, because it
    /// does not decode the escapes, and rejects the whole table if one path is not UTF-8.
    pub(crate) fn has_mount_point(table: &str, path: &str) -> bool {
        let mut escaped = path.to_owned();
        for special in ['\\', ' ', '\t', '\n'] {
            escaped = escaped.replace(special, &format!("\\{:03o}", u32::from(special)));
        }
        table.lines().any(|line| line.split(' ').nth(4) == Some(&escaped))
    }

    /// The type of the file system that contains `path`, if several machines can share it.
    pub(crate) fn shared_file_system(path: &Path) -> Option<&'static str> {
        // The file may not exist yet.
        let found = rustix::fs::statfs(path)
            .or_else(|_| rustix::fs::statfs(super::creation_directory(path)));
        // An invalid path is ignored here, because opening the file gives a better error.
        kind(found.ok()?.f_type as u64)
    }

    /// Maps the magic numbers of `statfs(2)`. FUSE is included because it can be anything, such as
    /// sshfs, virtiofs or a folder shared with a virtual machine's host.
    pub(crate) fn kind(magic: u64) -> Option<&'static str> {
        Some(match magic & 0xffff_ffff {
            0x6969 => "NFS",
            0x517b | 0xff53_4d42 | 0xfe53_4d42 => "SMB/CIFS",
            0x0102_1997 => "9P",
            0x6573_5546 => "FUSE",
            0x00c3_6400 => "CephFS",
            0x5346_414f | 0x6b41_4653 => "AFS",
            0x7375_7245 => "Coda",
            0x564c => "NCP",
            0x0116_1970 => "GFS2",
            0x7461_636f => "OCFS2",
            0x0bd0_0bd0 => "Lustre",
            0x4750_4653 => "GPFS",
            0x1983_0326 => "BeeGFS",
            0x786f_4256 => "VirtualBox shared folder",
            0xbacb_acbc => "VMware shared folder",
            0x7c7c_6673 => "Parallels shared folder",
            _ => return None,
        })
    }
}

#[cfg(not(target_os = "linux"))]
mod platform {
    use std::path::Path;

    pub(crate) fn is_mount_point(_: &Path) -> bool {
        false
    }

    pub(crate) fn shared_file_system(_: &Path) -> Option<&'static str> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn network_file_systems_are_detected() {
        assert_eq!(platform::kind(0x6969), Some("NFS"));
        assert_eq!(platform::kind(0xff53_4d42), Some("SMB/CIFS"));
        // On some platforms the magic number is a signed 32-bit integer.
        assert_eq!(platform::kind(0xff53_4d42_u32 as i32 as u64), Some("SMB/CIFS"));
        assert_eq!(platform::kind(0x6573_5546), Some("FUSE"));
        for local in [0xef53, 0x0102_1994, 0x9123_683e, 0x5846_5342, 0x794c_7630] {
            assert_eq!(platform::kind(local), None);
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn mountinfo_is_parsed() {
        let table = "36 35 98:0 /a /mnt/a\\040b\\134c rw - ext3 /dev/root rw\n\n1 2 0:1 / / rw";
        for (path, is_listed) in
            [("/mnt/a b\\c", true), ("/", true), ("/mnt/a", false), ("/a", false)]
        {
            assert_eq!(platform::has_mount_point(table, path), is_listed, "{path}");
        }
    }

    #[test]
    fn a_local_directory_is_accepted() {
        let dir = tempfile::tempdir().unwrap();
        check_file_system(&dir.path().join("missing.db")).unwrap();
    }

    #[cfg(unix)]
    #[test]
    fn dangling_symlinks_are_followed() {
        use std::os::unix::fs::symlink;

        let dir = tempfile::tempdir().unwrap();
        let first = dir.path().join("first");
        let second = dir.path().join("second");
        assert_eq!(creation_directory(&first), dir.path());
        symlink("second", &first).unwrap();
        assert_eq!(creation_directory(&first), dir.path());
        symlink("/elsewhere/locks.db", &second).unwrap();
        assert_eq!(creation_directory(&first), Path::new("/elsewhere"));
        std::fs::remove_file(&second).unwrap();
        symlink("first", &second).unwrap();
        creation_directory(&first); // terminates despite the cycle
    }

    #[cfg(unix)]
    #[test]
    fn a_recreated_file_has_a_new_id() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        assert_eq!(FileId::of(&path), None);
        std::fs::write(&path, "1").unwrap();
        let old = FileId::of(&path).unwrap();
        assert_eq!(FileId::of(&path), Some(old));
        std::fs::rename(&path, dir.path().join("b")).unwrap();
        std::fs::write(&path, "2").unwrap();
        assert_ne!(FileId::of(&path), Some(old));
    }
}
