//! Detects a store whose fencing tokens have decreased.
//!
//! A token is compared with the earlier ones of its key, for recently used keys. On etcd, ZooKeeper
//! and Kubernetes, whose tokens come from one sequence, it is compared with those of all keys.

use super::{Core, Guard};
use crate::types::{Check, Finding, Key, Token};
use crate::util::{BoundedMap, Mutex};

/// The number of keys at which their tokens are forgotten.
const CAPACITY: usize = 1024;

const CAUSE: &str = "the store issued a fencing token that is not above an earlier one, so \
    resources that check tokens will reject the new holder or accept a former one; the store has \
    probably lost data, been restored or had its clock set back";
const REMEDY: &str =
    "stop all clients and set `fence_offset` to the highest token that any resource has seen";

/// The highest fencing token that a client has issued for each recently used key. If the store has
/// one counter for all keys, the only entry is `None`.
#[derive(Debug, Default)]
pub(super) struct IssuedFences(Mutex<BoundedMap<Option<Key>, u64>>);

/// The highest fencing token that had been issued when a claim was created. The claim's own token
/// must exceed it, in whatever order concurrent grants arrive.
#[derive(Debug)]
pub(super) struct FenceFloor {
    core: Core,
    token: Token,
    counter: Option<Key>,
    floor: Option<u64>,
}

impl FenceFloor {
    pub(super) fn new(core: &Core, key: &Key, token: Token) -> Self {
        let counter = (!core.capabilities().has_one_fence_counter).then(|| key.clone());
        let floor = core.0.issued_fences.0.lock().get(&counter).copied();
        Self { core: core.clone(), token, counter, floor }
    }

    pub(super) fn core(&self) -> &Core {
        &self.core
    }

    /// For a claim that may receive the fencing token of an earlier grant.
    pub(super) fn unchecked(self) -> Self {
        Self { floor: None, ..self }
    }

    /// For a caller that has taken over another claim, which may be older than the floor.
    pub(super) fn move_to(&mut self, token: Token) {
        self.token = token;
        self.floor = None;
    }

    /// Warns if the fencing token of `guard` is too low, and otherwise records it.
    pub(super) fn check(self, guard: &Guard) {
        // A re-entry returns a guard of the owner's first claim.
        if guard.token() != self.token {
            return;
        }
        let Some(fence) = guard.fence() else { return };

        self.core.spawn_offset_check();
        if self.floor.is_some_and(|floor| fence <= floor) {
            return self.core.warn_about(&Finding::warning(Check::TokenSequence, CAUSE, REMEDY));
        }
        let mut issued = self.core.0.issued_fences.0.lock();
        if issued.len() >= CAPACITY {
            issued.clear();
        }
        let highest = issued.entry(self.counter).or_default();
        *highest = fence.max(*highest);
    }
}
