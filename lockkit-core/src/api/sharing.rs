//! Lets several clients use the connections of one backend.
//!
//! The backend's core is the *host*, and runs no claims. It has what concerns the store: findings, the
//! grace period, credentials and the admission of requests. Each *guest* has its own claims, queues,
//! owners, events and name, and is closed on its own.

use std::sync::{Arc, OnceLock, Weak};

use super::core::{Core, Inner};
use crate::types::LeaseKind;
use crate::util::{Mutex, Opaque};

#[derive(Debug, Default)]
pub(super) struct Sharing {
    /// The host of a guest that has not [settled](Core::settle_on) yet.
    first_host: OnceLock<Core>,
    host: OnceLock<Core>,
    guests: Mutex<Vec<Weak<Opaque<Inner>>>>,
}

/// # For wrappers: clients that share connections
impl Core {
    /// Creates the core of a client that runs the [contenders](crate::Contender) of the backend whose
    /// core is `host`. Returns `None` if its locks are connections, which clients cannot share.
    ///
    /// The new core has its own owners, events and name. It reports the warnings of `host`, and passes its
    /// credentials provider and its requirements on to it. [Settle](Self::settle_on) it before its first
    /// request.
    pub fn guest_of(host: &Self) -> Option<Self> {
        let capabilities = host.capabilities();
        if capabilities.lease == LeaseKind::Connection || !host.client().claim_pools().is_empty() {
            return None;
        }

        let scheduler = host.scheduler().clone();
        let guest = Self::with_scheduler(capabilities.clone(), host.settings().clone(), scheduler);
        guest.set_connect_timeout(host.0.connect_timeout.get().copied());
        guest.0.sharing.first_host.get_or_init(|| host.clone());
        host.add_guest(&guest);
        // The host has already logged these.
        guest.0.warnings.lock().extend(host.warnings());
        Some(if host.sends_requests() { guest } else { guest.without_requests() })
    }

    /// Whether this client and `other`, which have the same URL, treat their connections alike. Providers of
    /// credentials cannot be compared, so a client with one shares nothing.
    pub fn can_share_with(&self, other: &Self) -> bool {
        !self.has_credentials_provider()
            && !other.has_credentials_provider()
            && self.is_read_only() == other.is_read_only()
            && self.requires_failover_safety() == other.requires_failover_safety()
            && self.acknowledged() == other.acknowledged()
    }

    /// Selects the backend of a [guest](Self::guest_of) for good: its first host, or another with which it
    /// [can share](Self::can_share_with). Only the first call has an effect.
    pub fn settle_on(&self, host: &Self) {
        if self.0.sharing.host.set(host.clone()).is_err() {
            return;
        }
        self.client().set_host(host.client());
        host.add_guest(self);

        let known = self.warnings();
        for warning in host.warnings().into_iter().filter(|warning| !known.contains(warning)) {
            self.warn(warning);
        }
    }

    fn add_guest(&self, guest: &Self) {
        let guest = Arc::downgrade(&guest.0);
        let mut guests = self.0.sharing.guests.lock();
        guests.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&guest));
        guests.push(guest);
    }

    pub(super) fn guests(&self) -> Vec<Self> {
        self.0.sharing.guests.lock().iter().filter_map(Weak::upgrade).map(Self).collect()
    }

    /// The core of the backend that sends this client's requests. It is this one, except for a guest.
    pub(super) fn backend(&self) -> &Self {
        let Sharing { first_host, host, .. } = &self.0.sharing;
        host.get().or(first_host.get()).unwrap_or(self)
    }
}
