//! The in-memory lock table. Every operation takes the current time as an argument.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::backend::{Bell, Claim, Wake, Watched};
use crate::types::{BootInstant, Error, Holder, Key, Mode, Result, Token, Which};
use crate::util::redact;

#[derive(Debug, Default)]
pub(super) struct Store {
    keys: HashMap<Key, Entry>,
    /// The last fencing token issued. It is shared by all keys, so that it survives their removal.
    fence: u64,
    pub(super) watermarks: HashMap<Key, u64>,
}

/// The state of one key.
#[derive(Debug, Default)]
struct Entry {
    held: Vec<Held>,
    /// The FIFO queue of a fair store. Otherwise, the writers that are waiting for readers.
    waiters: VecDeque<Waiter>,
    /// Notifies the waiters that are not registered in `waiters`.
    notifier: Bell,
}

struct Held {
    token: Token,
    mode: Mode,
    fence: u64,
    label: Option<Arc<str>>,
    since: BootInstant,
    expires: BootInstant,
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Held")
            .field("token", &self.token)
            .field("mode", &self.mode)
            .field("fence", &self.fence)
            .field("label", &self.label.as_deref().map(redact))
            .field("since", &self.since)
            .field("expires", &self.expires)
            .finish()
    }
}

#[derive(Debug)]
struct Waiter {
    token: Token,
    mode: Mode,
    expires: BootInstant,
    /// `true` for an entry in the FIFO queue, `false` for a writer-intent marker, which only blocks
    /// new readers.
    queued: bool,
    notifier: Bell,
}

/// How a claim waits when the key is busy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitPolicy {
    /// The claim does not wait and leaves nothing in the store.
    NoWait,
    /// Waiters have no order. A writer that waits for readers leaves an intent marker.
    Unordered,
    /// The claim joins the store's queue.
    Fifo,
}

/// How long a waiter stays registered without another attempt. By default, waiters poll at least
/// every 500 ms.
const WAITER_TTL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) enum AttemptResult {
    Granted { fence: u64 },
    Busy { wake: Wake, holder: Option<Holder>, free_in: Option<Duration> },
}

impl Store {
    /// Grants the claim if possible. Otherwise registers it as a waiter according to `policy`.
    pub(super) fn attempt(
        &mut self,
        claim: &Claim,
        policy: WaitPolicy,
        now: BootInstant,
    ) -> Result<AttemptResult> {
        let entry = self.keys.entry(claim.key.clone()).or_default();
        entry.purge(now);
        if let Some(held) = entry.held.iter_mut().find(|held| held.token == claim.token) {
            held.expires = now + claim.ttl;
            return Ok(AttemptResult::Granted { fence: held.fence });
        }
        if let Some(other) = entry.incompatible_mode(claim.mode) {
            self.remove_if_empty(&claim.key);
            return Err(Error::incompatible_modes(&claim.key, other, claim.mode));
        }
        if entry.can_grant(claim.token, claim.mode) {
            entry.waiters.retain(|w| w.token != claim.token);
            self.fence += 1;
            entry.held.push(Held {
                token: claim.token,
                mode: claim.mode,
                fence: self.fence,
                label: claim.label.clone(),
                since: now,
                expires: now + claim.ttl,
            });
            // Later waiters for a shared lock or a permit may now be eligible too.
            entry.notify_waiters();
            return Ok(AttemptResult::Granted { fence: self.fence });
        }
        let wake = entry.wait(claim, policy, now);
        Ok(AttemptResult::Busy { wake, holder: entry.holder(now), free_in: entry.free_in(now) })
    }

    /// Sets the expiry of a held claim. Returns `false` if the claim is not held.
    pub(super) fn extend(&mut self, claim: &Claim, until: BootInstant, now: BootInstant) -> bool {
        let Some(entry) = self.keys.get_mut(&claim.key) else { return false };
        let held = entry.held.iter_mut().find(|h| h.token == claim.token && h.expires > now);
        let Some(held) = held else { return false };
        if until < std::mem::replace(&mut held.expires, until) {
            entry.notify_waiters();
        }
        true
    }

