//! The guard of several locks that were acquired together.

use super::{Guard, Interrupted};
use crate::backend::join_group;
use crate::driver::Losses;
use crate::machine::Input;
use crate::types::{Error, Lost, Result};

/// How many keys of one call are tried or released at a time. It is half of what admission lets a
/// client send to a healthy store, and bounds the grants that one busy key makes useless.
pub(crate) const KEYS_AT_A_TIME: usize = 128;

/// The guards of several locks, returned by [`all`](crate::all).
///
/// Each lock is renewed independently. Dropping this value releases all of them in the background.
/// If one has been lost by then, the others stay locked for their
/// [stop margin](crate::Request::stop_margin).
#[derive(Debug, Default)]
#[must_use = "the locks are released immediately unless the guards are bound to a named variable"]
pub struct Guards(Vec<Guard>);

impl Guards {
    pub(crate) fn push(&mut self, guard: Guard) {
        self.0.push(guard);
    }

    /// Iterates over the guards in acquisition order, which is sorted by key.
    pub fn iter(&self) -> std::slice::Iter<'_, Guard> {
        self.0.iter()
    }

    /// Returns the guard for `key`, or the first one if `key` is held on several stores.
    pub fn get(&self, key: &str) -> Option<&Guard> {
        self.iter().find(|guard| guard.key().as_str() == key)
    }

    /// Returns whether all locks are still held. Performs no I/O. Once `false`, the result never
    /// changes.
    pub fn is_held(&self) -> bool {
        self.iter().all(Guard::is_held)
    }

    /// Returns an error unless all locks are held.
    ///
    /// # Errors
    /// [`Error::Lost`] after a loss, [`Error::NotHeld`] after a release.
    pub fn ensure_held(&self) -> Result<()> {
        self.iter().try_for_each(Guard::ensure_held)
    }

    /// Returns the first lost lock in key order, if any.
    pub fn loss(&self) -> Option<Lost> {
        self.iter().find_map(Guard::loss)
    }

    /// Resolves when any of the locks is lost. See [`Guard::lost`].
    ///
    /// # Cancel safety
    /// Cancel-safe. A call made after the loss resolves immediately.
    pub fn lost(&self) -> impl Future<Output = Lost> + Send + use<> {
        let mut losses = Losses::default();
        self.iter().for_each(|guard| losses.watch(guard));
        losses
    }

    /// Runs `future` while all locks are held. See [`Guard::run`].
    ///
    /// # Errors
    /// [`Interrupted`] if a lock was lost before `future` completed or before its output was
    /// observed. The error contains the output, if any.
    ///
    /// # Cancel safety
    /// Cancel-safe if `future` is. The locks remain held.
    pub async fn run<F: Future>(&self, future: F) -> Result<F::Output, Interrupted<F::Output>> {
        let released = self.iter().find_map(Guard::already_released);
        Interrupted::run_until_lost(released, self.lost(), || self.loss(), future).await
    }

    /// Releases the other locks together, and then the first one, so that a waiter that acquires the
    /// first key finds the others free. Later calls wait for the outcome of the first one.
    ///
    /// If no release is acknowledged for `op_timeout`, the call fails with [`Error::Unavailable`], and the
    /// remaining locks are released in the background.
    ///
    /// # Errors
    /// Same as [`Guard::release`]. A loss takes precedence over other errors.
    ///
    /// # Cancel safety
    /// If cancelled after the first poll, the remaining releases continue in the background.
    pub async fn release(&self) -> Result<()> {
        self.start_stop_margins();
        let _release_remaining = ReleaseOnDrop(self);
        let mut outcome = Ok(());
        let (first, others) = self.0.split_at(self.0.len().min(1));
        for group in others.rchunks(KEYS_AT_A_TIME).chain([first]) {
            let mut is_unavailable = false;
            for error in release_together(group).await {
                is_unavailable |= matches!(error, Error::Unavailable(_));
                if outcome.is_ok() || error.is_lost() {
                    outcome = Err(error);
                }
            }
            if is_unavailable {
                break;
            }
        }
        // A lock that the loop did not reach may have been lost in the meantime.
        self.loss().map_or(outcome, |lost| Err(Error::Lost(lost)))
    }

    /// The loss of one lock cancels the work under all of them.
    fn start_stop_margins(&self) {
        if self.loss().is_some() {
            self.iter().for_each(|guard| guard.0.live.handle(Input::Interrupted));
        }
    }

    pub(crate) fn release_in_background(&self) {
        self.start_stop_margins();
        self.0.iter().rev().for_each(Guard::release_in_background);
    }
}

/// Returns the errors. If the backend has few connections, the releases can take longer than `op_timeout`
/// together, so the wait goes on for as long as some of them complete.
async fn release_together(guards: &[Guard]) -> Vec<Error> {
    let mut pending: Vec<_> = guards.iter().rev().collect();
    let mut errors = Vec::new();
    loop {
        let releases: Vec<_> = pending.iter().copied().map(Guard::release).collect();
        let mut unanswered = Vec::new();
        for (guard, result) in pending.iter().zip(join_group(releases).await) {
            match result {
                Ok(()) => {}
                Err(error @ Error::Unavailable(_)) => unanswered.push((*guard, error)),
                Err(error) => errors.push(error),
            }
        }
        if unanswered.is_empty() || unanswered.len() == pending.len() {
            errors.extend(unanswered.into_iter().map(|(_, error)| error));
            return errors;
        }
        pending = unanswered.into_iter().map(|(guard, _)| guard).collect();
    }
}

impl Losses {
    pub(crate) fn watch(&mut self, guard: &Guard) {
        self.push(guard.0.state(), guard.lost());
    }
}

struct ReleaseOnDrop<'a>(&'a Guards);

impl Drop for ReleaseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.release_in_background();
    }
}

impl Drop for Guards {
    fn drop(&mut self) {
        self.release_in_background();
    }
}

impl<'a> IntoIterator for &'a Guards {
    type Item = &'a Guard;
    type IntoIter = std::slice::Iter<'a, Guard>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::Pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Poll, Waker};
    use std::time::Duration;

    use super::*;
    use crate::{LockExt, Memory, Request};

    #[tokio::test]
    async fn watching_for_losses_is_linear_in_the_keys() {
        const KEYS: usize = 100;
        let lock = Memory::new();
        let polls = Arc::new(AtomicUsize::new(0));
        let mut guards = Guards::default();
        let mut losses = Losses::default();
        for key in 0..KEYS {
            let request = Request::new(key.to_string()).ttl(Duration::from_hours(1));
            let guard = lock.acquire(request).await.unwrap();
            let polls = Arc::clone(&polls);
            let counted = poll_fn(move |_| {
                polls.fetch_add(1, Ordering::Relaxed);
                Poll::Pending
            });
            losses.push(guard.0.state(), counted);
            guards.push(guard);
            let mut cx = Context::from_waker(Waker::noop());
            assert!(Pin::new(&mut losses).poll(&mut cx).is_pending());
        }
        assert_eq!(polls.load(Ordering::Relaxed), KEYS);
    }
}
