//! The settings under which a server may forget a job record.
//!
//! They are noted whenever the client reads `INFO`, but reported only when it writes a record,
//! because plain locks do not depend on them in the same way.

use lockkit_core::Core;
use lockkit_core::support::Mutex;
use lockkit_core::url::Address;

/// What a client knows about the durability of one server.
#[derive(Debug, Default)]
pub(crate) struct Durability(Mutex<Option<Risks>>);

/// The risks that have not been reported yet.
#[derive(Debug, Default)]
pub(super) struct Risks {
    pub(super) no_append_only_file: bool,
    /// The eviction policy, if it applies to keys without an expiry.
    pub(super) eviction: Option<String>,
    pub(super) replicas: u32,
}

impl Durability {
    pub(super) fn set(&self, risks: Risks) {
        *self.0.lock() = Some(risks);
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.0.lock().is_none()
    }

    /// Warns once about each risk. `awaited` is `wait_replicas`, or `None` for Redlock, where a
    /// failover of one instance loses only one copy.
    pub(crate) fn warn(&self, core: &Core, server: &Address, awaited: Option<u32>) {
        let Some(risks) = self.0.lock().as_mut().map(std::mem::take) else { return };
        let warn = |cause: &str, remedy: &str| {
            core.warn(format!(
                "a job may run twice or be skipped, because {server} {cause}; {remedy}"
            ));
        };
        if risks.no_append_only_file {
            warn(
                "can lose job records in a restart (`appendonly no`)",
                "use `appendonly yes` with `appendfsync always`",
            );
        }
        if let Some(policy) = risks.eviction {
            warn(
                &format!("can evict job records (`maxmemory-policy {}`)", policy.escape_debug()),
                "use a server with `noeviction`",
            );
        }
        if awaited.is_some_and(|awaited| risks.replicas > awaited) {
            warn(
                "can lose job records in a failover to an asynchronous replica",
                "set `wait_replicas` to the number of replicas",
            );
        }
    }
}
