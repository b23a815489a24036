//! The plain data that a claim's state machine exchanges with the queue of its key.

use std::sync::Arc;

use super::{Link, Usage};
use crate::machine::{Busy, NEVER};
use crate::types::{BootInstant, Error, Holder, Mode, Token};

/// What a claim means for the client's other claims on its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Acquiring,
    /// It keeps the key, for a guard, `min_hold` or a ticket.
    Holding,
    /// It may have the key, and is about to free it.
    Releasing(Progress),
    /// It is removing what a refused or lost claim may have left in the store.
    CleaningUp,
    Gone,
}

/// How far a release has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It waits for admission, or for the claim's previous request.
    Unsent,
    Sent(BootInstant),
    /// A request has failed, so the claim may or may not be in the store.
    InDoubt,
}

/// An occurrence that a claim's [`Role`] does not show.
#[derive(Debug)]
pub(crate) enum Report {
    /// The key was busy. If the claim `subscribes`, only its next attempt requests notifications.
    Refused { busy: Box<Busy>, subscribes: bool, link: Option<Link> },
    /// The request failed, or was not sent.
    Failed { retry_at: BootInstant, error: Arc<Error> },
    /// The backend has not let the claim start as a follower.
    NotFollowed,
    /// The claim was granted out of order, and must be withdrawn.
    Declined,
    /// The claim has left the store's queue.
    Withdrawn,
    /// The caller has stopped waiting.
    GaveUp { was_dropped: bool },
    /// The last guard has ended.
    Used(Usage),
}

/// The queue's decision about a claim's next attempt.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NextAttempt {
    /// When the attempt is due.
    pub(crate) at: BootInstant,
    pub(crate) action: Action,
    pub(crate) prospect: Prospect,
    /// Whether a conflicting claim of this client holds the key, or the claim waits for a turn.
    pub(crate) is_blocked: bool,
    /// Set if the attempt would be *early*: sent during a conflicting release of the same client.
    pub(crate) overlap: Option<Overlap>,
    /// When the claim must be synchronized again, because its attempt then counts as stalled, or its client
    /// may take a place.
    pub(crate) stalls_at: BootInstant,
}

/// What a waiting claim does when it is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Attempt,
    /// Its attempt may also store it behind the claims of its client, although the store has no queue.
    Join,
    /// It starts without a request, because its [predecessor](super::chain) has been released.
    Follow,
    /// It leaves the store's queue, and its caller goes on waiting in the client.
    Withdraw,
}

/// The releases that were pending when an attempt was sent.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Overlap {
    One(Token),
    Several,
}

impl Overlap {
    /// Whether they can be the cause of a refusal that names this `holder`.
    pub(crate) fn explains(self, holder: Option<&Holder>) -> bool {
        match (self, holder) {
            (Self::One(own), Some(Holder { mode: Mode::Exclusive, token: Some(token), .. })) => {
                own == *token
            }
            _ => true,
        }
    }
}

/// How likely an attempt is to succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Prospect {
    /// Nothing suggests that the key has become free.
    Poll,
    /// The key has been released, but other clients may be competing for it.
    Race,
    /// The key should be free, so the attempt need not read or subscribe first.
    Free,
}

impl NextAttempt {
    /// The attempt of a claim that no other one delays.
    pub(crate) fn at(at: BootInstant) -> Self {
        Self {
            at,
            action: Action::Attempt,
            prospect: Prospect::Free,
            is_blocked: false,
            overlap: None,
            stalls_at: NEVER,
        }
    }
}
