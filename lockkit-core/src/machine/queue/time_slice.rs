//! Eventual fairness between clients, for stores that do not queue their waiters.
//!
//! Without a queue, a released key goes to whichever attempt arrives first, which is usually that
//! of the same one or two clients. Each client therefore limits itself to a *time slice* of a key.
//! Once the slice is used up, the client *yields*: it delays its attempts by a short *pause*, so
//! that another client can acquire the key first. This needs no request and no stored data, so it
//! also benefits waiters of other versions and libraries.
//!
//! A slice lasts about 10 ms on a contended key, and 250 ms if there is no sign of other clients.
//! Slices and pauses grow with the network latency and the hold time. The client that had its slice
//! longest ago usually goes next.
//!
//! A permit uses up only its share of a slice. If other clients hold the remaining permits, the client's
//! own are all that is contended, so its slice also ends once it has held those for a while.
//!
//! The pauses leave a key idle for about 3 % of the time if one client loops alone on it. A marker in
//! the store would give a strict order, but would need a stored format and a protocol for each backend.

use std::time::Duration;

use crate::types::BootInstant;

/// The part of a pause that allows for scheduling delays in other clients.
const MIN_PAUSE: Duration = Duration::from_millis(2);

/// The longest pause, beyond the round trip of the release.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// How much longer the releasing client pauses than waiters that also yield. It covers slow
/// notifications and about half of a fast poll interval.
const RELEASER_EXTRA: Duration = Duration::from_millis(5);

/// The length of a contended slice, in pauses. The key is idle for up to one pause per slice.
const PAUSES_PER_SLICE: u32 = 4;

/// The length of a slice on a nearby store, if there is no sign of other clients.
const MAX_SLICE: Duration = Duration::from_millis(250);

/// For how many of the longest slices a client may keep the last permits. With fewer, a small semaphore
/// would pause more often, and take longer to serve a backlog.
const LAST_PERMITS_FACTOR: f64 = 1.5;

/// The shortest time for which a client yields after its last release.
const MIN_YIELD_PERIOD: Duration = Duration::from_millis(300);

/// How long a waiter skips its pause after one that no other client made use of. The next pause then
/// shows whether it is still the only waiter. Without this, each hand-over between two clients would
/// take a pause longer.
const ONLY_WAITER_FOR: Duration = Duration::from_millis(100);

/// How one claim used its key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    /// The send time of the successful attempt.
    pub(crate) attempted_at: BootInstant,
    /// The duration of the successful attempt.
    pub(crate) round_trip: Duration,
    /// The time from the grant to the release.
    pub(crate) held: Duration,
    /// The time for which the key was idle because of that attempt.
    pub(crate) hand_over: Duration,
    /// Whether the claim has started as a follower, so that it was stored before its turn.
    pub(crate) has_followed: bool,
    /// How many claims can hold the key together.
    pub(crate) limit: u32,
}

impl Usage {
    fn duration(self) -> Duration {
        self.held + self.hand_over
    }
}

/// One client's recent use of one key.
#[derive(Debug, Clone)]
pub(super) struct TimeSlice {
    /// The length of the slice in pauses, before it is capped.
    pauses: u32,
    length: Duration,
    used: Duration,
    /// The same time, if the key had no permits beyond those that the client held.
    used_of_own: Duration,
    /// When `used` reached the slice's length. A claim that is granted later starts a new one.
    used_up_at: Option<BootInstant>,
    /// The shortest recent round trip. It rises only slowly.
    round_trip: Duration,
    pause: Duration,
    pause_end: BootInstant,
    /// How long after its last release the client yields, and when that ends.
    yield_period: Duration,
    stale_at: BootInstant,
    /// Until when the client assumes that no other one waits beside it.
    only_waiter_until: BootInstant,
    /// If other clients have held the key since the last release: how many releases they have notified.
    rival_releases: Option<u32>,
}

impl Default for TimeSlice {
    fn default() -> Self {
        let past = BootInstant::from_nanos(0);
        Self {
            pauses: u32::MAX,
            length: Duration::ZERO,
            used: Duration::ZERO,
            used_of_own: Duration::ZERO,
            used_up_at: None,
            round_trip: Duration::MAX,
            pause: MIN_PAUSE,
            pause_end: past,
            yield_period: MIN_YIELD_PERIOD,
            stale_at: past,
            only_waiter_until: past,
            rival_releases: None,
        }
    }
}

