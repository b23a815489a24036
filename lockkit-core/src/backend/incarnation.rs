//! Decides whether a restart or a failover can have lost locks that are still considered held.
//!
//! An *incarnation* is one server between two such changes. The store keeps a [`Sighting`] of each, so
//! that a process that starts after a change learns of it too.
//!
//! **Frozen.** A sighting is a name and a number. The name is the two 64-bit FNV-1a hashes of an
//! [`Identity`], each as 16 lower-case hexadecimal digits, joined by `:`. The number is four times the
//! server's Unix time in milliseconds when a client first saw it, plus 1 if its locks survive a restart,
//! plus 2 if they survive a failover.
//!
//! Redis keeps the last eight sightings in a hash without an expiry, under the key `prefix + 0xFF +
//! "servers"`. In a cluster, each shard has one, whose key ends with `{TAG}`: the lowest decimal number
//! that maps to the shard's first slot. SQL keeps each as a watermark whose name starts with `0xFF +
//! "server:"`.

use std::time::Duration;

use crate::util::fnv1a;

/// Identifies an incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    server: u64,
    run: u64,
}

impl Identity {
    /// `server` changes with a failover, and `run` with a restart.
    pub fn new(server: &str, run: &str) -> Self {
        Self { server: fnv1a(server), run: fnv1a(run) }
    }
}

/// Which changes the locks in an incarnation would survive. The default is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Survives {
    /// Every grant is on disk before it is acknowledged.
    pub restart: bool,
    /// Every grant is on each server that can take over before it is acknowledged.
    pub failover: bool,
}

/// What a server reports about itself.
#[derive(Debug, Clone, Copy)]
pub struct Incarnation {
    /// Its identity.
    pub identity: Identity,
    /// What its locks would survive.
    pub survives: Survives,
    /// The server's Unix time.
    pub now: Duration,
    /// It has been running for at least this long.
    pub uptime: Duration,
    /// It has been the primary for at least this long, not counting restarts.
    pub primary_for: Duration,
    /// Whether a restart can erase the sightings, so that a new server counts as a restarted one.
    pub may_restart_empty: bool,
}

impl Incarnation {
    /// The sighting to store, unless there is one of this incarnation already.
    pub fn sighting(&self) -> Sighting {
        Sighting { identity: self.identity, survives: self.survives, first_seen: self.now }
    }
}

/// The record of an incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sighting {
    pub(crate) identity: Identity,
    pub(crate) survives: Survives,
    /// The server's Unix time.
    first_seen: Duration,
}

impl Sighting {
    /// The remainder of [`value`](Self::value) after a division by this number encodes [`Survives`].
    pub const FLAGS: u64 = 4;
    const SURVIVES_RESTART: u64 = 1;
    const SURVIVES_FAILOVER: u64 = 2;

    /// The stored name.
    pub fn name(&self) -> String {
        format!("{:016x}:{:016x}", self.identity.server, self.identity.run)
    }

    /// The stored number.
    pub fn value(&self) -> u64 {
        let millis = u64::try_from(self.first_seen.as_millis()).unwrap_or(u64::MAX);
        let restart = if self.survives.restart { Self::SURVIVES_RESTART } else { 0 };
        let failover = if self.survives.failover { Self::SURVIVES_FAILOVER } else { 0 };
        millis.saturating_mul(Self::FLAGS) | restart | failover
    }

    /// Returns `None` if `name` is not that of a sighting.
    pub fn parse(name: &str, value: u64) -> Option<Self> {
        let (server, run) = name.split_once(':')?;
        let identity = Identity {
            server: u64::from_str_radix(server, 16).ok()?,
            run: u64::from_str_radix(run, 16).ok()?,
        };
        let survives = Survives {
            restart: value & Self::SURVIVES_RESTART != 0,
            failover: value & Self::SURVIVES_FAILOVER != 0,
        };
        Some(Self { identity, survives, first_seen: Duration::from_millis(value / Self::FLAGS) })
    }

    /// The change to the incarnation `next`, if it can have lost locks.
    fn lossy_change_to(&self, next: Identity) -> Option<Change> {
        if self.identity.server == next.server {
            (!self.survives.restart).then_some(Change::Restart)
        } else {
            (!self.survives.failover).then_some(Change::Failover)
        }
    }
}

/// Why one incarnation has replaced another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Restart,
    Failover,
}

