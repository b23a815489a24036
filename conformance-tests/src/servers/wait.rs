//! Polls for conditions for which servers send no notification.

use std::time::{Duration, Instant};

use super::{Result, ServerError};
use crate::util::polling;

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
        let polled = Instant::now();
        match probe() {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() > limit => {
                return Err(error.during(&format!("{what}: timed out after {limit:?}")));
            }
            Err(_) => std::thread::sleep(polling::pause(start.elapsed(), polled.elapsed())),
        }
    }
}

/// Calls `probe` until it returns `true`.
///
/// # Errors
/// If `limit` elapses or `probe` fails. The error includes the description `what`.
pub fn until(what: &str, limit: Duration, mut probe: impl FnMut() -> Result<bool>) -> Result<()> {
    // An error of `probe` ends the wait, so it is wrapped in `Ok`.
    eventually(what, limit, || match probe() {
        Ok(true) => Ok(Ok(())),
        Ok(false) => Err(ServerError::new("the condition is false")),
        Err(error) => Ok(Err(error.during(what))),
    })?
}
