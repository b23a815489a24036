//! The guard of a held lock.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use crate::driver::ClaimHandle;
use crate::types::{
    BootInstant, Error, Key, LossReason, Lost, Mode, Result, Token, debug_as_message,
};

/// An RAII guard for a held lock. All backends return this type.
///
/// While the guard exists, the lease is renewed every third of the TTL. Dropping the guard releases
/// the lock in the background and never blocks or panics. [`release`](Guard::release) also waits
/// for the store's response and reports whether the lock had been lost. Before the process exits,
/// call `release` or [`close`](crate::LockExt::close); otherwise the key may stay locked until its
/// TTL expires.
///
/// A guard does not prove that the lock is still held, because the process can be paused or the
/// network partitioned. Check [`is_held`](Guard::is_held), await [`lost`](Guard::lost), or do the
/// work inside [`with`](Guard::with). Also pass the [fencing token](Guard::fence) to the protected
/// resource: only the resource can reject a write from a stale holder.
#[must_use = "the lock is released immediately unless the guard is bound to a named variable"]
pub struct Guard(pub(super) ClaimHandle);

impl Guard {
    /// Returns the locked key.
    pub fn key(&self) -> &Key {
        &self.0.live.claim.key
    }

    /// Returns the mode in which the lock is held.
    pub fn mode(&self) -> Mode {
        self.0.live.claim.mode
    }

    /// Returns the random token that identifies the claim. For the fencing token, see
    /// [`fence`](Self::fence).
    ///
    /// With Redlock, `wait_replicas` or a migration, the store has a different token if an earlier
    /// attempt had to be rolled back.
    pub fn token(&self) -> Token {
        self.0.live.claim.token
    }

    /// Returns the fencing token, or `None` if the backend does not issue any.
    ///
    /// The token increases with every grant of this key, so the protected resource can use it to
    /// reject writes from earlier holders.
    #[doc(alias = "fencing_token")]
    pub fn fence(&self) -> Option<u64> {
        self.0.fence
    }

    /// Returns whether the lock is still held. Once `false`, the result never changes.
    ///
    /// This compares the deadline with the local clock and performs no I/O. If the store loses the
    /// claim early, the next renewal detects it.
    pub fn is_held(&self) -> bool {
        self.0.is_held()
    }

    /// Returns the time until which the lock is held without another renewal, or `None` if it is no
    /// longer held. It is a tenth of the TTL before the lease ends, or earlier on ZooKeeper or with a
    /// longer [stop margin](crate::Request::stop_margin).
    pub fn deadline(&self) -> Option<BootInstant> {
        if self.is_held() { self.0.deadline() } else { None }
    }

    /// Returns the time left until the [`deadline`](Self::deadline), or zero if the lock is no
    /// longer held.
    pub fn remaining(&self) -> Duration {
        self.deadline().map_or(Duration::ZERO, |deadline| deadline.since(self.0.live.now()))
    }

    /// Returns the TTL that the store has granted, or `None` if the lock is no longer held.
    pub fn granted_ttl(&self) -> Option<Duration> {
        self.0.live.lease_length().map(|length| length.ttl)
    }

    /// Returns the longest `lead` of [`expiring`](Self::expiring) that a slow store does not trigger,
    /// or zero if the lock is no longer held.
    pub fn max_lead_time(&self) -> Duration {
        let Some(length) = self.0.live.lease_length() else { return Duration::ZERO };
        length.max_lead_time().saturating_sub(self.0.live.stop_margin())
    }

    /// Returns an error unless the lock [is held](Self::is_held).
    ///
    /// # Errors
    /// [`Error::Lost`] after a loss, [`Error::NotHeld`] after a release.
    pub fn ensure_held(&self) -> Result<()> {
        self.0.ensure_held()
    }

    /// Returns why the lock was lost, or `None` if it has not been lost.
    pub fn loss(&self) -> Option<Lost> {
        self.0.loss()
    }

    /// Returns the error of the last renewal, if the lock is still held although that one failed.
    pub fn renewal_error(&self) -> Option<Arc<Error>> {
        self.0.live.renewal_error()
    }