/// Returns the latest change that can have lost locks, and a lower bound of its age.
pub(crate) fn latest_loss(
    current: &Incarnation,
    sightings: &[Sighting],
) -> Option<(Change, Duration)> {
    let own = sightings.iter().find(|sighting| sighting.identity == current.identity);
    // A time in the future comes from a clock that was wrong, and must not prolong the period.
    let age = |sighting: &Sighting| current.now.abs_diff(sighting.first_seen);
    let seen_for = own.map_or(Duration::ZERO, age);
    let own_age = |change| match change {
        Change::Restart => (change, seen_for.max(current.uptime)),
        Change::Failover => (change, seen_for.max(current.primary_for)),
    };

    let mut others: Vec<_> =
        sightings.iter().filter(|sighting| sighting.identity != current.identity).collect();
    others.sort_by_key(|sighting| sighting.first_seen);

    let mut losses = Vec::new();
    if current.may_restart_empty {
        losses.push(own_age(Change::Restart));
    }
    // Without its own sighting, every new process would take the change for a recent one.
    if let (Some(_), Some(previous)) = (own, others.last()) {
        losses.extend(previous.lossy_change_to(current.identity).map(own_age));
    }
    // A harmless change does not end the period of the one before it.
    for (earlier, later) in others.iter().zip(others.iter().skip(1)) {
        losses.extend(earlier.lossy_change_to(later.identity).map(|change| (change, age(later))));
    }
    losses.into_iter().min_by_key(|(_, age)| *age)
}

#[cfg(test)]
mod tests {
    use super::Change::{Failover, Restart};
    use super::*;

    const SECS: fn(u64) -> Duration = Duration::from_secs;
    const NOW: u64 = 1000;

    /// The first run of the server `b`, about whose age nothing is known.
    fn current() -> Incarnation {
        Incarnation {
            identity: Identity::new("b", "1"),
            survives: Survives::default(),
            now: SECS(NOW),
            uptime: Duration::ZERO,
            primary_for: Duration::ZERO,
            may_restart_empty: false,
        }
    }

    fn seen(server: &str, run: &str, at: u64, restart: bool, failover: bool) -> Sighting {
        let survives = Survives { restart, failover };
        Sighting { identity: Identity::new(server, run), survives, first_seen: SECS(at) }
    }

    fn own(at: u64) -> Sighting {
        seen("b", "1", at, true, true)
    }

    #[test]
    fn the_predecessor_decides_whether_a_change_can_have_lost_locks() {
        for (previous, expected) in [
            (seen("a", "1", 1, true, false), Some((Failover, SECS(5)))),
            (seen("a", "1", 1, false, true), None),
            (seen("b", "0", 1, false, true), Some((Restart, SECS(5)))),
            (seen("b", "0", 1, true, false), None),
        ] {
            assert_eq!(latest_loss(&current(), &[own(NOW - 5), previous]), expected);
        }
    }

    #[test]
    fn a_change_needs_an_earlier_sighting_and_its_own() {
        assert_eq!(latest_loss(&current(), &[own(NOW)]), None);
        assert_eq!(latest_loss(&current(), &[seen("a", "1", 1, false, false)]), None);
    }

    #[test]
    fn a_server_that_may_restart_empty_needs_no_sighting() {
        let young = Incarnation { may_restart_empty: true, uptime: SECS(1), ..current() };
        assert_eq!(latest_loss(&young, &[]), Some((Restart, SECS(1))));
        assert_eq!(latest_loss(&young, &[own(NOW - 2)]), Some((Restart, SECS(2))));
    }

    #[test]
    fn the_uptime_dates_a_restart_but_not_a_failover() {
        let old = Incarnation { uptime: SECS(500), primary_for: SECS(7), ..current() };
        let after = |previous| latest_loss(&old, &[previous, own(NOW)]);
        assert_eq!(after(seen("b", "0", 1, false, false)), Some((Restart, SECS(500))));
        assert_eq!(after(seen("a", "1", 1, false, false)), Some((Failover, SECS(7))));
    }

    #[test]
    fn a_harmless_restart_does_not_hide_the_failover_before_it() {
        let sightings =
            [seen("a", "1", 1, true, false), seen("b", "0", NOW - 9, true, false), own(NOW)];
        assert_eq!(latest_loss(&current(), &sightings), Some((Failover, SECS(9))));
    }

    #[test]
    fn a_clock_that_has_stepped_back_does_not_prolong_the_period() {
        let sightings = [seen("a", "1", 1, true, false), own(NOW + 3600)];
        assert_eq!(latest_loss(&current(), &sightings), Some((Failover, SECS(3600))));
    }

    #[test]
    fn the_stored_form_is_frozen() {
        let sighting = seen("a", "b", 1_800_000_000, false, true);
        assert_eq!(sighting.name(), "af63dc4c8601ec8c:af63df4c8601f1a5");
        assert_eq!(sighting.value(), 7_200_000_000_002);
        assert_eq!(Sighting::parse(&sighting.name(), sighting.value()), Some(sighting));
        assert_eq!(Sighting::parse("job:report", 1), None);
    }
}
