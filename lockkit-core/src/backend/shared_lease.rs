//! A session, lease or connection that several claims share.

use std::collections::HashMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use crate::types::LossReason;
use crate::util::Mutex;

/// A session, lease or connection that several claims share. When it ends, all of them are lost.
///
/// A backend keeps one per session and attaches it to each grant with
/// [`Lease::on`](crate::Lease::on). It is cheap to clone and needs no task or channel per claim.
#[derive(Clone, Default)]
pub struct SharedLease(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    ended: Option<LossReason>,
    members: HashMap<u64, Weak<dyn LossListener>>,
    next_id: u64,
    /// The leases whose end also ends this one.
    sources: Vec<Membership>,
}

/// A claim that is notified when its shared lease ends.
pub(crate) trait LossListener: Send + Sync {
    fn session_ended(self: Arc<Self>, reason: LossReason);
}

/// Unregisters a [`LossListener`] when dropped.
pub(crate) struct Membership {
    lease: SharedLease,
    id: u64,
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.lease.0.lock().members.remove(&self.id);
    }
}

impl LossListener for Mutex<State> {
    fn session_ended(self: Arc<Self>, reason: LossReason) {
        SharedLease(self).end_with(reason);
    }
}

impl SharedLease {
    /// Creates an active shared lease with no claims.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a lease that ends as soon as one of `sources` does. It counts as one claim of each.
    pub(super) fn first_to_end(sources: [&Self; 2]) -> Self {
        let lease = Self::new();
        for source in sources {
            match source.join(Arc::<Mutex<State>>::downgrade(&lease.0)) {
                Ok(membership) => lease.0.lock().sources.push(membership),
                Err(reason) => lease.end_with(reason),
            }
        }
        lease
    }

    /// Ends the lease permanently. All its claims are lost immediately, regardless of their
    /// deadlines. `detail` is a human-readable reason.
    ///
    /// If a renewal or release finds that the session has ended, call this before it returns. Otherwise
    /// the loss is reported as [`LossReason::Gone`].
    pub fn end(&self, detail: &str) {
        self.end_with(LossReason::SessionEnded { detail: Arc::from(detail) });
    }

    /// Like [`end`](Self::end), with another reason for the loss.
    fn end_with(&self, reason: LossReason) {
        let members = {
            let mut state = self.0.lock();
            state.ended.get_or_insert_with(|| reason.clone());
            std::mem::take(&mut state.members)
        };
        for member in members.into_values().filter_map(|member| member.upgrade()) {
            // A panic in one listener must not prevent the others from being notified.
            let _ = catch_unwind(AssertUnwindSafe(|| member.session_ended(reason.clone())));
        }
    }

    /// Returns whether [`end`](Self::end) has been called.
    pub fn has_ended(&self) -> bool {
        self.0.lock().ended.is_some()
    }

    /// Returns the number of claims on this lease that are held or being released.
    #[cfg(feature = "testing")]
    pub fn claims(&self) -> usize {
        self.0.lock().members.len()
    }

    /// Registers `listener`, or returns the reason why the lease has already ended.
    pub(crate) fn join(
        &self,
        listener: Weak<dyn LossListener>,
    ) -> std::result::Result<Membership, LossReason> {
        let mut state = self.0.lock();
        if let Some(reason) = &state.ended {
            return Err(reason.clone());
        }
        let id = state.next_id;
        state.next_id += 1;
        state.members.insert(id, listener);
        Ok(Membership { lease: self.clone(), id })
    }
}

impl fmt::Debug for SharedLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.0.lock();
        f.debug_struct("SharedLease")
            .field("ended", &state.ended)
            .field("claims", &state.members.len())
            .finish()
    }
}