    /// Resolves when the lock is lost: at its deadline at the latest, even if the store is
    /// unreachable. Stays pending after a release.
    ///
    /// # Cancel safety
    /// Cancel-safe. A call made after the loss resolves immediately.
    pub fn lost(&self) -> impl Future<Output = Lost> + Send + use<> {
        let state = self.0.state();
        async move {
            loop {
                let mut changed = std::pin::pin!(state.live.changed());
                changed.as_mut().enable();
                let lost = poll_fn(|cx| {
                    // Check on every poll: after a process pause, this task may run before the
                    // watchdog.
                    match state.loss() {
                        Some(lost) => Poll::Ready(Some(lost)),
                        None => changed.as_mut().poll(cx).map(|()| None),
                    }
                });
                if let Some(lost) = lost.await {
                    return lost;
                }
            }
        }
    }

    /// Resolves when the deadline is at most `lead` away, or the lock is lost. Use it to stop work
    /// before another client can acquire the lock. Stays pending after a release.
    ///
    /// `lead` comes on top of the [stop margin](crate::Request::stop_margin), which is at least a tenth of
    /// the TTL except on ZooKeeper. Keep their sum within a third of the TTL, or a sixth on ZooKeeper.
    /// Otherwise a slow renewal can resolve this future, and at twice the limit it resolves even on a
    /// fast store.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub fn expiring(&self, lead: Duration) -> impl Future<Output = ()> + Send + use<> {
        let state = self.0.state();
        async move {
            let live = &state.live;
            loop {
                let mut changed = std::pin::pin!(live.changed());
                changed.as_mut().enable();
                if state.loss().is_some() {
                    return;
                }
                let Some(deadline) = state.deadline() else {
                    // Released, or lost since the check above.
                    changed.await;
                    continue;
                };
                let at = deadline - lead;
                if live.now() >= at {
                    return;
                }
                tokio::select! {
                    () = live.client.scheduler.sleep_until(at) => {}
                    () = changed => {}
                }
            }
        }
    }

    /// Runs `future` while the lock is held, and cancels it at its next await point if the lock is
    /// lost.
    ///
    /// If the guard has already been released, `future` is never polled. Releasing the guard while
    /// `future` runs does not cancel it. To release the lock afterwards, use [`with`](Self::with).
    ///
    /// # Errors
    /// [`Interrupted`] if the lock was lost before `future` completed or before its output was
    /// observed. The error contains the output, if any. Its reason is [`LossReason::Released`] if
    /// the guard had already been released.
    ///
    /// # Cancel safety
    /// Cancel-safe if `future` is. The lock remains held.
    pub async fn run<F: Future>(&self, future: F) -> Result<F::Output, Interrupted<F::Output>> {
        let released = self.already_released();
        Interrupted::run_until_lost(released, self.lost(), || self.loss(), future).await
    }

    /// The error that `run` returns if this guard has already been released.
    pub(crate) fn already_released(&self) -> Option<Lost> {
        let released = self.0.is_released() && self.loss().is_none();
        released.then(|| Lost::new(self.key().clone(), LossReason::Released))
    }

    /// Renews the lease now, for another TTL. Use it with [`renew(false)`](crate::Request::renew) to
    /// keep the lock only while the work makes progress. It does not postpone `max_hold`.
    ///
    /// # Errors
    /// - [`Error::Lost`] or [`Error::NotHeld`]: the lock is no longer held.
    /// - [`Error::Unavailable`]: no renewal succeeded within `op_timeout`. The previous deadline
    ///   still applies, and the renewal is retried in the background until then.
    ///
    /// # Cancel safety
    /// If cancelled after the first poll, the renewal continues in the background.
    pub async fn extend(&self) -> Result<()> {
        self.ensure_held()?;
        self.0.live.extend().await
    }

    /// Gives up this guard but keeps the key locked, and returns a *ticket* with which any client of
    /// the same store can [`resume`](crate::LockExt::resume) the lock.
    ///
    /// A detached lock is not renewed, so it expires unless it is resumed within one TTL. Releasing or
    /// dropping this guard no longer affects it. The ticket
    /// is printable ASCII, and contains the key but no credentials.
    ///
    /// # Errors
    /// - [`Error::Unsupported`] without the [`detach`](crate::Capabilities::detach) capability, or
    ///   [`Error::Configuration`] if the request had an `owner`, `min_hold` or `max_hold`. The guard
    ///   still holds the lock.
    /// - [`Error::NotHeld`], or any error of [`release`](Self::release). The lock is then
    ///   released in the background.
    ///
    /// # Cancel safety
    /// If cancelled after the first poll, the lock is released in the background. If the store's
    /// response has already arrived, it expires instead.
    pub async fn detach(&self) -> Result<String> {
        Ok(self.0.detach().await?.to_string())
    }

    /// Makes the release of this guard ignore [`min_hold`](crate::Request::min_hold), so that failed
    /// work can be retried at once. Call it before the release.
    pub fn skip_min_hold(&self) {
        self.0.mark_unused();
    }

    /// Releases the lock. Later calls wait for the outcome of the first one. A re-entrant lock
    /// becomes free when its owner's last guard is released.
    ///
    /// Returns within `op_timeout`. No renewal is sent afterwards.
    ///
    /// # Errors
    /// - [`Error::Lost`]: the lock had already been lost, so work done under it may have overlapped
    ///   with another holder's. The current holder is not affected.
    /// - [`Error::Unavailable`]: the store did not respond. The release is retried in the
    ///   background until the lease expires. Call this method again to wait for it.
    ///
    /// # Cancel safety
    /// If cancelled after the first poll, the release continues in the background.
    pub async fn release(&self) -> Result<()> {
        self.0.release().await
    }

    /// Returns a limit that ends this guard once it is started, unless the lock has a `max_hold`.
    #[cfg(feature = "tower")]
    pub(crate) fn fallback_limit(&mut self) -> Option<Arc<crate::driver::HoldLimit>> {
        if self.0.has_max_hold() { None } else { Some(self.0.add_limit()) }
    }

    /// Does nothing if the guard has already been released.
    pub(crate) fn release_in_background(&self) {
        self.0.release_in_background();
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard")
            .field("key", self.key())
            .field("mode", &self.mode())
            .field("token", &self.token())
            .field("fence", &self.fence())
            .field("held", &self.is_held())
            .finish_non_exhaustive()
    }
}

