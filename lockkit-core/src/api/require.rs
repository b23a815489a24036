//! Requirements on a backend, checked at startup.

use super::Core;
use crate::types::{Capabilities, Capability, Error, Failover, Failure, Result};

/// The capabilities that an application requires of the configured backend.
///
/// ```
/// # use lockkit_core as lockkit;
/// use lockkit::{Capability, DistributedLock, Memory, Require};
///
/// let stock = Require::cp().fenced();
/// assert!(stock.check(Memory::new().core().capabilities()).is_ok());
/// assert!(stock.fair().check(Memory::new().core().capabilities()).is_err());
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct Require {
    required: Vec<Capability>,
}

impl Require {
    /// Creates an empty set of requirements.
    pub fn nothing() -> Self {
        Self::default()
    }

    /// Requires a CP (consistent under network partitions) backend, which becomes unavailable
    /// rather than grant a lock twice.
    pub fn cp() -> Self {
        Self::default().and(Capability::Cp)
    }

    /// Adds `capability` to the requirements.
    pub fn and(mut self, capability: Capability) -> Self {
        if !self.required.contains(&capability) {
            self.required.push(capability);
        }
        self
    }

    /// Requires fencing tokens of any strength.
    pub fn fenced(self) -> Self {
        self.and(Capability::Fenced)
    }

    /// Requires fencing tokens that always increase unless the store loses committed data.
    pub fn strictly_fenced(self) -> Self {
        self.and(Capability::StrictlyFenced)
    }

    /// Requires that waiters are served in FIFO order across all clients.
    pub fn fair(self) -> Self {
        self.and(Capability::Fair)
    }

    /// Requires shared (read) locks.
    pub fn shared(self) -> Self {
        self.and(Capability::Shared)
    }

    /// Requires semaphore permits.
    pub fn permits(self) -> Self {
        self.and(Capability::Permits)
    }

    /// Requires that held locks survive a failover. Rejects databases with asynchronous replicas.
    pub fn failover_safe(self) -> Self {
        self.and(Capability::FailoverSafe)
    }

    /// Requires a store that machines can share, which rules out `memory:` and SQLite.
    ///
    /// A server on `localhost` is accepted, because that address may be a proxy or a pooler.
    pub fn distributed(self) -> Self {
        self.and(Capability::Distributed)
    }

    /// Like [`check`](Self::check), but also supports requirements that depend on the deployment:
    /// from now on, the client refuses to connect to a server that does not meet them. Call it
    /// before the first request. `lockkit::connect_with` does so.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if the backend lacks a capability, or if the client has already
    /// connected to a server that does not meet a requirement.
    pub fn enforce(&self, core: &Core) -> Result<()> {
        let mut capabilities = core.capabilities().clone();
        if capabilities.failover == Failover::IfSynchronous {
            capabilities.failover = Failover::Safe;
        }
        self.check(&capabilities)?;
        if self.required.contains(&Capability::FailoverSafe) {
            core.enforce_failover_safety()?;
        }
        Ok(())
    }

    /// Compares the requirements with what a backend provides on every deployment. Use
    /// [`enforce`](Self::enforce) with [`failover_safe`](Self::failover_safe).
    ///
    /// # Errors
    /// [`Error::Unsupported`], which names `distributed` if that is missing, and otherwise
    /// all missing capabilities.
    pub fn check(&self, capabilities: &Capabilities) -> Result<()> {
        let missing: Vec<String> = self
            .required
            .iter()
            .filter(|required| !capabilities.has(**required))
            .map(ToString::to_string)
            .collect();
        if missing.is_empty() {
            return Ok(());
        }
        // The remedy for this one is another store, whose other capabilities differ anyway.
        if self.required.contains(&Capability::Distributed) && !capabilities.distributed {
            return Err(Error::Unsupported(Failure::new(format!(
                "the locks of the backend `{}` apply to one machine only, but `distributed` is required; \
                 use the URL of a server",
                capabilities.name
            ))));
        }
        let strategy =
            capabilities.limited_strategy.map(|name| format!(" with the strategy `{name}`"));
        let missing = missing.join(", no ") + &strategy.unwrap_or_default();
        Err(Error::unsupported(capabilities.name, &missing))
    }
}
