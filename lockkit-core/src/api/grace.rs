//! The grace period: a store that may have lost locks grants none until their holders know.
//!
//! The rule has two halves. Holders [verify](Core::verify_claims) their claims as soon as a connection
//! ends or the primary changes. A client that finds a new [incarnation](Incarnation) of its server sends
//! no attempt until the change is one period old.
//!
//! A verification is a renewal, because only that proves the server's authority. If the lock is not
//! renewed, its deadline stays where it was. The incarnation is read once per connection, so a lock costs
//! no further request. A SQL pooler can keep a connection across a failover, so each grant there also
//! returns the identity of its server.

use std::sync::OnceLock;
use std::time::Duration;

use super::Core;
use super::resolve::MAX_LEASE;
use crate::backend::{Change, Incarnation, Sighting, latest_loss};
use crate::types::{BootInstant, Check, Error, Finding, Result, Status};
use crate::util::{Mutex, rounded};

/// The default period of an AP store. It suffices for a holder to reconnect, and `connect` waits that long.
pub const SHORT_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Bounds the memory of a client whose server keeps restarting.
const REMEMBERED_SIGHTINGS: usize = 16;

/// What a client knows about all of its grace periods.
#[derive(Debug, Default)]
pub(super) struct GraceState {
    length: OnceLock<Duration>,
    latest_end: Mutex<Option<BootInstant>>,
}

/// The grace period of one store, or of one shard of it: after a restart or failover that can have
/// lost locks, the store grants none until their holders have noticed.
///
/// 1. Call [`Core::set_grace_period`] when you create the client.
/// 2. On each new connection, read the server's [`Incarnation`]. Unless the period
///    [`knows`](Self::knows) it, store its [`Sighting`] and [`observe`](Self::observe) it.
/// 3. Call [`check`](Self::check) before each attempt, but not before a renewal or a release.
/// 4. Call [`Core::verify_claims`] when a connection ends.
///
/// # When a period applies
/// - There is none if nothing can be lost: for locks in a table, if replication was synchronous before the
///   failover, or commits were durable before the restart. Connection-held locks always get one.
/// - It counts from the change, if the server shows when that was. Otherwise it counts from the first lock
///   request after the change, which leaves a record for other clients.
/// - There is none without evidence of a change: if the store has no earlier record, or the user may not
///   read the server's identity or write the record. `lockkit doctor` then reports that the outcome is
///   unknown.
/// - Each shard of a Redis Cluster has its own. After a restart, it begins when the primary accepts
///   commands again, 2 s later.
/// - A Galera or Group Replication cluster counts as one server, and a balancer that alternates between
///   known servers is no change.
#[derive(Debug)]
pub struct GracePeriod {
    core: Core,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The client's own evidence, which counts even if the store has no record.
    seen: Vec<Sighting>,
    running: Option<(Change, BootInstant)>,
}

impl GracePeriod {
    /// The length is that of [`Core::set_grace_period`].
    pub fn new(core: &Core) -> Self {
        Self { core: core.clone(), state: Mutex::default() }
    }

    /// Whether `incarnation` has been [observed](Self::observe) as it is now. If not, the backend must
    /// store its sighting and observe it, before it sends an attempt there.
    pub fn knows(&self, incarnation: &Incarnation) -> bool {
        let is_same = |seen: &Sighting| {
            seen.identity == incarnation.identity && seen.survives == incarnation.survives
        };
        self.state.lock().seen.iter().any(is_same)
    }

