//! The client's own claims that hold a key or are releasing it.
//!
//! A waiter's attempt follows right behind the release that it needs, without waiting for the response.
//! A hand-over within the client then takes one round trip. If such an *early* attempt is refused, that
//! proves nothing, and it is repeated.
//!
//! An attempt that could count or succeed because it is early waits for the response instead. That wait is
//! limited if the release fails, because it may have taken effect.
//!
//! A claim that is already stored behind the released one needs no attempt. See [`chain`](super::chain).

use std::collections::BTreeMap;
use std::time::Duration;

use super::{ClaimId, NextAttempt, Overlap, Progress, Role, stall_limit};
use crate::machine::{Machine, NEVER, Options};
use crate::types::{BootInstant, Mode, Owner, Token};

/// The attempt may use another connection, so the release gets this fraction of a round trip as a
/// head start.
const HEAD_START_DIVISOR: u32 = 20;

/// The head start that a slow attempt has caused shrinks by this fraction with each later one.
const HEAD_START_DECAY: u32 = 32;

#[derive(Debug)]
pub(super) struct OwnClaims<T> {
    head_start: Duration,
    holders: Vec<Holder<T>>,
    releases: Vec<Release>,
    /// The claims whose attempts depend on `releases`.
    delayed: BTreeMap<ClaimId, T>,
}

#[derive(Debug)]
struct Holder<T> {
    id: ClaimId,
    mode: Mode,
    handle: T,
}

#[derive(Debug)]
struct Release {
    id: ClaimId,
    mode: Mode,
    token: Token,
    stored_owner: Option<Owner>,
    began: BootInstant,
    progress: Progress,
}

/// How many claims in this mode can hold a key together.
pub(super) fn capacity(mode: Mode) -> usize {
    match mode {
        Mode::Exclusive => 1,
        Mode::Shared => usize::MAX,
        Mode::Permit { limit } => usize::try_from(limit.get()).unwrap_or(usize::MAX),
    }
}

impl<T> Default for OwnClaims<T> {
    fn default() -> Self {
        Self {
            head_start: Duration::ZERO,
            holders: Vec::new(),
            releases: Vec::new(),
            delayed: BTreeMap::new(),
        }
    }
}

impl<T> OwnClaims<T> {
    pub(super) fn update(
        &mut self,
        now: BootInstant,
        id: ClaimId,
        previous: Role,
        role: Role,
        options: &Options,
        handle: impl Fn() -> T,
    ) {
        if previous == Role::Holding {
            self.holders.retain(|holder| holder.id != id);
        }
        let index = self.releases.iter().position(|release| release.id == id);
        let began = index.map_or(now, |index| self.releases.swap_remove(index).began);

        let mode = options.mode;
        match role {
            Role::Holding => self.holders.push(Holder { id, mode, handle: handle() }),
            Role::Releasing(progress) => {
                let stored_owner = options.stored_owner.clone();
                self.releases.push(Release {
                    id,
                    mode,
                    token: options.token,
                    stored_owner,
                    began,
                    progress,
                });
            }
            Role::Acquiring | Role::CleaningUp | Role::Gone => {}
        }
    }

    /// An attempt that has overtaken a release is slow, because an SQL backend repeats it. The head start
    /// therefore follows the slowest recent attempt, up to three times its usual length.
    pub(super) fn on_attempt(&mut self, took: Duration) {
        let usual = took / HEAD_START_DIVISOR;
        self.head_start =
            (self.head_start - self.head_start / HEAD_START_DECAY).clamp(usual, usual * 3);
    }

    pub(super) fn wake_delayed(&mut self, woken: &mut Vec<T>) {
        while let Some((_, handle)) = self.delayed.pop_first() {
            woken.push(handle);
        }
    }

    pub(super) fn holders(&self) -> impl Iterator<Item = &T> {
        self.holders.iter().map(|holder| &holder.handle)
    }

    /// How many claims hold the key or are releasing it.
    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.holders.len() + self.releases.len()).unwrap_or(u32::MAX)
    }

    /// How many more claims in `mode` could hold the key beside the client's holders.
    pub(super) fn room(&self, mode: Mode) -> usize {
        if self.holders.first().is_some_and(|holder| holder.mode != mode) {
            return 0;
        }
        capacity(mode).saturating_sub(self.holders.len())
    }

    /// Whether no other client can hold the key now.
    pub(super) fn has_whole_key(&self) -> bool {
        self.holders.first().is_some_and(|holder| self.room(holder.mode) == 0)
    }

    fn releases_for(&self, mode: Mode) -> impl Iterator<Item = &Release> {
        self.releases.iter().filter(move |release| mode != Mode::Shared || release.mode != mode)
    }

    pub(super) fn is_releasing_for(&self, mode: Mode) -> bool {
        self.releases_for(mode).next().is_some()
    }

    /// Whether the client's own claims are enough to make the store refuse one of `attempts` in `mode`.
    pub(super) fn explains_refusal(&self, mode: Mode, attempts: usize) -> bool {
        self.releases_for(mode).any(|release| release.mode != mode)
            || self.releases_for(mode).count() + attempts > self.room(mode)
    }

    /// Adjusts `next_attempt` to the pending releases. Those that began after the attempt was due do not
    /// count, or a steady stream of them would postpone it forever.
    pub(super) fn after_releases(
        &mut self,
        id: ClaimId,
        mut next_attempt: NextAttempt,
        machine: &Machine,
        handle: impl Fn() -> T,
    ) -> NextAttempt {
        let options = machine.options();
        if self.room(options.mode) == 0 {
            return next_attempt;
        }

        let due = next_attempt.at;
        let is_needed = self.explains_refusal(options.mode, 1);
        for release in self.releases_for(options.mode).filter(|release| release.began <= due) {
            next_attempt.overlap = Some(if next_attempt.overlap.is_none() {
                Overlap::One(release.token)
            } else {
                Overlap::Several
            });
            if options.is_try() && machine.history.overlap.is_some() {
                next_attempt.at = NEVER;
            } else if is_needed {
                next_attempt.at =
                    next_attempt.at.max(release.delays_until(due, machine, self.head_start));
            }
        }
        if next_attempt.at > due {
            self.delayed.entry(id).or_insert_with(handle);
        }
        next_attempt
    }
}

impl Release {
    /// The earliest time for an attempt that is `due`, while this release is pending.
    fn delays_until(
        &self,
        due: BootInstant,
        machine: &Machine,
        head_start: Duration,
    ) -> BootInstant {
        let options = machine.options();
        // The store would let the owner re-enter, with the old fencing token.
        if self.stored_owner.is_some() && self.stored_owner == options.stored_owner {
            return if self.progress == Progress::InDoubt {
                due + options.op_timeout
            } else {
                NEVER
            };
        }

        let may_overlap =
            !options.is_try() && options.attempts.is_none() && !options.is_held_by_connection;
        // The attempt takes a place behind the released claim.
        if options.store_has_queue && may_overlap {
            return due;
        }
        match self.progress {
            Progress::Unsent => self.began + stall_limit(options),
            // A new caller sends its attempt from its own task, which saves two thread switches.
            Progress::Sent(sent) if may_overlap && sent <= machine.history.started => due,
            Progress::Sent(sent) if may_overlap => sent + head_start,
            Progress::Sent(_) => due + options.op_timeout,
            Progress::InDoubt => due,
        }
    }
}
