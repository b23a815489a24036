//! The limit on the total length of the ephemeral paths of one session.
//!
//! ZooKeeper ends a session with one transaction that lists all its ephemeral paths. It writes that
//! transaction at any size, but cannot read an oversized one back, and then fails to restart.
//!
//! With `ZkLock::from_client`, the session's other nodes are not counted.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Half of the default `jute.maxbuffer`. The rest is headroom for the duplicate nodes that delayed
/// requests create, and for an application's own nodes.
const LIMIT: u32 = 512 * 1024;

/// The bytes that the sequence number and the length prefix add to a path.
const OVERHEAD: usize = 11 + 4;

/// Space for one node. Keep it until the node is deleted.
pub(crate) type Reservation = OwnedSemaphorePermit;

/// The bytes that a session has left. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct PathQuota(Arc<Semaphore>);

impl Default for PathQuota {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(LIMIT as usize)))
    }
}

impl PathQuota {
    /// Reserves space for a sequential node. If nothing is reserved yet, a path of any length fits.
    pub(crate) fn reserve(&self, chroot: &str, path: &str) -> Option<Reservation> {
        let bytes = u32::try_from(chroot.len() + path.len() + OVERHEAD).unwrap_or(LIMIT);
        Arc::clone(&self.0).try_acquire_many_owned(bytes.min(LIMIT)).ok()
    }
}
