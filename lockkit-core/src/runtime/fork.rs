//! Fork detection.
//!
//! A fork copies only the calling thread, so the child must not use anything that depends on
//! lockkit's threads. Every acquire and release checks for a fork first.
//!
//! A child that was created with `_Fork` or a raw `clone` is not detected. It shares the parent's
//! connections, and must not use locks.

use forkguard::Guard;

use crate::types::{Error, Result};

/// Detects whether the process was forked after this value was created.
///
/// It uses `pthread_atfork`, because comparing process IDs would add two system calls per lock
/// cycle, which is measurable with a local store. A child created by `_Fork` or a raw `clone`
/// bypasses that handler and is not detected.
#[derive(Debug)]
pub(crate) struct ForkGuard(Guard);

impl ForkGuard {
    /// Fails if the C library has no memory to register the fork handler.
    pub(crate) fn new() -> Result<Self> {
        let guard = Guard::try_new();
        guard
            .map(Self)
            .map_err(|e| Error::unavailable(format!("cannot register a fork handler: {e}")))
    }

    pub(crate) fn is_same_process(&self) -> bool {
        !self.0.clone().detected_fork()
    }

    /// Returns an error in a forked child.
    pub(crate) fn ensure_same_process(&self) -> Result<()> {
        if self.is_same_process() {
            return Ok(());
        }
        Err(Error::configuration(
            "this process was forked after lockkit started its background threads, which a fork \
             does not copy; call exec in the child before using locks",
        ))
    }
}
