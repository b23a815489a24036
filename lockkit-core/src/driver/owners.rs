//! Re-entrancy within one client: which owner holds which key, and with how many handles.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::sync::Notify;

use super::{ClaimHandle, LiveClaim};
use crate::types::{Error, Key, Mode, Owner, Result};
use crate::util::Mutex;

/// The held claims that have an owner.
#[derive(Debug, Default)]
pub(super) struct Owners {
    /// An owner has two claims on a key if a re-entrant store granted it both a read and a write lock.
    held: Mutex<HashMap<(Key, Owner), Vec<Entry>>>,
    /// Notified when a claim is added, so that waiters of the same owner can re-enter it.
    pub(super) acquired: Notify,
}

#[derive(Debug)]
struct Entry {
    live: Arc<LiveClaim>,
    fence: Option<u64>,
    handles: usize,
}

impl Owners {
    /// Adds a newly held claim. If the owner already holds the key in a mode that covers the new
    /// claim's mode, returns a new handle to the existing claim instead.
    pub(super) fn register(&self, handle: &ClaimHandle) -> Option<ClaimHandle> {
        let id = key_and_owner(&handle.live)?;
        let mut held = self.held.lock();
        let entries = held.entry(id).or_default();
        let existing = add_handle(entries, handle.live.claim.mode);
        if existing.is_none() {
            entries.push(Entry { live: Arc::clone(&handle.live), fence: handle.fence, handles: 1 });
            self.acquired.notify_waiters();
        }
        existing
    }

    /// Returns a new handle to the claim that the owner of `wanted` already holds, if any.
    ///
    /// # Errors
    /// [`Error::Configuration`] if that claim's mode does not cover the wanted one, because the owner
    /// would wait for itself.
    pub(super) fn reenter(&self, wanted: &LiveClaim) -> Result<Option<ClaimHandle>> {
        let Some(id) = key_and_owner(wanted) else { return Ok(None) };
        let mut held = self.held.lock();
        let Some(entries) = held.get_mut(&id) else { return Ok(None) };
        let mode = wanted.claim.mode;
        if let Some(handle) = add_handle(entries, mode) {
            return Ok(Some(handle));
        }
        let mut claims = entries.iter().map(|entry| &entry.live);
        match claims.find(|live| !live.claim.mode.covers(mode) && live.is_before_deadline()) {
            None => Ok(None),
            Some(live) => Err(Error::configuration(format!(
                "cannot acquire `{}` as {mode}: this owner already holds it as {}; release it first",
                live.claim.key.redacted(),
                live.claim.mode
            ))),
        }
    }

    /// Whether the owner of `wanted` holds its key.
    pub(super) fn holds(&self, wanted: &LiveClaim) -> bool {
        key_and_owner(wanted).is_some_and(|id| self.held.lock().contains_key(&id))
    }

    /// Subtracts one handle of `live`. Returns `false` if other handles keep the claim held.
    pub(super) fn drop_handle(&self, live: &LiveClaim) -> bool {
        self.subtract(live, 1) == 0
    }

    /// Removes a lost claim.
    pub(super) fn remove(&self, live: &LiveClaim) {
        self.subtract(live, usize::MAX);
    }

    /// Returns the number of remaining handles. An entry without handles is removed.
    fn subtract(&self, live: &LiveClaim, handles: usize) -> usize {
        let Some(id) = key_and_owner(live) else { return 0 };
        let mut held = self.held.lock();
        let Some(entries) = held.get_mut(&id) else { return 0 };
        let entry = entries.iter_mut().find(|entry| entry.live.claim.token == live.claim.token);
        let Some(entry) = entry else { return 0 };
        entry.handles = entry.handles.saturating_sub(handles);
        let remaining = entry.handles;
        entries.retain(|entry| entry.handles > 0);
        if entries.is_empty() {
            held.remove(&id);
        }
        remaining
    }
}

fn key_and_owner(live: &LiveClaim) -> Option<(Key, Owner)> {
    live.claim.owner.as_ref().map(|owner| (live.claim.key.clone(), owner.clone()))
}

/// Creates a handle to a held claim that covers `mode`.
fn add_handle(entries: &mut [Entry], mode: Mode) -> Option<ClaimHandle> {
    let entry = entries
        .iter_mut()
        .find(|entry| entry.live.claim.mode.covers(mode) && entry.live.is_before_deadline())?;
    entry.handles += 1;
    Some(ClaimHandle::new(Arc::clone(&entry.live), entry.fence))
}