impl TimeSlice {
    /// The earliest time for the client's next attempt.
    pub(super) fn pause_end(&self) -> BootInstant {
        self.pause_end
    }

    /// What is left of the slice, as of the latest release.
    pub(super) fn remaining(&self) -> Duration {
        if self.used_up_at.is_some() {
            Duration::ZERO
        } else {
            self.length.saturating_sub(self.used)
        }
    }

    pub(super) fn pause_until(&mut self, end: BootInstant) {
        self.pause_end = self.pause_end.max(end);
    }

    /// Whether the slice no longer affects attempts at `now`.
    pub(super) fn is_stale(&self, now: BootInstant) -> bool {
        now >= self.stale_at
    }

    /// Records that another client holds the key.
    pub(super) fn on_rival(&mut self) {
        self.rival_releases.get_or_insert(0);
    }

    /// Records another client's release. If all waiters yield, the one that has waited longest has the
    /// shortest pause. `random` is in `0.0..1.0`.
    pub(super) fn on_notification(&mut self, now: BootInstant, random: f64) {
        self.rival_releases = self.rival_releases.map(|count| count.saturating_add(1));
        if self.used_up_at.is_some() && now >= self.only_waiter_until && now > self.pause_end {
            let remaining = self.stale_at.since(now).div_duration_f64(self.yield_period);
            // A series of equal pauses could end just as the holder's slice does, every time.
            let is_series = now.since(self.pause_end) < self.pause + self.round_trip;
            let jitter = if is_series { 0.5 + random } else { 1.0 };
            self.pause_end = now + self.pause.mul_f64(remaining * jitter);
        }
    }

    /// Records a claim that is released at `now`, and is one of the client's `own_claims` on the key.
    pub(super) fn record(&mut self, now: BootInstant, usage: Usage, own_claims: u32) {
        let rival_releases = self.rival_releases.take();
        if self.is_stale(usage.attempted_at) {
            *self = Self::default();
        }
        let has_paused = self.used_up_at.is_some() && usage.attempted_at >= self.only_waiter_until;
        match rival_releases {
            // Any other waiter would have acquired the key during the pause.
            Some(1) if has_paused => self.only_waiter_until = now + ONLY_WAITER_FOR,
            Some(2..) => self.only_waiter_until = now,
            _ => {}
        }

        if self.used_up_at.take_if(|at| usage.attempted_at >= *at && !usage.has_followed).is_some()
        {
            self.pauses = self.pauses.saturating_mul(2);
            self.used = Duration::ZERO;
            self.used_of_own = Duration::ZERO;
        }
        if rival_releases.is_some() {
            self.pauses = PAUSES_PER_SLICE;
        }
        self.used_of_own += usage.duration() / own_claims.clamp(1, usage.limit);
        self.add(now, usage, rival_releases.is_some());
    }

