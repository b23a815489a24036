//! The intervals at which a waiter polls the store.
//!
//! They grow from `poll_min` to `poll_max`. A client that others overtake polls faster for a while.
//! A waiter whose notifications work goes *quiet* after 3 s, and then polls about every half TTL, at
//! intervals of up to 18 s. On a FIFO store, the waiters behind the client's first are quiet at once.
//! An explicit `poll_max` or a limit on attempts turns that off. Every waiter also polls when the
//! holder's lease would expire, and when its entry in the store needs a refresh.

use std::time::Duration;

use crate::machine::timing::{DEFAULT_POLL_MAX, DEFAULT_POLL_MIN, TICK};
use crate::machine::{Busy, NEVER, Options};
use crate::types::{BootInstant, Mode, Token};
use crate::util::Backoff;

/// The longest poll interval of a writer that waits for readers. In a store without a queue, each
/// attempt refreshes an intent marker that blocks new readers for two seconds.
const WRITER_POLL: Duration = Duration::from_millis(600);

/// The interval over which waiters spread their attempts after a holder's lease expires.
const EXPIRY_JITTER: Duration = Duration::from_millis(8);

/// A client that is still overtaken after this long is *starving*, and polls at the highest rate.
const STARVING_AFTER: Duration = Duration::from_millis(450);

/// A client that is still overtaken after this many round trips has lost several races.
const LOSING_AFTER_ROUND_TRIPS: u32 = 32;

/// The ratio of the configured minimum interval to that of a starving waiter.
const MAX_SPEED_UP: f64 = 20.0;

/// After this long, a waiter relies on its release notification.
const QUIET_AFTER: Duration = Duration::from_secs(3);

/// The poll interval of such a waiter. A lost notification then delays it less than a crashed holder
/// would.
pub(crate) fn quiet_interval(ttl: Duration, random: f64) -> Duration {
    ttl.min(Duration::from_secs(30)).mul_f64(0.5 + random / 10.0)
}

/// What the store's refusals have shown since the client's last grant.
#[derive(Debug)]
pub(super) struct HolderHistory {
    /// When another client was first found to hold the key.
    pub(super) rival_since: Option<BootInstant>,
    /// Whether a notification has arrived since the latest refusal.
    pub(super) is_notified: bool,
    /// When a refusal last described the holder, or showed that there was none.
    seen_at: Option<BootInstant>,
    holder: Option<Token>,
    /// When the key was last seen to change hands.
    pub(super) holder_since: BootInstant,
}

impl HolderHistory {
    pub(super) fn new(now: BootInstant) -> Self {
        Self {
            rival_since: None,
            is_notified: false,
            seen_at: None,
            holder: None,
            holder_since: now,
        }
    }

    /// How long the key had had its holder at the latest refusal.
    pub(super) fn held_for(&self) -> Duration {
        self.seen_at.map_or(Duration::ZERO, |at| at.since(self.holder_since))
    }

    /// Returns `Some` if the key has passed to another holder in a way that polls could have prevented.
    pub(super) fn record(&mut self, now: BootInstant, busy: &Busy) -> Option<Overtaken> {
        let holder = busy.holder.as_ref().and_then(|holder| holder.token);
        let previous = std::mem::replace(&mut self.holder, holder);
        let was_notified = std::mem::take(&mut self.is_notified);
        self.seen_at = Some(now);
        if busy.holder.is_none() && previous.is_none() {
            self.holder_since = now;
        }
        if holder == previous {
            return None;
        }

        // A race that starts with a notification is always won by the releasing client, or by the
        // nearest one. A poll can arrive between two brief holds.
        let was_brief =
            now.since(std::mem::replace(&mut self.holder_since, now)) < DEFAULT_POLL_MIN;
        let waited = now.since(self.rival_since?);
        if !was_notified || was_brief { Some(Overtaken { waited, was_notified }) } else { None }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Overtaken {
    /// How long other clients have had the key.
    waited: Duration,
    was_notified: bool,
}

/// A refusal, with the circumstances of its waiter.
pub(super) struct Refusal<'a> {
    pub(super) busy: &'a Busy,
    /// Whether only the next attempt requests notifications.
    pub(super) subscribes: bool,
    /// Whether no earlier waiter of the client has a turn.
    pub(super) is_first: bool,
    pub(super) overtaken: Option<Overtaken>,
    pub(super) arrived: BootInstant,
    pub(super) deadline: BootInstant,
}

impl Refusal<'_> {
    /// The time of the next attempt if the waiter has no turn, but may be blocking those that have.
    pub(super) fn blocker_poll_at(&self, now: BootInstant, options: &Options) -> BootInstant {
        if !self.busy.blocks_others {
            return NEVER;
        }
        if self.subscribes {
            return now;
        }
        // It is notified directly. The interval is long, because every waiter of a client may poll.
        now + self.busy.free_in.unwrap_or(Duration::MAX).min(options.poll.1 * 2) + TICK
    }
}

#[derive(Debug)]
pub(super) struct PollSchedule {
    /// The configured intervals.
    backoff: Backoff,
    min: Duration,
    /// The mean of the next interval, if that is below `min`.
    fast: Duration,
    /// Whether the waiter is quiet because an earlier one polls.
    is_following: bool,
    pub(super) rng: fastrand::Rng,
}

