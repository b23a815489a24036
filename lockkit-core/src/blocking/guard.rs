//! Guards whose release blocks.

use std::ops::Deref;
use std::sync::Arc;

use super::driver::wait;
use crate::api::Interrupted;
use crate::ext::with::outcome;
use crate::types::{Error, Result};

/// The guard of a held lock, with a blocking `release`. Dropping it releases the lock in the
/// background.
///
/// It dereferences to the async [`Guard`](crate::Guard), which provides `fence`, `is_held`,
/// `ensure_held`, `remaining` and `loss`.
#[derive(Debug)]
#[must_use = "the lock is released immediately unless the guard is bound to a named variable"]
pub struct Guard(pub(super) Arc<crate::Guard>);

impl Guard {
    pub(super) fn new(guard: crate::Guard) -> Self {
        Self(Arc::new(guard))
    }

    /// Releases the key. Returns within `op_timeout`.
    ///
    /// # Errors
    /// Same as [`Guard::release`](crate::Guard::release).
    pub fn release(&self) -> Result<()> {
        let guard = Arc::clone(&self.0);
        wait(async move { guard.release().await })?
    }

    /// Renews the lease now. See [`Guard::extend`](crate::Guard::extend).
    ///
    /// # Errors
    /// Same as [`Guard::extend`](crate::Guard::extend).
    pub fn extend(&self) -> Result<()> {
        let guard = Arc::clone(&self.0);
        wait(async move { guard.extend().await })?
    }

    /// Keeps the key locked, and returns a ticket for [`Lock::resume`](super::Lock::resume). See
    /// [`Guard::detach`](crate::Guard::detach).
    ///
    /// # Errors
    /// Same as [`Guard::detach`](crate::Guard::detach).
    pub fn detach(&self) -> Result<String> {
        let guard = Arc::clone(&self.0);
        wait(async move { guard.detach().await })?
    }

    /// Runs `work`, and then releases the lock. A loss cannot cancel `work`, which should check
    /// [`is_held`](crate::Guard::is_held) between its steps.
    ///
    /// # Errors
    /// Same as [`Guard::with`](crate::Guard::with). `work` does not start if the lock is no longer held.
    pub fn with<T>(self, work: impl FnOnce(&Self) -> T) -> Result<T> {
        Ok(self.with_outcome(work)?)
    }

    /// Like [`with`](Self::with), but the error keeps the output.
    pub(super) fn with_outcome<T>(
        self,
        work: impl FnOnce(&Self) -> T,
    ) -> Result<T, Interrupted<T>> {
        if let Some(lost) = self.loss().or_else(|| self.already_released()) {
            return Err(Interrupted { lost, output: None });
        }
        let output = work(&self);
        outcome(output, self.release())
    }
}

impl Deref for Guard {
    type Target = crate::Guard;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// The guards of several locks, with a blocking `release`. Dereferences to the async
/// [`Guards`](crate::Guards).
#[derive(Debug)]
#[must_use = "the locks are released immediately unless the guards are bound to a named variable"]
pub struct Guards(Arc<crate::Guards>);

impl Guards {
    pub(super) fn new(guards: crate::Guards) -> Self {
        Self(Arc::new(guards))
    }

    /// Releases all locks, and the first one last.
    ///
    /// # Errors
    /// Same as [`Guards::release`](crate::Guards::release).
    pub fn release(&self) -> Result<()> {
        let guards = Arc::clone(&self.0);
        wait(async move { guards.release().await })?
    }

    /// Runs `work`, and then releases all locks. See [`Guard::with`].
    ///
    /// # Errors
    /// Same as [`Guards::with`](crate::Guards::with). `work` does not start if a lock is no longer held.
    pub fn with<T>(self, work: impl FnOnce(&Self) -> T) -> Result<T> {
        let released = || self.iter().find_map(crate::Guard::already_released);
        if let Some(lost) = self.loss().or_else(released) {
            return Err(Error::Lost(lost));
        }
        let output = work(&self);
        Ok(outcome(output, self.release())?)
    }
}

impl Deref for Guards {
    type Target = crate::Guards;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}
