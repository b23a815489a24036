//! Watches the holder of a key.

use crate::api::DistributedLock;
use crate::runtime::background;
use crate::types::{BootInstant, Error, Holder, Key, Result};

/// Reports changes of a key's holder. Created by [`LockExt::observe`](crate::LockExt::observe).
#[derive(Debug)]
pub struct Observer<'a, L: ?Sized> {
    lock: &'a L,
    state: ObserverState,
}

impl<'a, L: DistributedLock + ?Sized> Observer<'a, L> {
    pub(crate) fn new(lock: &'a L, key: &str) -> Self {
        Self { lock, state: ObserverState::new(key) }
    }

    /// Returns the holder, or `None` if the key is free.
    ///
    /// The first call returns the current state, and later calls wait for a change. A lock that is
    /// held for less than one poll interval may be missed.
    ///
    /// # Errors
    /// Same as [`inspect`](DistributedLock::inspect). It is safe to retry immediately after
    /// [`Error::Unavailable`], because the poll interval also applies to
    /// failed requests.
    ///
    /// # Cancel safety
    /// Cancel-safe: no change is lost.
    pub async fn next(&mut self) -> Result<Option<Holder>> {
        self.state.next(self.lock).await
    }
}

/// The state of an async or blocking observer.
#[derive(Debug, Clone)]
pub(crate) struct ObserverState {
    /// `None` if the text is not a valid key.
    key: Option<Key>,
    last_reported: Option<Option<Holder>>,
    /// The earliest time of the next poll.
    next: BootInstant,
}

impl ObserverState {
    pub(crate) fn new(key: &str) -> Self {
        Self { key: Key::new(key).ok(), last_reported: None, next: BootInstant::from_nanos(0) }
    }

    /// See [`Observer::next`].
    pub(crate) async fn next<L>(&mut self, lock: &L) -> Result<Option<Holder>>
    where
        L: DistributedLock + ?Sized,
    {
        // Without the background threads, `sleep_until` would never return.
        background::get_or_start()?;
        let scheduler = lock.core().scheduler();
        loop {
            scheduler.sleep_until(self.next).await;
            self.next = scheduler.now() + lock.core().settings().poll.1;
            let Some(key) = &self.key else {
                return Err(Error::configuration("the observed key must be 1 to 512 bytes long"));
            };

            let holder = lock.inspect(key).await?;
            if self
                .last_reported
                .as_ref()
                .is_none_or(|last_reported| identity(last_reported) != identity(&holder))
            {
                self.last_reported = Some(holder.clone());
                return Ok(holder);
            }
        }
    }
}

/// The fields that do not change while the same claims hold the key.
fn identity(holder: &Option<Holder>) -> Option<impl PartialEq> {
    holder.as_ref().map(|h| (h.mode, h.fence, h.token, h.label.clone(), h.holders))
}