    /// Starts the period if the change to `incarnation` calls for one. `stored` are the store's sightings,
    /// as far as the user may read and write them.
    pub fn observe(&self, incarnation: &Incarnation, stored: &[Sighting]) {
        let mut state = self.state.lock();
        let own = incarnation.sighting();
        if let Some(known) = state.seen.iter_mut().find(|seen| seen.identity == own.identity) {
            known.survives = own.survives;
            return;
        }

        let has_changed = !state.seen.is_empty();
        if state.seen.len() == REMEMBERED_SIGHTINGS {
            state.seen.remove(0);
        }
        state.seen.push(own);
        let sightings = if has_changed { merge(stored, &state.seen) } else { stored.to_vec() };
        let length = self.core.grace_period().unwrap_or_default();
        if let Some((change, age)) = latest_loss(incarnation, &sightings)
            && age < length
        {
            let end = BootInstant::now() + length.saturating_sub(age);
            if state.running.is_none_or(|(_, earlier)| earlier < end) {
                state.running = Some((change, end));
            }
            let mut latest_end = self.core.0.grace.latest_end.lock();
            *latest_end = latest_end.max(Some(end));
        }
        drop(state);

        if has_changed {
            self.core.verify_claims();
        }
    }

    /// Checks that the store may grant locks.
    ///
    /// # Errors
    /// [`Error::Unavailable`] during the period, with the [time left](Error::grace_period_left).
    pub fn check(&self) -> Result<()> {
        let Some((change, end)) = self.state.lock().running else { return Ok(()) };
        let left = end.since(BootInstant::now());
        if left.is_zero() {
            return Ok(());
        }

        let cause = match change {
            Change::Restart => "the server has just started",
            Change::Failover => "another server has just become the primary",
        };
        let message = format!(
            "{cause}, and may lack locks that are still held; new locks are granted when the grace \
             period ends, in {:?}",
            rounded(left)
        );
        Err(Error::in_grace_period(message, end))
    }
}

/// A change can lose the last update of a stored sighting, so the weaker of two versions counts.
fn merge(stored: &[Sighting], seen: &[Sighting]) -> Vec<Sighting> {
    let mut sightings = stored.to_vec();
    for seen in seen {
        match sightings.iter_mut().find(|stored| stored.identity == seen.identity) {
            Some(stored) => {
                stored.survives.restart &= seen.survives.restart;
                stored.survives.failover &= seen.survives.failover;
            }
            None => sightings.push(*seen),
        }
    }
    sightings
}

/// # For backends and tools: the grace period
impl Core {
    /// Declares that the store can lose locks, and sets the length of its [`GracePeriod`]. Zero turns
    /// the period off. Only the first call has an effect.
    pub fn set_grace_period(&self, length: Duration) {
        self.0.grace.length.get_or_init(|| length.min(MAX_LEASE));
    }

    /// The shortest grace period of this client's stores, if any of them has one.
    pub fn grace_period(&self) -> Option<Duration> {
        let backend = self.backend();
        let own = backend.0.grace.length.get().copied().filter(|length| !length.is_zero());
        backend.parts().iter().filter_map(Self::grace_period).chain(own).min()
    }

    /// Makes every holder confirm its claim with a renewal now. Backends call it when a connection has
    /// ended, or the primary has changed.
    pub fn verify_claims(&self) {
        self.client().verify_claims();
        for parent in self.parents() {
            parent.client().verify_claims();
        }
    }

    /// Whether this client holds any lock.
    pub fn holds_claims(&self) -> bool {
        self.client().holds_claims()
            || self.parents().iter().any(|parent| parent.client().holds_claims())
    }

    /// Describes the grace period for `doctor`. `obstacle` is the cause and the remedy, if a client cannot
    /// detect a change.
    pub fn grace_period_finding(&self, obstacle: Option<(&str, &str)>) -> Finding {
        let (status, text) = match (self.grace_period(), obstacle) {
            (None, _) => (
                Status::NotChecked,
                "`grace_period` is zero, so a restart or failover can admit a second holder"
                    .to_owned(),
            ),
            (Some(_), Some((cause, remedy))) => {
                let text = format!(
                    "it is unknown whether a restart or failover has lost locks, because {cause}"
                );
                return Finding::new(Check::GracePeriod, Status::NotChecked, text).remedy(remedy);
            }
            (Some(length), None) => (
                Status::Passed,
                format!(
                    "after a restart or failover that can have lost locks, new ones wait for {}",
                    humantime::format_duration(length)
                ),
            ),
        };
        Finding::new(Check::GracePeriod, status, text)
    }

