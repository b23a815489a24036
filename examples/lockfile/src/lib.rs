//! An example lockkit backend for processes on one machine. Each claim is a line in a text file,
//! and an flock(2) on a second file serializes updates. See `docs/writing-a-backend.md`.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use async_trait::async_trait;
use lockkit_core::url::{ConnectUrl, decode};
use lockkit_core::{
    Attempt, BootInstant, Capabilities, Claim, Consistency, Contender, Core, DistributedLock,
    Error, Fencing, Holder, Lease, LeaseKind, Mode, Released, Renewal, Result, Settings, Stage,
    Wake,
};

const CAPABILITIES: Capabilities = {
    let guarantee = "never two holders if the file is on a local disk and not edited externally";
    let mut c = Capabilities::new("lockfile", Consistency::Cp(guarantee), LeaseKind::Expires);
    c.smallest_ttl = Duration::from_millis(100);
    // A power failure can lose the last fencing token; the next one then comes from the clock.
    c.fencing = Fencing::UnlessClockStepsBack;
    c
};

/// A client that stores its locks in a file.
#[derive(Debug)]
pub struct FileLock {
    core: Core,
    file: Arc<Path>,
}

impl FileLock {
    /// Creates a client from a `lockfile:PATH` URL, which accepts the common URL parameters.
    ///
    /// # Errors
    /// [`Error::Configuration`] if a parameter is unknown or invalid.
    pub fn from_url(url: &ConnectUrl) -> Result<Self> {
        let path = PathBuf::from(decode("the path", url.rest())?);
        let mut params = url.clone().into_params();
        let settings = Settings::default().read(&mut params)?;
        params.finish("lockfile")?;
        Ok(Self { core: Core::new(CAPABILITIES, settings), file: path.into() })
    }
}

#[async_trait]
impl DistributedLock for FileLock {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        Box::new(FileContender { file: Arc::clone(&self.file), claim })
    }

    async fn ping(&self) -> Result<()> {
        let (file, timeout) = (Arc::clone(&self.file), self.core.op_timeout());
        self.core.run(async move { update(&file, timeout, |_, _| ()).await }).await
    }
}

/// The backend operations for one claim.
#[derive(Debug)]
struct FileContender {
    file: Arc<Path>,
    claim: Claim,
}

#[async_trait]
impl Contender for FileContender {
    async fn attempt(&mut self, _: Stage, timeout: Duration) -> Result<Attempt> {
        let Claim { key, token, ttl, .. } = &self.claim;
        let (key, token) = (key.encoded().into_owned(), token.to_string());
        update(&self.file, timeout, |table, now| {
            let held = table.lines.iter().find(|line| line.key == key);
            let fence = match held {
                Some(other) if other.token != token => {
                    let free_in = Some(other.expires.since(now));
                    let mut holder = Holder::new(Mode::Exclusive);
                    holder.token = other.token.parse().ok();
                    return Attempt::Busy { wake: Wake::never(), holder: Some(holder), free_in };
                }
                // An earlier attempt succeeded, but its response was lost.
                Some(existing) => existing.fence,
                None => table.next_fence(),
            };
            table.remove(&token);
            table.lines.push(Line { expires: now + *ttl, fence, token, key });
            Attempt::Granted { fence: Some(fence), lease: Lease::new(now, *ttl) }
        })
        .await
    }

    async fn renew(&mut self, timeout: Duration) -> Result<Renewal> {
        let ttl = self.claim.ttl;
        let extended = self.extend(ttl, timeout).await?;
        Ok(extended.map_or(Renewal::Gone, |now| Renewal::Extended(Lease::new(now, ttl))))
    }

    async fn release(&mut self, timeout: Duration) -> Result<Released> {
        let token = self.claim.token.to_string();
        update(&self.file, timeout, |table, _| match table.remove(&token) {
            true => Released::Freed,
            false => Released::NotFound,
        })
        .await
    }

    async fn linger(&mut self, remaining: Duration, timeout: Duration) -> Result<Option<Released>> {
        let extended = self.extend(remaining, timeout).await?;
        Ok(Some(extended.map_or(Released::NotFound, |_| Released::Freed)))
    }

