//! A contender for a claim that the backend cannot store.

use std::time::Duration;

use super::{
    Attempt, BackendError, Claim, ClaimOps, Contender, Deadline, Outcome, Renewal, Resumption,
};
use crate::types::{Error, Released, Result, Stage, Token};

/// Returns a [`Contender`] whose attempts fail with `error`, without a request to the store.
pub fn rejected(claim: Claim, error: &Error) -> Box<dyn Contender> {
    Rejected { claim, error: BackendError::from_error(error, Outcome::NotSent) }.into_contender()
}

struct Rejected {
    claim: Claim,
    error: BackendError<()>,
}

impl ClaimOps for Rejected {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, _: Stage, _: Deadline) -> Result<Attempt> {
        Err(self.error.clone().into())
    }

    async fn resume(&mut self, _: &[Token], _: Deadline) -> Result<Resumption> {
        Err(self.error.clone().into())
    }

    async fn renew(&mut self, _: Deadline) -> Result<Renewal> {
        Ok(Renewal::Gone)
    }

    async fn release(&mut self, _: Deadline) -> Result<Released> {
        Ok(Released::NotFound)
    }

    fn late_effects(&self) -> Duration {
        Duration::ZERO
    }
}
