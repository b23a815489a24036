//! The lock file, and atomic updates of it.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use lockkit_core::{BootInstant, Deadline, Error, Holder, Mode, Result};

/// The file's contents: the fencing counter, all unexpired claims and the watermarks.
#[derive(Default)]
pub(crate) struct Table {
    /// The highest fencing token issued.
    fence: u64,
    pub(crate) lines: Vec<Line>,
    /// By encoded name.
    pub(crate) watermarks: BTreeMap<String, u64>,
}

pub(crate) struct Line {
    pub(crate) expires: BootInstant,
    pub(crate) fence: u64,
    pub(crate) token: String,
    pub(crate) key: String,
}

impl Line {
    pub(crate) fn holder(&self, now: BootInstant) -> Holder {
        let mut holder = Holder::new(Mode::Exclusive);
        holder.token = self.token.parse().ok();
        holder.expires_in = Some(self.expires.since(now));
        holder
    }
}

impl Table {
    /// Parses the file, or returns `None` if it is malformed. Drops expired claims, and claims from
    /// an earlier boot because `BootInstant` restarts at boot.
    fn read(text: &str, boot: &str, now: BootInstant) -> Option<Self> {
        let mut lines = text.lines();
        let (stored_boot, fence) = lines.next()?.split_once(' ')?;
        let mut table = Self { fence: fence.parse().ok()?, ..Self::default() };
        for line in lines {
            match line.split(' ').collect::<Vec<_>>()[..] {
                [name, value] => _ = table.watermarks.insert(name.to_owned(), value.parse().ok()?),
                [expires, fence, token, key] => table.lines.push(Line {
                    expires: BootInstant::from_nanos(expires.parse().ok()?),
                    fence: fence.parse().ok()?,
                    token: token.to_owned(),
                    key: key.to_owned(),
                }),
                _ => return None,
            }
        }
        table.lines.retain(|line| stored_boot == boot && line.expires > now);
        Some(table)
    }

    fn text(&self, boot: &str) -> String {
        let line = |Line { expires, fence, token, key }: &Line| {
            format!("{} {fence} {token} {key}\n", expires.as_nanos())
        };
        let watermarks = self.watermarks.iter().map(|(name, value)| format!("{name} {value}\n"));
        let lines: String = self.lines.iter().map(line).chain(watermarks).collect();
        format!("{boot} {}\n{lines}", self.fence)
    }

    /// Issues the next fencing token. The wall clock is its lower bound, so tokens keep increasing
    /// even if the file is deleted.
    pub(crate) fn next_fence(&mut self) -> u64 {
        let clock = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let clock = u64::try_from(clock.as_micros()).unwrap_or(0);
        self.fence = (self.fence + 1).max(clock);
        self.fence
    }

    /// Removes the claim with `token` and returns whether it existed.
    pub(crate) fn remove(&mut self, token: &str) -> bool {
        let before = self.lines.len();
        self.lines.retain(|line| line.token != token);
        self.lines.len() < before
    }
}

/// Atomically reads the table, applies `modify` and writes the result, while holding the flock.
pub(crate) async fn update<T>(
    file: &Path,
    deadline: Deadline,
    modify: impl FnOnce(&mut Table, BootInstant) -> T + Send,
) -> Result<T> {
    let flock = File::options().create(true).append(true).open(with_suffix(file, ".flock"));
    let flock = flock.map_err(map_io_error)?;
    while let Err(error) = flock.try_lock() {
        match error {
            TryLockError::Error(error) => return Err(map_io_error(error)),
            TryLockError::WouldBlock if deadline.has_passed() => {
                return Err(Error::unavailable("timed out waiting for the flock on the lock file"));
            }
            TryLockError::WouldBlock => tokio::time::sleep(Duration::from_millis(1)).await,
        }
    }
    // Dropping `flock` unlocks it. There is no `await` below, so the update cannot be cancelled.
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").map_err(map_io_error)?;
    let boot = boot.trim();
    let now = BootInstant::now();
    let mut table = match fs::read_to_string(file) {
        Ok(text) => Table::read(&text, boot, now)
            .ok_or_else(|| Error::configuration("the file is not a valid lock table"))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Table::default(),
        Err(error) => return Err(map_io_error(error)),
    };
    let result = modify(&mut table, now);
    // Write and rename, so that a crash during the write leaves the old table intact.
    let new = with_suffix(file, ".new");
    fs::write(&new, table.text(boot))
        .and_then(|()| fs::rename(&new, file))
        .map_err(map_io_error)?;
    Ok(result)
}

fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn map_io_error(error: io::Error) -> Error {
    let mapped = match error.kind() {
        io::ErrorKind::PermissionDenied => Error::permission("access to the lock file was denied"),
        io::ErrorKind::StorageFull => Error::unavailable("no disk space left for the lock file"),
        _ => Error::configuration("failed to access the lock file"),
    };
    mapped.with_source(error)
}
