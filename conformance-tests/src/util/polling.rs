//! The pause between two polls of a condition.

use std::time::Duration;

/// Returns the pause after a poll that `took` this long, in a wait that has lasted for `waited`.
///
/// A short wait ends promptly. A long one, or one whose polls start a program, leaves the CPU to
/// whatever it is waiting for.
pub(crate) fn pause(waited: Duration, took: Duration) -> Duration {
    let for_the_wait = (waited / 16).clamp(Duration::from_millis(2), Duration::from_millis(20));
    let for_the_poll = (took * 4).min(Duration::from_millis(200));
    for_the_wait.max(for_the_poll)
}
