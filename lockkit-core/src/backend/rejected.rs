//! A contender for a claim that the backend cannot store.

use std::time::Duration;

use async_trait::async_trait;

use super::{Attempt, BackendError, Contender, Outcome, Renewal, Resumption};
use crate::types::{Error, Released, Result, Stage, Token};

/// Returns a [`Contender`] whose attempts fail with `error`, without a request to the store.
pub fn rejected(error: &Error) -> Box<dyn Contender> {
    Box::new(Rejected(BackendError::from_error(error, Outcome::NotSent)))
}

#[derive(Debug)]
struct Rejected(BackendError<()>);

#[async_trait]
impl Contender for Rejected {
    async fn attempt(&mut self, _stage: Stage, _timeout: Duration) -> Result<Attempt> {
        Err(self.0.clone().into())
    }

    async fn resume(&mut self, _from: &[Token], _timeout: Duration) -> Result<Resumption> {
        Err(self.0.clone().into())
    }

    async fn renew(&mut self, _timeout: Duration) -> Result<Renewal> {
        Ok(Renewal::Gone)
    }

    async fn release(&mut self, _timeout: Duration) -> Result<Released> {
        Ok(Released::NotFound)
    }

    fn late_effects(&self) -> Duration {
        Duration::ZERO
    }
}
