//! Detects ZooKeeper 3.5, which lacks multi-read and the listing of a session's ephemeral nodes.
//!
//! The protocol does not report the server's version. A server rejects an unknown request and then
//! closes the connection, so a session must not repeat one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use zookeeper_client::Error as ZkError;

/// What a session has learned about its servers. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct ServerVersion {
    before_3_6: Arc<AtomicBool>,
}

impl ServerVersion {
    /// Records the error of a request that needs ZooKeeper 3.6.
    pub(crate) fn observe(&self, error: &ZkError) {
        if *error == ZkError::Unimplemented {
            self.before_3_6.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_before_3_6(&self) -> bool {
        self.before_3_6.load(Ordering::Relaxed)
    }
}