    /// Gives the held claim with the token `from` to `claim`, and returns its fencing token.
    pub(super) fn resume(&mut self, claim: &Claim, from: Token, now: BootInstant) -> Option<u64> {
        let entry = self.keys.get_mut(&claim.key)?;
        let held = entry.held.iter_mut().find(|held| {
            [from, claim.token].contains(&held.token)
                && held.mode == claim.mode
                && held.expires > now
        })?;
        held.token = claim.token;
        held.label = claim.label.clone();
        held.expires = now + claim.ttl;
        let fence = held.fence;
        // The new TTL may be shorter.
        entry.notify_waiters();
        Some(fence)
    }

    pub(super) fn watch(&mut self, key: &Key, now: BootInstant) -> Watched {
        let holder = self.inspect(key, now);
        let wake = self.keys.get(key).map_or_else(Wake::never, |entry| entry.notifier.listen());
        Watched::of(holder, wake)
    }

    /// Removes the claim as a holder and as a waiter. Returns whether it was held.
    pub(super) fn release(&mut self, claim: &Claim, now: BootInstant) -> bool {
        self.remove(&claim.key, now, |held| held.token == claim.token, Some(claim.token))
    }

    pub(super) fn force_release(&mut self, key: &Key, which: Which, now: BootInstant) -> bool {
        let selected = |held: &Held| match which {
            Which::Whoever => true,
            Which::Fence(fence) => held.fence == fence,
            Which::Token(token) => held.token == token,
        };
        self.remove(key, now, selected, None)
    }

    pub(super) fn inspect(&mut self, key: &Key, now: BootInstant) -> Option<Holder> {
        let entry = self.keys.get_mut(key)?;
        entry.purge(now);
        let holder = entry.holder(now);
        self.remove_if_empty(key);
        holder
    }

    /// Returns up to `limit` sorted keys with `prefix`, starting at `from`, and whether each is
    /// held.
    pub(super) fn names(
        &self,
        prefix: &str,
        from: &[u8],
        limit: usize,
        now: BootInstant,
    ) -> Vec<(String, bool)> {
        let wanted =
            |key: &&Key| key.as_str().starts_with(prefix) && key.as_str().as_bytes() >= from;
        let mut keys: Vec<&Key> = self.keys.keys().filter(wanted).collect();
        keys.sort_unstable();
        let is_held = |key| self.keys[key].held.iter().any(|held| held.expires > now);
        keys.into_iter().take(limit).map(|key| (key.as_str().to_owned(), is_held(key))).collect()
    }

    #[cfg(feature = "testing")]
    pub(super) fn holders(&self, key: &Key, now: BootInstant) -> Vec<Token> {
        let held = self.keys.get(key).into_iter().flat_map(|entry| &entry.held);
        held.filter(|held| held.expires > now).map(|held| held.token).collect()
    }

    /// The number of holders and registered waiters.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn entries(&mut self, now: BootInstant) -> usize {
        self.keys.retain(|_, entry| {
            entry.purge(now);
            !entry.is_empty()
        });
        self.keys.values().map(|entry| entry.held.len() + entry.waiters.len()).sum()
    }

    fn remove(
        &mut self,
        key: &Key,
        now: BootInstant,
        selected: impl Fn(&Held) -> bool,
        waiter: Option<Token>,
    ) -> bool {
        // The entry usually ends up empty, and the key is then hashed only once.
        let Some((key, mut entry)) = self.keys.remove_entry(key) else { return false };
        entry.purge(now);
        let before = entry.held.len();
        entry.held.retain(|held| !selected(held));
        entry.waiters.retain(|w| Some(w.token) != waiter);
        let removed = entry.held.len() < before;
        entry.notify_waiters();
        if !entry.is_empty() {
            self.keys.insert(key, entry);
        }
        removed
    }

    fn remove_if_empty(&mut self, key: &Key) {
        if self.keys.get(key).is_some_and(Entry::is_empty) {
            self.keys.remove(key);
        }
    }
}

