//! The claims that one client holds, by key.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use super::LiveClaim;
use crate::machine::Status;
use crate::types::Key;
use crate::util::Mutex;

/// The second part of the map's key is the address of the claim.
#[derive(Debug, Default)]
pub(crate) struct HeldClaims(Mutex<BTreeMap<(Key, usize), Weak<LiveClaim>>>);

impl HeldClaims {
    /// Adds or removes `live` after its status has changed.
    pub(super) fn update(&self, live: &Arc<LiveClaim>, old: Status, new: Status) {
        let holds = |status| matches!(status, Status::Granted | Status::Held | Status::Lingering);
        let id = || (live.claim.key.clone(), Arc::as_ptr(live).addr());
        match (holds(old), holds(new)) {
            (false, true) => drop(self.0.lock().insert(id(), Arc::downgrade(live))),
            (true, false) => drop(self.0.lock().remove(&id())),
            _ => {}
        }
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.0.lock().range((key.clone(), 0)..=(key.clone(), usize::MAX)).next().is_some()
    }

    /// Notifies the holders of `key` that their leases have expired.
    #[cfg(feature = "testing")]
    pub(crate) fn expire(&self, key: &Key) {
        let range = (key.clone(), 0)..=(key.clone(), usize::MAX);
        let claims: Vec<_> = self.0.lock().range(range).map(|(_, live)| live.clone()).collect();
        for live in claims.iter().filter_map(Weak::upgrade) {
            live.handle(crate::machine::Input::Expire);
        }
    }
}
