//! Detects the intervals in which a process does not run.

use std::time::Duration;

use lockkit_core::BootInstant;

use super::record::Stall;

const STEP: Duration = Duration::from_millis(5);

/// A sleep that overruns by more than this is reported as a stall.
const THRESHOLD: Duration = Duration::from_millis(20);

/// Reports every interval in which this process, the worker with index `process`, does not run.
/// This needs a thread of its own.
pub(super) fn watch_stalls(process: usize, mut report: impl FnMut(Stall)) -> ! {
    loop {
        let from = BootInstant::now() + STEP;
        std::thread::sleep(STEP);
        let to = BootInstant::now();
        if to.since(from) > THRESHOLD {
            report(Stall { process, from, to });
        }
    }
}
