//! The decisions of the `version` strategy, which uses optimistic concurrency control.
//!
//! An acquire attempt reads the key's row, then updates it on condition that its version is
//! unchanged. If no row is affected, another client won the race or the row was deleted. The row
//! outlives its claims because its version is the fencing token.

use std::time::Duration;

use lockkit_core::{Attempt, Holder, Mode, Token, Wake, Which};

use super::grant::Grant;

/// A snapshot of a key's row. It describes the latest claim, which may have ended.
#[derive(Debug)]
pub(crate) struct VersionRow {
    pub(crate) version: i64,
    pub(crate) is_held: bool,
    pub(crate) token: Option<Token>,
    pub(crate) label: Option<String>,
    pub(crate) held_for: Duration,
    pub(crate) expires_in: Duration,
}

impl VersionRow {
    pub(crate) fn into_holder(self) -> Option<Holder> {
        let mut holder = Holder::new(Mode::Exclusive);
        holder.fence = u64::try_from(self.version).ok();
        holder.token = self.token;
        holder.label = self.label;
        holder.held_for = Some(self.held_for);
        holder.expires_in = Some(self.expires_in);
        self.is_held.then_some(holder)
    }

    /// The result of an attempt that found this row held by another claim.
    pub(crate) fn into_busy(self, wake: Wake) -> Attempt {
        Attempt::Busy { wake, free_in: Some(self.expires_in), holder: self.into_holder() }
    }
}

/// What an attempt does after reading the row.
#[derive(Debug)]
pub(crate) enum Decision {
    /// The key has no row.
    Insert,
    /// The key is free, and its row has this version.
    Update(i64),
    /// An earlier request of this claim was granted this version, but the response was lost.
    Renew(i64),
    /// Another claim holds the key.
    Busy(VersionRow),
}

impl Decision {
    /// Decides the next step for the claim whose claim token is `token`.
    pub(crate) fn new(row: Option<VersionRow>, token: Token) -> Self {
        match row {
            None => Self::Insert,
            Some(row) if !row.is_held => Self::Update(row.version),
            Some(row) if row.token == Some(token) => Self::Renew(row.version),
            Some(row) => Self::Busy(row),
        }
    }
}

/// The claim token that a forced release of `which` must still find in the row. The version alone
/// does not identify it, because resuming a claim changes its token and keeps its version.
pub(crate) fn required_token(which: Which) -> Option<Token> {
    match which {
        Which::Token(token) => Some(token),
        _ => None,
    }
}

/// Converts the result of a conditional write. `grant` is `None` if the write matched no row. `wake`
/// notifies a waiter when to retry.
pub(crate) fn granted_or_busy(grant: Option<Grant>, wake: Wake) -> Attempt {
    grant.map_or(Attempt::Busy { wake, holder: None, free_in: None }, Grant::granted)
}