    /// The time left of each store's grace period, as far as this client has found one.
    pub fn grace_periods_left(&self) -> impl Iterator<Item = Duration> {
        let now = BootInstant::now();
        let stores = self.stores().into_iter();
        let ends = stores.filter_map(|core| *core.0.grace.latest_end.lock());
        ends.filter(move |end| now < *end).map(move |end| end.since(now))
    }

    /// The time left of the periods that end within [`SHORT_GRACE_PERIOD`], such as that of a new server.
    pub fn short_grace_period_left(&self) -> Option<Duration> {
        self.grace_periods_left().filter(|left| *left <= SHORT_GRACE_PERIOD).max()
    }

    /// Waits for [that time](Self::short_grace_period_left).
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub async fn await_short_grace_period(&self) {
        if let Some(left) = self.short_grace_period_left() {
            self.scheduler().sleep_until(self.scheduler().now() + left).await;
        }
    }

    /// Repeats `acquire` after each grace period that makes it fail, whatever its timeout.
    ///
    /// # Errors
    /// Any other error of `acquire`.
    ///
    /// # Cancel safety
    /// Same as `acquire`.
    pub async fn outlast_grace_periods<T, F>(&self, mut acquire: impl FnMut() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        loop {
            let result = acquire().await;
            let Some(left) = result.as_ref().err().and_then(Error::grace_period_left) else {
                return result;
            };
            self.scheduler().sleep_until(self.scheduler().now() + left).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::{Identity, Settings, Survives};
    use crate::types::{Capabilities, Consistency, LeaseKind};

    const LENGTH: Duration = Duration::from_secs(600);

    fn grace_period() -> GracePeriod {
        let capabilities = Capabilities::new("test", Consistency::Cp("never"), LeaseKind::Expires);
        let core = Core::new(capabilities, Settings::default());
        core.set_grace_period(LENGTH);
        GracePeriod::new(&core)
    }

    fn server(name: &str, now: Duration, survives_failover: bool) -> Incarnation {
        Incarnation {
            identity: Identity::new(name, ""),
            survives: Survives { restart: true, failover: survives_failover },
            now,
            uptime: now,
            primary_for: Duration::ZERO,
            may_restart_empty: false,
        }
    }

    #[test]
    fn a_client_that_has_seen_the_predecessor_needs_no_record() {
        let grace = grace_period();
        grace.observe(&server("a", LENGTH, false), &[]);
        grace.check().unwrap();

        grace.observe(&server("b", LENGTH * 2, false), &[]);
        let error = grace.check().unwrap_err();
        assert!(error.is_retryable() && !error.is_busy(), "{error}");
        assert!(error.grace_period_left().is_some_and(|left| left > LENGTH / 2), "{error}");
    }

    #[test]
    fn alternating_between_known_servers_is_no_change() {
        let grace = grace_period();
        let stored = ["a", "b"].map(|name| server(name, LENGTH, false).sighting());
        for name in ["a", "b", "a", "b"] {
            grace.observe(&server(name, LENGTH * 2, false), &stored);
            grace.check().unwrap();
        }
    }

    #[test]
    fn a_stored_sighting_that_missed_an_update_does_not_shorten_the_period() {
        let grace = grace_period();
        let synchronous = server("a", LENGTH, true);
        let asynchronous = server("a", LENGTH, false);
        grace.observe(&synchronous, &[]);
        assert!(!grace.knows(&asynchronous));
        grace.observe(&asynchronous, &[]);

        let next = server("b", LENGTH * 2, true);
        grace.observe(&next, &[synchronous.sighting(), next.sighting()]);
        assert!(grace.check().is_err());
    }
}
