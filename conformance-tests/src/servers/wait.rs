//! Polls for conditions for which servers send no notification.

use std::time::{Duration, Instant};

use super::{Fault, Result};

/// Short compared with server state changes, and long compared with one probe.
const POLL_INTERVAL: Duration = Duration::from_millis(4);

/// Calls `probe` until it succeeds, and returns its value.
///
/// # Errors
/// If `limit` elapses. The error includes the description `what` and the last probe error.
pub fn eventually<T>(
    what: &str,
    limit: Duration,
    mut probe: impl FnMut() -> Result<T>,
) -> Result<T> {
    let start = Instant::now();
    loop {
        match probe() {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() > limit => {
                return Err(error.during(&format!("{what}: timed out after {limit:?}")));
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Calls `probe` until it returns `true`.
///
/// # Errors
/// If `limit` elapses or `probe` fails. The error includes the description `what`.
pub fn until(what: &str, limit: Duration, mut probe: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !probe().map_err(|error| error.during(what))? {
        if start.elapsed() > limit {
            return Err(Fault::new(format!("{what}: timed out after {limit:?}")));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
