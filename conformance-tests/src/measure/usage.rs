//! Reads this process's resource usage from Linux's `/proc`.

use std::time::Duration;

/// The memory usage and CPU time of this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// Resident memory, in bytes.
    pub resident: u64,
    /// CPU time consumed, summed over all live threads.
    pub processor: Duration,
}

impl Usage {
    /// Samples the current usage.
    ///
    /// # Errors
    /// If `/proc` cannot be read or has an unexpected format.
    pub fn now() -> std::io::Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status")?;
        let kilobytes = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .and_then(|rest| rest.trim().strip_suffix(" kB"))
            .and_then(|number| number.trim().parse::<u64>().ok())
            .ok_or_else(|| std::io::Error::other("no VmRSS in /proc/self/status"))?;
        Ok(Self { resident: kilobytes * 1024, processor: cpu_time()? })
    }
}

fn cpu_time() -> std::io::Result<Duration> {
    let mut nanos = 0;
    for thread in std::fs::read_dir("/proc/self/task")? {
        let text = std::fs::read_to_string(thread?.path().join("schedstat"))?;
        let first = text.split(' ').next().and_then(|number| number.parse::<u64>().ok());
        nanos += first
            .ok_or_else(|| std::io::Error::other("failed to parse the CPU time in schedstat"))?;
    }
    Ok(Duration::from_nanos(nanos))
}
