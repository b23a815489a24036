//! A small file system for disk-full tests.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;

use super::{Program, Result, ServerError, spawner};

const UNSHARE: Program = Program { name: "unshare", package: "util-linux" };

/// The environment variable that marks the child process for which the file system is mounted.
const MOUNTED_VARIABLE: &str = "LOCKKIT_SMALL_DISK";

/// The parent of all server directories.
const MOUNT_POINT: &str = "/dev/shm";

const FILLER: &str = "/dev/shm/filler";

/// A file system that is small enough to fill. All servers that the test starts store their data on
/// it.
#[derive(Debug)]
pub struct SmallDisk(());

impl SmallDisk {
    /// Runs the test `name` again in a child process with a private tmpfs of the given size.
    /// Returns `Some` in the child, and `None` in the parent once the child has passed.
    ///
    /// # Errors
    /// If the child fails or the system does not allow the mount. The error includes the child's
    /// output.
    pub fn for_test(name: &str, megabytes: u32) -> Result<Option<Self>> {
        if std::env::var_os(MOUNTED_VARIABLE).is_some() {
            return Ok(Some(Self(())));
        }
        let mut command = spawner::command(&UNSHARE, None, &[])?;
        let mount = format!("mount -t tmpfs -o size={megabytes}m,mode=1777 tmpfs {MOUNT_POINT}");
        let mut restore_user = String::new();
        if rustix::process::geteuid().is_root() {
            command.arg("--mount");
        } else {
            // Mounting needs root in a user namespace. Switch back to the original user afterwards.
            command.args(["--user", "--map-root-user", "--mount"]);
            let user = rustix::process::getuid();
            let group = rustix::process::getgid();
            restore_user = format!("unshare --user --map-user={user} --map-group={group}");
        }
        let script = format!("{mount} && exec {restore_user} \"$@\"");
        command.args(["sh", "-c", &script, "sh"]).arg(std::env::current_exe()?);
        command
            .args([name, "--exact", "--include-ignored", "--nocapture"])
            .env(MOUNTED_VARIABLE, "1");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let output = spawner::spawn(command)?.wait_with_output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if !output.status.success() {
            return Err(ServerError::new(format!(
                "the test failed on a small disk: {}\n{text}",
                output.status
            )));
        }
        let ran = text.contains("1 passed");
        ran.then_some(None)
            .ok_or_else(|| ServerError::new(format!("there is no test `{name}`:\n{text}")))
    }

    /// Uses up all free space.
    ///
    /// # Errors
    /// If a write fails for a reason other than a full disk.
    pub fn fill(&self) -> Result<()> {
        let mut filler = File::options().create(true).append(true).open(FILLER)?;
        // Repeat to also use space that other processes free in the meantime.
        for size in [1 << 20, 4096, 4096] {
            let block = vec![0; size];
            loop {
                match filler.write_all(&block) {
                    Ok(()) => {}
                    Err(error) if error.kind() == std::io::ErrorKind::StorageFull => break,
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// Frees the space used by [`fill`](Self::fill).
    ///
    /// # Errors
    /// If the filler file cannot be removed.
    pub fn clear(&self) -> Result<()> {
        if Path::new(FILLER).exists() {
            std::fs::remove_file(FILLER)?;
        }
        Ok(())
    }
}
