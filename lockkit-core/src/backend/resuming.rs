//! Presents the takeover of a detached claim to the engine as an acquire attempt.

use std::time::Duration;

use async_trait::async_trait;

use super::{Attempt, Contender, Renewal, Resumption};
use crate::types::{Error, LossReason, Lost, Released, Result, Stage, Ticket, Token};

/// A contender whose attempts resume `ticket`.
#[derive(Debug)]
pub(crate) struct Resuming {
    pub(crate) inner: Box<dyn Contender>,
    pub(crate) ticket: Ticket,
}

#[async_trait]
impl Contender for Resuming {
    async fn attempt(&mut self, _stage: Stage, timeout: Duration) -> Result<Attempt> {
        match self.inner.resume(&self.ticket.tokens, timeout).await? {
            Resumption::Resumed { fence, lease } => Ok(Attempt::Granted { fence, lease }),
            // An error, unlike a busy key, is followed by a release. That undoes a takeover that
            // succeeded on only some of several servers.
            Resumption::Gone => {
                Err(Error::Lost(Lost::new(self.ticket.key.clone(), LossReason::Gone)))
            }
        }
    }

    async fn renew(&mut self, timeout: Duration) -> Result<Renewal> {
        self.inner.renew(timeout).await
    }

    async fn release(&mut self, timeout: Duration) -> Result<Released> {
        self.inner.release(timeout).await
    }

    fn late_effects(&self) -> Duration {
        self.inner.late_effects()
    }

    async fn linger(&mut self, remaining: Duration, timeout: Duration) -> Result<Option<Released>> {
        self.inner.linger(remaining, timeout).await
    }

    fn stored_tokens(&self) -> Vec<Token> {
        self.inner.stored_tokens()
    }
}