impl Entry {
    /// An entry with subscribers must be kept, or they would miss notifications.
    fn is_empty(&self) -> bool {
        self.held.is_empty() && self.waiters.is_empty() && self.notifier.listeners() == 0
    }

    fn purge(&mut self, now: BootInstant) {
        self.held.retain(|held| held.expires > now);
        self.waiters.retain(|waiter| waiter.expires > now);
    }

    fn incompatible_mode(&self, mode: Mode) -> Option<Mode> {
        let modes = self.held.iter().map(|h| h.mode).chain(self.waiters.iter().map(|w| w.mode));
        modes.into_iter().find(|other| !other.is_compatible(mode))
    }

    /// Whether the claim is compatible with the holders and the earlier waiters.
    fn can_grant(&self, token: Token, mode: Mode) -> bool {
        let mut ahead = self.waiters.iter().take_while(|w| w.queued && w.token != token);
        match mode {
            Mode::Exclusive => self.held.is_empty() && ahead.next().is_none(),
            Mode::Shared => {
                self.held.iter().all(|h| h.mode == Mode::Shared)
                    && ahead.all(|w| w.mode == Mode::Shared)
                    && !self.waiters.iter().any(|w| !w.queued && w.token != token)
            }
            Mode::Permit { limit } => {
                self.held.len() + ahead.count() < usize::try_from(limit.get()).unwrap_or(usize::MAX)
            }
        }
    }

    /// Adds or refreshes the claim's queue entry or intent marker, if it needs one, and subscribes
    /// it to notifications.
    fn wait(&mut self, claim: &Claim, policy: WaitPolicy, now: BootInstant) -> Wake {
        let among_readers =
            claim.mode == Mode::Exclusive && self.held.iter().all(|held| held.mode == Mode::Shared);
        let (queued, expires) = match policy {
            WaitPolicy::Fifo => (true, now + WAITER_TTL.max(claim.ttl)),
            WaitPolicy::Unordered if among_readers => (false, now + WAITER_TTL),
            WaitPolicy::Unordered | WaitPolicy::NoWait => return self.notifier.listen(),
        };
        if let Some(own) = self.waiters.iter_mut().find(|w| w.token == claim.token) {
            own.expires = expires;
            return own.notifier.listen();
        }
        let notifier = Bell::new();
        let wake = notifier.listen();
        let token = claim.token;
        let mode = claim.mode;
        self.waiters.push_back(Waiter { token, mode, expires, queued, notifier });
        wake
    }

    /// Notifies all unordered waiters, and the queued waiters that can now acquire the lock.
    fn notify_waiters(&self) {
        self.notifier.ring();
        for waiter in &self.waiters {
            if !waiter.queued || self.can_grant(waiter.token, waiter.mode) {
                waiter.notifier.ring();
            }
        }
    }

    fn holder(&self, now: BootInstant) -> Option<Holder> {
        let first = self.held.iter().min_by_key(|held| held.since)?;
        let mut holder = Holder::new(first.mode);
        holder.fence = Some(first.fence);
        holder.token = Some(first.token);
        holder.label = first.label.as_deref().map(str::to_owned);
        holder.held_for = Some(now.since(first.since));
        holder.expires_in = self.held.iter().map(|held| held.expires.since(now)).max();
        holder.holders = self.held.len();
        let queued = self.waiters.iter().filter(|w| w.queued).count();
        holder.waiting = (queued > 0).then_some(queued);
        Some(holder)
    }

    /// The time until the first holder or waiter expires. Any earlier change sends a notification.
    fn free_in(&self, now: BootInstant) -> Option<Duration> {
        let held = self.held.iter().map(|h| h.expires);
        let waiters = self.waiters.iter().map(|w| w.expires);
        held.chain(waiters).min().map(|at| at.since(now))
    }
}

#[cfg(test)]
mod tests;
