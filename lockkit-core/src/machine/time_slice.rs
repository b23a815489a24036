//! Eventual fairness between clients, for stores that do not queue their waiters.
//!
//! Without a queue, a released key goes to whichever attempt arrives first, which is usually that
//! of the same one or two clients. Each client therefore limits itself to a *time slice* of a key.
//! Once the slice is used up, the client *yields*: it delays its attempts by a short *pause*, so
//! that another client can acquire the key first. This needs no request and no stored data, so it
//! also benefits waiters of other versions and libraries.
//!
//! A slice lasts about 10 ms on a contended key, and 250 ms if there is no sign of other clients.
//! Slices and pauses grow with the network latency and the hold time, up to 250 ms and 55 ms. The
//! client that had its turn longest ago usually goes next.

use std::time::Duration;

use crate::types::BootInstant;

/// The part of a pause that allows for scheduling delays in other clients.
const MIN_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// How much longer the releasing client pauses than waiters that also yield. It covers slow
/// notifications and about half of a fast poll interval.
const RELEASER_EXTRA: Duration = Duration::from_millis(5);

/// The length of a contended slice, in pauses. The key is idle for up to one pause per slice.
const PAUSES_PER_SLICE: u32 = 4;

/// The length of a slice if there is no sign of other clients.
const MAX_SLICE: Duration = Duration::from_millis(250);

/// The shortest time for which a client yields after its last release.
const MIN_YIELD_PERIOD: Duration = Duration::from_millis(300);

/// How long a waiter skips its pause after one that no other client made use of. The next pause then
/// shows whether it is still the only waiter.
const ONLY_WAITER_FOR: Duration = Duration::from_millis(100);

/// How one claim used its key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    /// The send time of the successful attempt.
    pub(super) attempted_at: BootInstant,
    /// The duration of the successful attempt.
    pub(super) round_trip: Duration,
    /// The time from that attempt to the release. For a permit, it is divided by the limit.
    pub(super) occupied: Duration,
    /// The send time of the last attempt that found the key held, possibly by the same client.
    pub(super) refused_at: Option<BootInstant>,
    /// How many releases it was notified of while it waited.
    pub(super) notifications: u32,
}

/// One client's recent use of one key.
#[derive(Debug, Clone)]
pub(crate) struct TimeSlice {
    /// The length of the slice in pauses, before it is capped at [`MAX_SLICE`].
    pauses: u32,
    used: Duration,
    /// When `used` reached the slice's length. A claim that is granted later starts a new one.
    used_up_at: Option<BootInstant>,
    /// The shortest round trip so far.
    round_trip: Duration,
    pause: Duration,
    /// How long the last claim occupied the key.
    occupied: Duration,
    released_at: BootInstant,
    /// Until when the client assumes that no other one waits beside it.
    only_waiter_until: BootInstant,
    /// Whether the client has used the key more than once.
    pub(crate) is_reused: bool,
}

impl TimeSlice {
    /// Starts a slice with a claim that is released at `now`.
    pub(crate) fn new(now: BootInstant, usage: Usage) -> Self {
        let mut slice = Self {
            pauses: u32::MAX,
            used: Duration::ZERO,
            used_up_at: None,
            round_trip: usage.round_trip,
            pause: MIN_PAUSE,
            occupied: Duration::ZERO,
            released_at: now,
            only_waiter_until: usage.attempted_at,
            is_reused: false,
        };
        slice.add(now, usage, usage.refused_at.is_some());
        slice
    }

    /// Records a further claim that is released at `now`.
    pub(crate) fn record(&mut self, now: BootInstant, usage: Usage) {
        if self.is_stale(usage.attempted_at) {
            *self = Self { is_reused: true, ..Self::new(now, usage) };
            return;
        }
        // Another client held the key if an attempt failed after this client's release, and the grant
        // came too late for that to be a race with the release itself.
        let free_at = self.yield_after_release().unwrap_or(self.released_at);
        let had_rival =
            usage.refused_at >= Some(self.released_at) && usage.attempted_at > free_at + self.pause;
        let has_paused = self.used_up_at.is_some() && usage.attempted_at >= self.only_waiter_until;
        if usage.notifications > 1 {
            self.only_waiter_until = now;
        } else if usage.notifications == 1 && has_paused && had_rival {
            // Any other waiter would have acquired the key during the pause.
            self.only_waiter_until = now + ONLY_WAITER_FOR;
        }
        if self.used_up_at.take_if(|at| usage.attempted_at >= *at).is_some() {
            self.pauses = self.pauses.saturating_mul(2);
            self.used = Duration::ZERO;
        }
        self.is_reused = true;
        self.add(now, usage, had_rival);
    }

    fn add(&mut self, now: BootInstant, usage: Usage, had_rival: bool) {
        self.round_trip = self.round_trip.min(usage.round_trip);
        // Another waiter needs about two round trips to be notified and to acquire. After a long
        // hold, a longer pause costs little and gives slower or polling waiters a chance.
        self.pause = (MIN_PAUSE + self.round_trip * 2 + usage.occupied / 32).min(MAX_PAUSE);
        if had_rival {
            self.pauses = PAUSES_PER_SLICE;
        }
        self.occupied = usage.occupied;
        self.used += usage.occupied;
        self.released_at = now;
        if self.used >= self.pause.saturating_mul(self.pauses).min(MAX_SLICE) {
            self.used_up_at.get_or_insert(now);
        }
    }

    /// Whether the slice no longer affects attempts at `now`.
    pub(crate) fn is_stale(&self, now: BootInstant) -> bool {
        now.since(self.released_at) >= self.yield_period()
    }

