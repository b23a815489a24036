//! Whether the server may store a claim in its client's chain, which `join_chain.lua` describes.
//!
//! An ordinary attempt reports a grant whenever it finds its own claim, even behind the holder. Every
//! attempt of a claim that may be in the chain therefore joins it.

use lockkit_core::{BootInstant, Token};

#[derive(Debug, Default)]
pub(super) struct Membership {
    /// Whether the engine has asked for the next attempt to join.
    is_requested: bool,
    /// The stored owner of the chain, which is the ID of the claim's client.
    owner: Option<Token>,
    may_be_stored: bool,
    /// The number of attempts that may still join, because they are unacknowledged.
    in_doubt: u32,
    /// The fencing token of a follower, and the send time of the attempt that has stored it.
    pub(super) place: Option<(u64, BootInstant)>,
}

impl Membership {
    pub(super) fn request(&mut self, client: Token) {
        self.is_requested = true;
        self.owner = Some(client);
    }

    pub(super) fn owner(&self) -> Option<Token> {
        self.owner
    }

    pub(super) fn may_be_stored(&self) -> bool {
        self.may_be_stored
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.in_doubt > 0
    }

    /// Returns the owner of the chain, if the attempt joins it.
    pub(super) fn begin_attempt(&mut self) -> Option<Token> {
        self.may_be_stored |= std::mem::take(&mut self.is_requested);
        self.in_doubt = self.in_doubt.saturating_add(self.may_be_stored.into());
        self.place = None;
        if self.may_be_stored { self.owner } else { None }
    }

    pub(super) fn on_response(&mut self, sent_twice: bool) {
        if self.may_be_stored && !sent_twice {
            self.in_doubt -= 1;
        }
    }

    /// Records that the server does not have the claim.
    pub(super) fn on_absence(&mut self) {
        self.may_be_stored = self.is_in_doubt();
        self.place = None;
    }
}