impl PollSchedule {
    pub(super) fn new((min, max): (Duration, Duration), rng: fastrand::Rng) -> Self {
        Self { backoff: Backoff::between(min, max), min, fast: min, is_following: false, rng }
    }

    /// The time of the next attempt, if the waiter has a turn and is not notified.
    pub(super) fn poll_at(
        &mut self,
        now: BootInstant,
        refusal: &Refusal<'_>,
        options: &Options,
    ) -> BootInstant {
        if refusal.subscribes {
            return now;
        }

        let Busy { holder, notifies, .. } = refusal.busy;
        let mut free_in = refusal.busy.free_in;
        let has_readers = holder.as_ref().is_some_and(|holder| holder.mode == Mode::Shared);
        if has_readers && options.mode == Mode::Exclusive && !options.store_has_queue {
            free_in = Some(free_in.unwrap_or(WRITER_POLL).min(WRITER_POLL));
        }
        if let Some(Overtaken { waited, was_notified }) = refusal.overtaken
            && (!was_notified || waited >= STARVING_AFTER)
        {
            self.speed_up(waited);
        }

        let random = self.rng.f64();
        let quiet = quiet_interval(options.ttl, random);
        let may_be_quiet = *notifies && options.may_go_quiet && options.attempts.is_none();
        self.is_following = may_be_quiet && !refusal.is_first;
        let at_least = if self.is_following {
            quiet
        } else if may_be_quiet && now.since(refusal.arrived) >= QUIET_AFTER {
            // The poll must still make up for a lost notification before the caller's timeout.
            quiet.min(refusal.deadline.since(now) / 2)
        } else {
            Duration::ZERO
        };
        now + self.next_delay(at_least, free_in, random)
    }

    /// The time of an attempt that takes the place of the next notification, if the waiter keeps losing.
    /// Notifications arrive in step with the holders, so a waiter that loses one race would lose all.
    pub(super) fn out_of_step_at(
        &mut self,
        now: BootInstant,
        refusal: &Refusal<'_>,
        round_trip: Duration,
    ) -> Option<BootInstant> {
        if refusal.overtaken?.waited < round_trip * LOSING_AFTER_ROUND_TRIPS {
            return None;
        }
        Some(now + round_trip.mul_f64(2.0 * self.rng.f64()))
    }

    /// Returns the time of the next poll, if the waiter has relied on an earlier one until now.
    pub(super) fn on_becoming_first(&mut self, now: BootInstant) -> Option<BootInstant> {
        std::mem::take(&mut self.is_following).then(|| now + DEFAULT_POLL_MAX)
    }

    /// When a waiter without a turn checks whether its owner holds the key through another client.
    pub(super) fn reentry_at(
        &mut self,
        now: BootInstant,
        deadline: BootInstant,
        options: &Options,
    ) -> BootInstant {
        if options.stored_owner.is_none() {
            return NEVER;
        }
        let delay = self.backoff.next_delay_with(self.rng.f64());
        now + delay.min(deadline.since(now) / 2).max(Duration::from_millis(5))
    }

    /// Shortens the next intervals, because the key changes holders between polls. They then
    /// double until they reach the configured minimum. The rate grows with the square of the time
    /// `waited`, so that the longest waiter is the most likely to find the key free.
    ///
    /// Without this, a client can wait for over a second on a store that sends no notifications.
    fn speed_up(&mut self, waited: Duration) {
        let factor = MAX_SPEED_UP * waited.div_duration_f64(STARVING_AFTER).powi(2);
        self.fast = self.min.div_f64(factor.clamp(1.0, MAX_SPEED_UP)).max(TICK);
    }

    /// The next interval, for `random` in `0.0..1.0`. It is `at_least` that long, unless the client was
    /// overtaken, or the holder's lease expires sooner, in `free_in`.
    fn next_delay(
        &mut self,
        at_least: Duration,
        free_in: Option<Duration>,
        random: f64,
    ) -> Duration {
        let interval = if self.fast < self.min {
            let mean = self.fast;
            self.fast *= 2;
            mean.mul_f64(0.5 + random)
        } else {
            self.backoff.next_delay_with(random).max(at_least)
        };
        match free_in {
            Some(free_in) if free_in < interval => free_in + TICK + EXPIRY_JITTER.mul_f64(random),
            _ => interval,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    fn schedule() -> PollSchedule {
        PollSchedule::new((MS(100), MS(500)), fastrand::Rng::with_seed(0))
    }

    proptest! {
        #[test]
        fn a_waiter_polls_soon_after_an_expiry(free_in in 0_u64..100, random in 0.0_f64..1.0) {
            let delay = schedule().next_delay(MS(15_000), Some(MS(free_in)), random);
            prop_assert!(delay > MS(free_in) && delay <= MS(free_in + 9));
        }
    }

    #[test]
    fn fast_polling_returns_to_the_configured_intervals() {
        let delays_after = |waited| {
            let mut schedule = schedule();
            schedule.speed_up(MS(waited));
            [(); 6].map(|()| schedule.next_delay(Duration::ZERO, None, 0.5).as_millis())
        };
        assert_eq!(delays_after(10_000), [5, 10, 20, 40, 80, 125]);
        assert_eq!(delays_after(225)[..4], [20, 40, 80, 125]);
        assert_eq!(delays_after(0)[0], 125);
    }
}