    /// How long after its last release the client yields. It spans many contended slices, so that
    /// every other waiter can have one.
    fn yield_period(&self) -> Duration {
        let slice = self.occupied.max(self.pause * PAUSES_PER_SLICE).min(self.used);
        MIN_YIELD_PERIOD.max(slice.min(MAX_SLICE) * 16)
    }

    /// The earliest time for an attempt after this client's own release, if it must yield. Later
    /// releases of permits do not postpone it; otherwise the semaphore would drain.
    pub(crate) fn yield_after_release(&self) -> Option<BootInstant> {
        self.used_up_at.map(|at| at + self.pause + RELEASER_EXTRA)
    }

    /// The earliest time for an attempt after a notification at `now`, if the client must yield.
    ///
    /// If all waiters yield, the one that has waited longest has the shortest delay.
    pub(crate) fn yield_after_notification(&self, now: BootInstant) -> Option<BootInstant> {
        self.used_up_at.filter(|_| !self.is_stale(now) && now >= self.only_waiter_until)?;
        let period = self.yield_period();
        let remaining = period.saturating_sub(now.since(self.released_at)).div_duration_f64(period);
        Some(now + self.pause.mul_f64(remaining))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// A client whose attempts and releases take no time.
    struct Client {
        now: BootInstant,
        slice: TimeSlice,
    }

    fn usage(attempted_at: BootInstant, held: Duration, was_busy: bool) -> Usage {
        let refused_at = was_busy.then_some(attempted_at);
        Usage {
            attempted_at,
            round_trip: Duration::ZERO,
            occupied: held,
            refused_at,
            notifications: 0,
        }
    }

    impl Client {
        fn new() -> Self {
            let now = BootInstant::from_nanos(1);
            Self { now, slice: TimeSlice::new(now, usage(now, Duration::ZERO, false)) }
        }

        fn hold(&mut self, held: Duration, was_busy: bool) {
            let attempted_at = self.now.max(self.slice.yield_after_release().unwrap_or(self.now));
            self.now = attempted_at + held;
            self.slice.record(self.now, usage(attempted_at, held, was_busy));
        }

        /// Holds the key for 5 ms at a time, and returns the number of grants until it must yield.
        fn use_slice(&mut self, was_busy: bool) -> u32 {
            let mut grants = 0;
            while grants == 0 || self.slice.yield_after_release().is_none() {
                self.hold(MS(5), was_busy);
                grants += 1;
            }
            grants
        }
    }

    #[test]
    fn a_client_without_rivals_yields_rarely_even_if_its_own_tasks_wait() {
        for was_busy in [false, true] {
            let mut client = Client::new();
            assert_eq!([(); 3].map(|()| client.use_slice(was_busy)), [50; 3]);
        }
    }

    #[test]
    fn a_late_grant_after_waiting_for_the_same_client_is_no_sign_of_a_rival() {
        let mut client = Client::new();
        let refused_at = Some(client.now);
        client.hold(MS(5), false);
        let late = Usage { refused_at, ..usage(client.now + MS(20), MS(20), false) };
        client.slice.record(client.now + MS(40), late);
        assert_eq!(client.slice.yield_after_release(), None);
    }

    #[test]
    fn a_rival_shortens_the_slice_until_it_is_gone() {
        let mut client = Client::new();
        client.use_slice(false);
        client.now = client.now + MS(20);
        assert_eq!(client.use_slice(true), 2);
        assert_eq!([(); 6].map(|()| client.use_slice(false)), [4, 7, 14, 28, 50, 50]);
    }

    #[test]
    fn occasional_use_does_not_accumulate() {
        let mut client = Client::new();
        for _ in 0..100 {
            client.now = client.now + MS(400);
            client.hold(MS(5), false);
            assert_eq!(client.slice.yield_after_release(), None);
        }
    }

    #[test]
    fn the_delay_shrinks_to_zero_as_the_client_waits() {
        let mut client = Client::new();
        client.now = client.now + MS(20);
        client.use_slice(true);
        let delay = |waited| {
            let now = client.now + MS(waited);
            client.slice.yield_after_notification(now).map(|until| until.since(now))
        };
        assert!(delay(0) > delay(150) && delay(150) > Some(Duration::ZERO));
        assert_eq!(delay(300), None);
    }

    #[test]
    fn the_only_waiter_rarely_pauses_and_one_of_several_always_does() {
        let pauses = |notifications| {
            let mut client = Client::new();
            let mut wait_and_hold = || {
                let notified_at = client.now + MS(20);
                let until = client.slice.yield_after_notification(notified_at);
                let usage = usage(until.unwrap_or(notified_at), MS(20), true);
                client.now = usage.attempted_at + MS(20);
                client.slice.record(client.now, Usage { notifications, ..usage });
                if until.is_some() { 'p' } else { '-' }
            };
            (0..10).map(|_| wait_and_hold()).collect::<String>()
        };
        assert_eq!(pauses(1), "-p--p--p--");
        assert_eq!(pauses(2), "-ppppppppp");
    }

    #[test]
    fn a_long_slice_of_short_holds_does_not_put_the_client_last_for_longer() {
        let mut client = Client::new();
        client.use_slice(false);
        assert!(client.slice.is_stale(client.now + MS(300)));
        client.hold(MS(100), true);
        assert!(!client.slice.is_stale(client.now + MS(1500)));
    }

    #[test]
    fn releases_of_older_permits_neither_end_nor_prolong_the_pause() {
        let mut client = Client::new();
        let granted_at = client.now;
        client.use_slice(false);
        let until = client.slice.yield_after_release();
        for step in 1..10 {
            client.slice.record(client.now + MS(2 * step), usage(granted_at, MS(5), false));
            assert_eq!(client.slice.yield_after_release(), until);
        }
    }
}