    fn add(&mut self, now: BootInstant, usage: Usage, has_rival: bool) {
        let occupied = usage.duration() / usage.limit;
        self.round_trip =
            usage.round_trip.min(self.round_trip.saturating_add(self.round_trip / 16));
        // Another waiter needs about two round trips to be notified and to acquire. After a long
        // hold, a longer pause costs little and gives slower or polling waiters a chance.
        self.pause = self.round_trip + (MIN_PAUSE + self.round_trip + occupied / 32).min(MAX_PAUSE);
        self.used += occupied;

        // A distant store has long pauses, so they must be rarer.
        let longest = (self.round_trip * 24).clamp(MAX_SLICE, MAX_SLICE * 2);
        self.length = self.pause.saturating_mul(self.pauses).min(longest);
        let keeps_last_permits =
            has_rival && self.used_of_own >= longest.mul_f64(LAST_PERMITS_FACTOR);
        let is_used_up = self.used >= self.length || keeps_last_permits;
        // Later releases of permits do not postpone the pause; otherwise the semaphore would drain.
        // Those of followers do, because the key is not free before the last.
        if is_used_up && (self.used_up_at.is_none() || usage.has_followed) {
            self.used_up_at = Some(now);
            self.pause_end = now + self.pause + RELEASER_EXTRA;
        }

        // The period spans many contended slices, so that every other waiter can have one.
        let slice = occupied.max(self.pause * PAUSES_PER_SLICE).min(self.used);
        self.yield_period = MIN_YIELD_PERIOD.max(slice.min(MAX_SLICE) * 16);
        self.stale_at = now + self.yield_period;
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

    fn usage(attempted_at: BootInstant, held: Duration) -> Usage {
        Usage {
            attempted_at,
            round_trip: Duration::ZERO,
            held,
            hand_over: Duration::ZERO,
            has_followed: false,
            limit: 1,
        }
    }

    impl Client {
        fn new() -> Self {
            Self { now: BootInstant::from_nanos(1), slice: TimeSlice::default() }
        }

        fn is_paused(&self) -> bool {
            self.slice.pause_end() > self.now
        }

        fn hold(&mut self, held: Duration) {
            let attempted_at = self.now.max(self.slice.pause_end());
            self.now = attempted_at + held;
            self.slice.record(self.now, usage(attempted_at, held), 1);
        }

        fn wait_for_rival(&mut self) {
            self.now = self.now + MS(20);
            self.slice.on_rival();
        }

        /// Holds the key for 5 ms at a time, and returns the number of grants until it must yield.
        fn use_slice(&mut self) -> u32 {
            let mut grants = 0;
            while grants == 0 || !self.is_paused() {
                self.hold(MS(5));
                grants += 1;
            }
            grants
        }
    }

    #[test]
    fn a_client_without_rivals_yields_rarely() {
        let mut client = Client::new();
        assert_eq!([(); 3].map(|()| client.use_slice()), [50; 3]);
    }

    #[test]
    fn a_rival_shortens_the_slice_until_it_is_gone() {
        let mut client = Client::new();
        client.use_slice();
        client.wait_for_rival();
        assert_eq!([(); 7].map(|()| client.use_slice()), [2, 4, 7, 14, 28, 50, 50]);
    }

    #[test]
    fn occasional_use_does_not_accumulate() {
        let mut client = Client::new();
        for _ in 0..100 {
            client.now = client.now + MS(400);
            client.hold(MS(5));
            assert!(!client.is_paused());
        }
    }

    #[test]
    fn the_delay_shrinks_to_zero_as_the_client_waits() {
        let mut client = Client::new();
        client.wait_for_rival();
        client.use_slice();
        let [early, later, last] = [10, 150, 300].map(|waited| {
            let now = client.now + MS(waited);
            client.slice.on_notification(now, 0.5);
            client.slice.pause_end().since(now)
        });
        assert!(early > later && later > last && last.is_zero());
    }

    #[test]
    fn further_notifications_do_not_prolong_a_pause() {
        let mut client = Client::new();
        client.use_slice();
        let until = client.slice.pause_end();
        client.slice.on_notification(until - MS(1), 0.5);
        assert_eq!(client.slice.pause_end(), until);
    }

    #[test]
    fn the_only_waiter_rarely_pauses_and_one_of_several_always_does() {
        let pauses = |notifications| {
            let mut client = Client::new();
            let mut wait_and_hold = || {
                client.wait_for_rival();
                for _ in 0..notifications {
                    client.slice.on_notification(client.now, 0.5);
                }
                let has_paused = client.is_paused();
                client.hold(MS(20));
                if has_paused { 'p' } else { '-' }
            };
            (0..10).map(|_| wait_and_hold()).collect::<String>()
        };
        assert_eq!(pauses(1), "-p--p--p--");
        assert_eq!(pauses(2), "-ppppppppp");
    }

    #[test]
    fn a_long_slice_of_short_holds_does_not_put_the_client_last_for_longer() {
        let mut client = Client::new();
        client.use_slice();
        assert!(client.slice.is_stale(client.now + MS(300)));
        client.slice.on_rival();
        client.hold(MS(100));
        assert!(!client.slice.is_stale(client.now + MS(1500)));
    }

    #[test]
    fn releases_of_older_permits_neither_end_nor_prolong_the_pause() {
        let mut client = Client::new();
        let granted_at = client.now;
        client.use_slice();
        let until = client.slice.pause_end();
        for step in 1..10 {
            client.slice.record(client.now + MS(2 * step), usage(granted_at, MS(5)), 1);
            assert_eq!(client.slice.pause_end(), until);
        }
    }
}
