//! Starts claims, until the client is closed.

use std::sync::Arc;
use std::time::Duration;

use super::fence_order::FenceFloor;
use super::reentry::ExplicitOptions;
use super::weakened::Expectation;
use super::{Acquire, Core, resolve};
use crate::backend::{Claim, Contender};
use crate::driver::LiveClaim;
use crate::types::{Request, Ticket};

/// # For wrappers: starting claims
impl Core {
    /// Acquires the lock that `request` describes, using the [`Contender`] that `contend` creates.
    ///
    /// The returned future sends nothing until polled, and borrows neither the backend nor the
    /// request.
    ///
    /// # Errors
    /// Same as [`LockExt::acquire`](crate::LockExt::acquire).
    ///
    /// # Cancel safety
    /// Same as [`LockExt::acquire`](crate::LockExt::acquire).
    pub fn acquire(
        &self,
        request: Request,
        contend: impl FnOnce(Claim) -> Box<dyn Contender>,
    ) -> Acquire {
        self.start_claim(request, None, contend)
    }

    /// With a `ticket`, the claim resumes the detached claim that it describes.
    pub(super) fn start_claim(
        &self,
        request: Request,
        ticket: Option<Ticket>,
        contend: impl FnOnce(Claim) -> Box<dyn Contender>,
    ) -> Acquire {
        let settings = self.settings();
        let explicit = ExplicitOptions::of(&request);
        let outlasts_close = request.outlasts_close;
        let (claim, mut options) = match resolve::resolve(request, self) {
            Ok(resolved) => resolved,
            Err(invalid) => return Acquire::invalid(invalid),
        };
        options.connect_timeout = self.connect_timeout();
        options.resumes = ticket.is_some();
        let contender = contend(Claim { owner: options.stored_owner.clone(), ..claim.clone() });

        let mut floor = FenceFloor::new(self, &claim.key, claim.token);
        if options.resumes || options.stored_owner.is_some() {
            floor = floor.unchecked();
        }
        let expectation = Expectation::of(self, &options);

        let client = Arc::clone(self.client());
        let live = LiveClaim::new(client, claim, options, contender, settings.fence_offset, ticket);
        if outlasts_close {
            live.outlast_close();
        }
        Acquire::new(live, floor, expectation, explicit)
    }

    /// Marks the start of a call that may acquire `request` later, or several times. Like a single
    /// acquire, such a call continues if the client is closed from now on.
    pub(crate) fn begin_call(&self, request: &mut Request) {
        request.outlasts_close = !self.0.client.is_closed();
    }

    /// Rejects new claims, ends campaigns and waits up to `deadline` for background cleanup. Returns
    /// whether the cleanup finished. See [`LockExt::close`](crate::LockExt::close).
    ///
    /// # Cancel safety
    /// Cancel-safe. The client remains closed.
    pub async fn close(&self, deadline: Duration) -> bool {
        self.0.client.close();
        let end = self.scheduler().now() + deadline;
        // A candidate that withdraws may have to leave the store's queue.
        self.0.client.campaigns.idle(self.scheduler(), end).await
            && self.cleanups().idle(self.scheduler(), end).await
    }
}
