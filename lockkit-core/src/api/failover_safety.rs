//! Enforces the requirement that held locks survive a failover, which depends on the deployment.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use super::Core;
use crate::types::{Error, Result};

#[derive(Debug, Default)]
pub(super) struct FailoverSafety {
    is_required: AtomicBool,
    /// The first failover risk that the backend reported.
    risk: OnceLock<Box<str>>,
}

/// # For backends: failover safety
impl Core {
    /// Whether [`Require::failover_safe`](crate::Require::failover_safe) is enforced on this
    /// client.
    pub fn requires_failover_safety(&self) -> bool {
        self.backend().0.failover_safety.is_required.load(Ordering::Acquire)
    }

    /// Reports that a failover of the server being connected to can lose held locks. `risk` names
    /// the cause and the remedy. It is a [warning](Self::warn) unless failover safety is required.
    ///
    /// # Errors
    /// [`Error::Unsupported`] if failover safety is required. The backend must not use the server.
    pub fn report_failover_risk(&self, risk: &str) -> Result<()> {
        self.check_failover_risk(risk)?;
        self.warn(risk);
        Ok(())
    }

    /// Fails if failover safety is required. Otherwise remembers `risk` for a later requirement.
    pub(super) fn check_failover_risk(&self, risk: &str) -> Result<()> {
        self.0.failover_safety.risk.get_or_init(|| risk.into());
        if self.requires_failover_safety() {
            let missing = format!("failover safety on this deployment: {risk}");
            return Err(Error::unsupported(self.capabilities().name, &missing));
        }
        Ok(())
    }

    pub(crate) fn enforce_failover_safety(&self) -> Result<()> {
        let backend = self.backend();
        let safety = &backend.0.failover_safety;
        safety.is_required.store(true, Ordering::Release);
        backend.parts().iter().try_for_each(Self::enforce_failover_safety)?;
        safety.risk.get().map_or(Ok(()), |risk| backend.check_failover_risk(risk))
    }
}
