//! Measures how long this process was paused, with a thread that only sleeps.

use std::sync::{MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use lockkit_core::BootInstant;
use lockkit_core::support::Mutex;

const STEP: Duration = Duration::from_millis(10);

/// A sleep that overruns by more than this counts as a stall.
const TOLERANCE: Duration = Duration::from_millis(1);

/// The observations of the monitor thread.
struct StallLog {
    /// The expected and actual wake-up time of each late sleep.
    stalls: Vec<(Instant, Instant)>,
    /// The next expected wake-up time.
    due: Instant,
}

impl StallLog {
    /// Returns the total stall time between `since` and `now`, including a stall that the monitor
    /// thread has not recorded yet.
    fn between(&self, since: Instant, now: Instant) -> Duration {
        let late = now.saturating_duration_since(self.due) > TOLERANCE;
        let current = late.then_some((self.due, now));
        let stalls = self.stalls.iter().copied().chain(current);
        stalls.map(|(from, to)| to.min(now).saturating_duration_since(from.max(since))).sum()
    }
}

/// Locks the log. The first call starts the monitor thread, which runs until the process exits.
fn log() -> MutexGuard<'static, StallLog> {
    static LOG: OnceLock<Mutex<StallLog>> = OnceLock::new();
    let start_monitor = || {
        let thread = std::thread::Builder::new().name("stall-monitor".to_owned());
        let monitor = || {
            let shared = LOG.wait();
            loop {
                std::thread::sleep(STEP);
                let mut log = shared.lock();
                let now = Instant::now();
                let due = std::mem::replace(&mut log.due, now + STEP);
                if now.saturating_duration_since(due) > TOLERANCE {
                    log.stalls.push((due, now));
                }
            }
        };
        thread.spawn(monitor).expect("failed to start the stall monitor");
        Mutex::new(StallLog { stalls: Vec::new(), due: Instant::now() + STEP })
    };
    LOG.get_or_init(start_monitor).lock()
}

/// Starts the monitor thread if it is not running.
pub(crate) fn watch() {
    drop(log());
}

/// Returns how long this process was stalled during the last `time`.
///
/// Add the result to a time limit to allow for pauses of the machine. Monitoring starts with the
/// first call or the first server, and earlier stalls are not counted.
pub fn stall_time(time: Duration) -> Duration {
    let now = Instant::now();
    now.checked_sub(time).map_or(Duration::ZERO, |since| log().between(since, now))
}

/// Returns how long this process was stalled between two instants in the past.
pub(crate) fn between(from: BootInstant, to: BootInstant) -> Duration {
    let now = BootInstant::now();
    stall_time(now.since(from)).saturating_sub(stall_time(now.since(to)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stalls_within_the_interval_count() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let log = StallLog { stalls: vec![(at(10), at(30)), (at(50), at(60))], due: at(80) };
        let between = |since, now| log.between(at(since), at(now)).as_millis();
        assert_eq!(between(0, 80), 30);
        assert_eq!(between(20, 55), 15);
        assert_eq!(between(30, 50), 0);
        assert_eq!(between(70, 100), 20, "a stall that is not recorded yet must count");
    }
}
