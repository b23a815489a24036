//! The caller's side of extending and detaching a held claim.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{ClaimHandle, LiveClaim};
use crate::machine::Input;
use crate::runtime::background;
use crate::types::{Capability, Error, Result, Ticket};

impl LiveClaim {
    /// Requests a renewal, and waits up to `op_timeout` for the result.
    pub(crate) async fn extend(self: &Arc<Self>) -> Result<()> {
        background::get_or_start()?;
        let (requested, op_timeout) = self.update(|state, now| {
            state.machine.handle(now, Input::Extend);
            (now, state.machine.options().op_timeout)
        });
        let result =
            self.wait_for(requested + op_timeout, |machine| machine.extension_result(requested));
        result.await.unwrap_or_else(|| Err(self.state.lock().machine.extension_pending_error()))
    }

    fn check_detachable(&self) -> Result<()> {
        if !self.client.can_detach {
            return Err(Error::unsupported(self.client.backend, &Capability::Detach.to_string()));
        }
        let options = self.state.lock().machine.options().clone();
        if self.claim.owner.is_some() || !options.min_hold.is_zero() || options.max_hold.is_some() {
            return Err(Error::configuration(format!(
                "cannot detach `{}`: a ticket cannot carry an `owner`, `min_hold` or `max_hold`",
                self.claim.key
            )));
        }
        Ok(())
    }
}

impl ClaimHandle {
    /// Leaves the claim in the store for one more TTL, and returns its ticket.
    pub(crate) async fn detach(&self) -> Result<Ticket> {
        let live = &self.live;
        live.check_detachable()?;
        background::get_or_start()?;
        let stored = live.contender.lock().await.as_ref().map(|c| c.stored_tokens());
        self.ensure_held()?;
        // Only a used claim lingers.
        live.used.store(true, Ordering::Release);
        live.handle(Input::Detach);
        self.release().await?;
        Ok(Ticket {
            backend: live.client.backend.to_owned(),
            key: live.claim.key.clone(),
            mode: live.claim.mode,
            ttl: live.claim.ttl,
            tokens: stored.filter(|s| !s.is_empty()).unwrap_or_else(|| vec![live.claim.token]),
        })
    }
}
