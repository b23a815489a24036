//! What a client has last seen of its watermarks. It is only a hint, which saves requests.

use std::collections::HashMap;
use std::time::Duration;

use lockkit_core::BootInstant;
use lockkit_core::support::Mutex;

/// How many watermarks a client remembers.
const MAX_REMEMBERED: usize = 1024;

/// How often a raise is followed by a read of the server's clock.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct LastSeen {
    /// The values in each container. One without values is presumed to be missing.
    values: Mutex<HashMap<String, Vec<u64>>>,
    clock_read_at: Mutex<Option<BootInstant>>,
}

impl LastSeen {
    pub(crate) fn record(&self, path: String, values: Vec<u64>) {
        let mut seen = self.values.lock();
        if seen.len() >= MAX_REMEMBERED {
            seen.clear();
        }
        seen.insert(path, values);
    }

    /// Returns the values for each of `paths`, if all are known, and forgets them.
    pub(crate) fn take<'a>(&self, paths: impl Iterator<Item = &'a str>) -> Option<Vec<Vec<u64>>> {
        let mut seen = self.values.lock();
        paths.map(|path| seen.remove(path)).collect()
    }

    pub(crate) fn record_clock(&self) {
        *self.clock_read_at.lock() = Some(BootInstant::now());
    }

    pub(crate) fn is_clock_due(&self) -> bool {
        let read_at = *self.clock_read_at.lock();
        read_at.is_none_or(|at| BootInstant::now().since(at) >= CLOCK_INTERVAL)
    }
}
