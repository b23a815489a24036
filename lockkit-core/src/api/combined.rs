//! The core of a client that is built from other clients.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::core::{Core, Inner};
use crate::backend::Settings;
use crate::types::Capabilities;
use crate::util::Opaque;

/// The link from a part to the client that it belongs to.
#[derive(Debug)]
pub(super) struct Parent {
    pub(super) core: Weak<Opaque<Inner>>,
    /// Names the part in messages.
    pub(super) label: &'static str,
}

/// # For wrappers: a client that is built from others
impl Core {
    /// Creates the core of a client that runs the [contenders](crate::Contender) of other clients.
    /// Each of the `parts` is the core of one such client, with a label for messages.
    ///
    /// The new core reports the warnings of its parts, and passes its credentials provider and its
    /// failover requirement on to them. A core can be a part of only one other core.
    ///
    /// The client's [`AdminOps`](crate::AdminOps) run in the caller's task, without retries, because
    /// they only call those of the parts.
    ///
    /// Its default [name](Self::name) is that of the first part, so that [`all`](crate::all) orders
    /// it like a client of that part alone.
    pub fn combined(
        capabilities: Capabilities,
        settings: Settings,
        parts: &[(&'static str, &Self)],
    ) -> Self {
        let core = Self::new(capabilities, settings).without_requests();
        core.0.parts.get_or_init(|| parts.iter().map(|(_, part)| (*part).clone()).collect());
        if let Some((_, first)) = parts.first() {
            core.client().inherit_name(first.name());
        }
        let connect_timeouts = parts.iter().filter_map(|(_, part)| part.0.connect_timeout.get());
        core.set_connect_timeout(connect_timeouts.max().copied());
        let pools = parts.iter().flat_map(|(_, part)| part.client().claim_pools());
        core.client().set_claim_pools(pools.cloned().collect());
        for (label, part) in parts {
            part.0.parent.get_or_init(|| Parent { core: Arc::downgrade(&core.0), label });
            // The part has already logged these.
            let earlier = part.warnings().into_iter().map(|text| format!("{label}: {text}").into());
            core.0.warnings.lock().extend(earlier);
        }
        core
    }

    /// Keeps this core from receiving the credentials provider of a [combined](Self::combined) core.
    /// Call it before that provider is set.
    pub fn keep_own_credentials(&self) {
        self.0.own_credentials.store(true, Ordering::Release);
    }

    /// Declares that the client sends no requests of its own, because it is in memory or combined.
    pub(crate) fn without_requests(self) -> Self {
        self.0.sends_requests.store(false, Ordering::Relaxed);
        self
    }

    /// Whether the client's administrative operations need the background runtime, admission and retries.
    pub(crate) fn sends_requests(&self) -> bool {
        self.0.sends_requests.load(Ordering::Relaxed)
    }

    pub(super) fn parts(&self) -> &[Self] {
        self.0.parts.get().map_or(&[], Vec::as_slice)
    }

    /// The core that this one is a part of, and the label of the part.
    pub(super) fn parent(&self) -> Option<(Self, &'static str)> {
        let parent = self.0.parent.get()?;
        Some((Self(parent.core.upgrade()?), parent.label))
    }

    /// Every combined core whose claims use this one's backend, directly or through others.
    pub(super) fn parents(&self) -> Vec<Self> {
        let users = self.guests().into_iter().chain([self.clone()]);
        let mut parents: Vec<_> = users.filter_map(|user| Some(user.parent()?.0)).collect();
        let indirect: Vec<_> = parents.iter().flat_map(Self::parents).collect();
        parents.extend(indirect);
        parents
    }

    /// The cores that have the state of this client's stores: its backend's, and those of any parts.
    pub(super) fn stores(&self) -> Vec<&Self> {
        let backend = self.backend();
        backend.parts().iter().flat_map(Self::stores).chain([backend]).collect()
    }
}
