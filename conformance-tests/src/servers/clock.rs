//! A fake wall clock that tests can step or drift.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{Launch, Result, ServerError};

/// The wall clock of one server. Its monotonic clock is unaffected.
///
/// This uses libfaketime, so it is unavailable for etcd and Redis: Go programs bypass libc, and
/// Debian's Redis does not start with the library preloaded.
#[derive(Debug)]
pub struct WallClock(PathBuf);

impl WallClock {
    /// Makes `launch` use a fake clock, initially with no offset.
    pub(super) fn attach(launch: Launch) -> Result<(Launch, Self)> {
        let clock = Self::new(launch.persistent_dir().join("clock"))?;
        let variables = clock.variables().map(|(name, value)| {
            let mut variable = OsString::from(name);
            variable.push("=");
            variable.push(value);
            variable
        });
        Ok((launch.preload(&faketime()?, variables), clock))
    }

    /// Creates a clock whose offset, initially zero, is stored in `file`.
    pub(crate) fn new(file: PathBuf) -> Result<Self> {
        let clock = Self(file);
        clock.set(0)?;
        Ok(clock)
    }

    /// The environment variables that make libfaketime use this clock.
    pub(crate) fn variables(&self) -> [(&'static str, OsString); 4] {
        [
            ("FAKETIME_TIMESTAMP_FILE", self.0.clone().into_os_string()),
            ("FAKETIME_NO_CACHE", "1".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            // This workaround is on by default, and makes a JVM's timed waits spin.
            ("FAKETIME_FORCE_MONOTONIC_FIX", "0".into()),
        ]
    }

    /// Steps the clock to `ahead` seconds from the system clock. The offset may be negative.
    ///
    /// # Errors
    /// If the offset file cannot be written.
    pub fn set(&self, ahead: i64) -> Result<()> {
        self.write(&format!("{ahead:+}"))
    }

    /// Drifts the clock by `rate` seconds per second, starting from an offset of zero, and blocks
    /// for `time`. A negative rate slows the clock. The final offset remains in effect.
    ///
    /// # Errors
    /// See [`set`](Self::set).
    pub fn drift(&self, rate: f64, time: Duration) -> Result<()> {
        const STEP: Duration = Duration::from_millis(10);
        let start = Instant::now();
        while start.elapsed() < time {
            std::thread::sleep(STEP);
            self.write(&format!("{:+.6}", start.elapsed().as_secs_f64() * rate))?;
        }
        Ok(())
    }

    fn write(&self, offset: &str) -> Result<()> {
        // Replace the file atomically, because the server may read it at any time.
        let new = self.0.with_extension("new");
        std::fs::write(&new, format!("{offset}\n"))?;
        Ok(std::fs::rename(new, &self.0)?)
    }
}

/// Finds libfaketime in Debian's library directories.
pub(crate) fn faketime() -> Result<PathBuf> {
    let folders = std::fs::read_dir(Path::new("/usr/lib"))?.flatten();
    let mut candidates = folders.map(|folder| folder.path().join("faketime/libfaketime.so.1"));
    let missing =
        || ServerError::new("libfaketime is missing; on Debian it is in the package `faketime`");
    candidates.find(|path| path.is_file()).ok_or_else(missing)
}