    /// An operation cannot take effect after it has returned or been cancelled.
    fn late_effects(&self) -> Duration {
        Duration::ZERO
    }
}

impl FileContender {
    /// Sets the claim to expire `time` from now. Returns the instant used as "now", or `None` if
    /// the claim no longer exists.
    async fn extend(&self, time: Duration, timeout: Duration) -> Result<Option<BootInstant>> {
        let token = self.claim.token.to_string();
        update(&self.file, timeout, |table, now| {
            let existing = table.lines.iter_mut().find(|line| line.token == token)?;
            existing.expires = now + time;
            Some(now)
        })
        .await
    }
}

/// The file's contents: the fencing counter and all unexpired claims.
struct Table {
    /// The highest fencing token issued.
    fence: u64,
    lines: Vec<Line>,
}

struct Line {
    expires: BootInstant,
    fence: u64,
    token: String,
    key: String,
}

impl Table {
    /// Parses the file, or returns `None` if it is malformed. Drops expired claims, and claims from
    /// an earlier boot because `BootInstant` restarts at boot.
    fn read(text: &str, boot: &str, now: BootInstant) -> Option<Self> {
        let mut lines = text.lines();
        let (stored_boot, fence) = lines.next()?.split_once(' ')?;
        let fence = fence.parse().ok()?;
        let lines = lines.filter(|_| stored_boot == boot).map(|line| {
            let mut fields = line.split(' ');
            let mut number = || fields.next()?.parse().ok();
            let (expires, fence) = (BootInstant::from_nanos(number()?), number()?);
            let (token, key) = (fields.next()?.to_owned(), fields.next()?.to_owned());
            Some(Line { expires, fence, token, key })
        });
        let lines: Option<Vec<_>> = lines.collect();
        let unexpired = lines?.into_iter().filter(|line| line.expires > now).collect();
        Some(Self { fence, lines: unexpired })
    }

    fn text(&self, boot: &str) -> String {
        let line = |Line { expires, fence, token, key }: &Line| {
            format!("{} {fence} {token} {key}\n", expires.as_nanos())
        };
        format!("{boot} {}\n", self.fence) + &self.lines.iter().map(line).collect::<String>()
    }

    /// Issues the next fencing token. The wall clock is its lower bound, so tokens keep increasing
    /// even if the file is deleted.
    fn next_fence(&mut self) -> u64 {
        let clock = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let clock = u64::try_from(clock.as_micros()).unwrap_or(0);
        self.fence = (self.fence + 1).max(clock);
        self.fence
    }

    /// Removes the claim with `token` and returns whether it existed.
    fn remove(&mut self, token: &str) -> bool {
        let before = self.lines.len();
        self.lines.retain(|line| line.token != token);
        self.lines.len() < before
    }
}

/// Atomically reads the table, applies `modify` and writes the result, while holding the flock.
async fn update<T>(
    file: &Path,
    timeout: Duration,
    modify: impl FnOnce(&mut Table, BootInstant) -> T + Send,
) -> Result<T> {
    let start = Instant::now();
    let flock = File::options().create(true).append(true).open(with_suffix(file, ".flock"));
    let flock = flock.map_err(map_io_error)?;
    while let Err(error) = flock.try_lock() {
        match error {
            TryLockError::Error(error) => return Err(map_io_error(error)),
            TryLockError::WouldBlock if start.elapsed() > timeout => {
                return Err(Error::unavailable("timed out waiting for the flock on the lock file"));
            }
            TryLockError::WouldBlock => tokio::time::sleep(Duration::from_millis(1)).await,
        }
    }
    // Dropping `flock` unlocks it. There is no `await` below, so the update cannot be cancelled.
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").map_err(map_io_error)?;
    let (boot, now) = (boot.trim(), BootInstant::now());
    let mut table = match fs::read_to_string(file) {
        Ok(text) => Table::read(&text, boot, now)
            .ok_or_else(|| Error::configuration("the file is not a valid lock table"))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Table { fence: 0, lines: Vec::new() }
        }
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