/// The error that [`Guard::run`] returns if the lock is lost while the work runs.
///
/// It converts to [`Error`]. If your own error type converts from that, write
/// `.map_err(lockkit::Error::from)?`.
#[non_exhaustive]
pub struct Interrupted<T> {
    /// The key that was lost, and the reason.
    pub lost: Lost,
    /// The output of the work, if it completed before the loss was detected.
    pub output: Option<T>,
}

impl<T> Interrupted<T> {
    /// Runs `future` until it completes or `lost` resolves. Checks `loss` again after completion.
    pub(crate) async fn run_until_lost(
        already_released: Option<Lost>,
        lost: impl Future<Output = Lost>,
        loss: impl FnOnce() -> Option<Lost>,
        future: impl Future<Output = T>,
    ) -> Result<T, Self> {
        if let Some(lost) = already_released {
            return Err(Self { lost, output: None });
        }
        let output = tokio::select! {
            // Check for a loss before every poll of the work.
            biased;
            lost = lost => return Err(Self { lost, output: None }),
            output = future => output,
        };
        match loss() {
            Some(lost) => Err(Self { lost, output: Some(output) }),
            None => Ok(output),
        }
    }
}

impl<T> fmt::Display for Interrupted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.output {
            Some(_) => write!(f, "the work completed, but {}", self.lost),
            None => write!(f, "the work was cancelled: {}", self.lost),
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for Interrupted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        debug_as_message(self, f)
    }
}

impl<T: fmt::Debug> std::error::Error for Interrupted<T> {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.lost)
    }
}

impl<T> From<Interrupted<T>> for Error {
    /// Converts to [`Error::Lost`], discarding any output.
    fn from(interrupted: Interrupted<T>) -> Self {
        Self::Lost(interrupted.lost)
    }
}
