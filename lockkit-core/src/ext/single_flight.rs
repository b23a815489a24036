//! Fills a cache entry once, however many tasks and processes miss it at the same time.
//!
//! The tasks of one client take turns, and only the task whose turn it is contends for the lock. When
//! it has the value, the others look it up together, without a request to the lock's store.

use std::sync::Arc;
use std::time::Duration;

use super::exclusive_key;
use super::with::with;
use crate::api::{Acquire, Core, DistributedLock, Guard};
use crate::driver::FlightMember;
use crate::runtime::background;
use crate::types::{BootInstant, Error, NotAcquired, Request, Result, Wait};
use crate::util::Backoff;

/// How long a lookup may take before another task of the client also contends for the lock.
const LOOKUP_ALLOWANCE: Duration = Duration::from_secs(1);

/// How [`single_flight_with`](crate::LockExt::single_flight_with) handles failures. Both options are
/// off by default.
#[derive(Debug, Clone, Copy, Default)]
#[must_use]
pub struct FillOptions {
    fail_together: bool,
    fill_if_unavailable: bool,
}

impl FillOptions {
    /// If a fill returns an error, the tasks of the same client that were waiting for it fail at
    /// once, instead of repeating it one after another. It applies among the calls that set it.
    pub fn fail_together(mut self, enabled: bool) -> Self {
        self.fail_together = enabled;
        self
    }

    /// If the lock's store is unavailable, one task per client fills without the lock, instead of
    /// waiting until the timeout. Several processes may then fill at the same time.
    pub fn fill_if_unavailable(mut self, enabled: bool) -> Self {
        self.fill_if_unavailable = enabled;
        self
    }
}

/// What a call does after [`Flight::wait`].
pub(crate) enum Next {
    LookUp,
    Fill(Guard),
    FillWithoutLock,
}

/// Unwraps the guard of a fill with the default options, which always has one.
pub(crate) fn locked_only<G>(guard: Option<G>) -> Result<G> {
    guard.ok_or_else(|| Error::unavailable("the lock's store is unavailable"))
}

/// See [`LockExt::single_flight`](crate::LockExt::single_flight).
pub(crate) async fn single_flight<L, T, E, Lookup, Fill>(
    lock: &L,
    request: Request,
    options: FillOptions,
    mut lookup: impl FnMut() -> Lookup,
    fill: impl FnOnce(Option<Arc<Guard>>) -> Fill,
) -> Result<T, E>
where
    L: DistributedLock + ?Sized,
    Lookup: Future<Output = Result<Option<T>, E>>,
    Fill: Future<Output = Result<T, E>>,
    E: From<Error>,
{
    let mut flight = Flight::join(lock.core(), request, options)?;
    let guard = loop {
        if let Some(value) = lookup().await? {
            return Ok(flight.share(value));
        }
        match flight.wait(lock).await? {
            Next::LookUp => {}
            Next::Fill(guard) => break guard,
            Next::FillWithoutLock => return flight.end_fill(fill(None).await),
        }
    };
    let flight = &flight;
    let work = move |guard| async move {
        // The previous holder may have filled the entry.
        if let Some(value) = lookup().await? {
            return Ok(flight.share(value));
        }
        flight.end_fill(fill(Some(guard)).await)
    };
    with(guard, work).await.map_err(Error::from)?
}

/// The state of an async or blocking call between its lookups.
#[derive(Debug)]
pub(crate) struct Flight {
    request: Request,
    options: FillOptions,
    has_had_turn: bool,
    started: BootInstant,
    /// `None` if the wait is unlimited.
    timeout: Option<Duration>,
    lookup_interval: Backoff,
    /// Set once it is this call's turn. The acquire stays pending during lookups.
    contending: Option<Acquire>,
    /// The error to return if the last lookup misses too.
    timed_out: Option<Error>,
    member: FlightMember,
}

impl Flight {
    /// Must precede the first lookup, so that a fill during that lookup is noticed.
    pub(crate) fn join(core: &Core, mut request: Request, options: FillOptions) -> Result<Self> {
        core.begin_call(&mut request);
        let key = exclusive_key(&request, "single_flight")?;
        let settings = core.settings();
        let timeout = match (request.wait, settings.wait) {
            (Some(Wait::Within(timeout)), _) => Some(timeout),
            // Long enough for the lock of a crashed filler to expire.
            (None, Wait::Within(timeout)) => Some(timeout.saturating_add(core.ttl_of(&request))),
            (Some(Wait::Forever), _) | (None, Wait::Forever) => None,
        };
        Ok(Self {
            request,
            options,
            has_had_turn: false,
            started: core.scheduler().now(),
            timeout,
            lookup_interval: Backoff::between(settings.poll.0, settings.poll.1),
            contending: None,
            timed_out: None,
            member: core.client().flights.join(&key, settings.poll.1 * 2 + LOOKUP_ALLOWANCE),
        })
    }

    /// Waits until it is time for another lookup or for the fill.
    pub(crate) async fn wait<L: DistributedLock + ?Sized>(&mut self, lock: &L) -> Result<Next> {
        self.check_other_fills()?;
        let result = self.wait_for_lock(lock).await;
        let core = lock.core();
        let is_unavailable = match result {
            Ok(Some(guard)) => return self.check_other_fills().map(|()| Next::Fill(guard)),
            Ok(None) => core.client().is_in_outage(),
            Err(ref error) => error.reason() == "unavailable",
        };
        if is_unavailable && self.options.fill_if_unavailable && self.has_had_turn {
            self.contending = None;
            // The turn takes the place of the lock, so it lasts as long as a lease.
            let ttl = core.ttl_of(&self.request);
            self.member.renew_turn(core.scheduler().now() + ttl);
            return Ok(Next::FillWithoutLock);
        }
        result.map(|_| Next::LookUp)
    }

    fn check_other_fills(&self) -> Result<()> {
        if self.options.fail_together && self.member.has_a_fill_failed() {
            let key = self.member.key();
            return Err(Error::unavailable(format!(
                "the fill of `{}` failed in another task",
                key.redacted()
            )));
        }
        Ok(())
    }

    /// Returns the guard, or `None` when it is time for another lookup.
    async fn wait_for_lock<L>(&mut self, lock: &L) -> Result<Option<Guard>>
    where
        L: DistributedLock + ?Sized,
    {
        if let Some(error) = self.timed_out.take() {
            return Err(error);
        }
        // Without the background threads, `sleep_until` would never return.
        background::get_or_start()?;
        if self.contending.is_none() {
            self.wait_for_turn(lock).await;
        }
        let Some(acquire) = &mut self.contending else { return Ok(None) };
        let scheduler = lock.core().scheduler();
        self.member.renew_turn(scheduler.now());
        // Periodic lookups let all processes leave together, instead of through the lock one by one.
        let next_lookup = scheduler.now() + self.lookup_interval.next_delay();
        tokio::select! {
            biased;
            result = acquire => match result {
                Err(error) if error.is_not_acquired() => self.on_not_acquired(lock, error),
                result => return result.map(Some),
            },
            () = scheduler.sleep_until(next_lookup) => {}
        }
        Ok(None)
    }

    fn deadline(&self) -> BootInstant {
        self.timeout.map_or(BootInstant::FAR_FUTURE, |timeout| self.started + timeout)
    }

    fn on_not_acquired<L: DistributedLock + ?Sized>(&mut self, lock: &L, error: Error) {
        if lock.core().scheduler().now() < self.deadline() && self.request.attempts.is_none() {
            // The grant expired during a slow lookup.
            self.contend(lock);
        } else {
            self.timed_out = Some(error);
        }
    }

    /// Starts the acquire, unless the entry is filled or the timeout elapses first.
    async fn wait_for_turn<L: DistributedLock + ?Sized>(&mut self, lock: &L) {
        let scheduler = lock.core().scheduler();
        let deadline = self.deadline();
        let has_turn = tokio::select! {
            biased;
            has_turn = self.member.take_turn(scheduler) => has_turn,
            () = scheduler.sleep_until(deadline) => false,
        };
        if has_turn {
            self.contend(lock);
        } else if scheduler.now() >= deadline {
            self.timed_out = Some(self.timeout_error(lock.core()));
        }
    }

    fn contend<L: DistributedLock + ?Sized>(&mut self, lock: &L) {
        let waited = lock.core().scheduler().now().since(self.started);
        let request = match self.timeout {
            Some(timeout) => self.request.clone().timeout(timeout.saturating_sub(waited)),
            None => self.request.clone().wait_forever(),
        };
        self.contending = Some(lock.acquire_with(request));
        self.has_had_turn = true;
    }

    /// The error of a call that timed out before its turn.
    fn timeout_error(&self, core: &Core) -> Error {
        let outage = core.client().is_in_outage().then(|| {
            Arc::new(Error::unavailable("this client's latest request to the store failed"))
        });
        Error::NotAcquired(Box::new(NotAcquired {
            waited: core.scheduler().now().since(self.started),
            last_error: outage,
            at_once: self.timeout == Some(Duration::ZERO),
            held_by_this_client: core.client().queues.is_held(self.member.key()),
            ..NotAcquired::new(self.member.key().clone())
        }))
    }

    /// Returns `result`, and reports it to the client's other calls.
    pub(crate) fn end_fill<T, E>(&self, result: Result<T, E>) -> Result<T, E> {
        if result.is_err() && self.options.fail_together {
            self.member.announce_failure();
        }
        result.map(|value| self.share(value))
    }

    /// Returns `value`. If this call has had the turn, the client's other calls look up the entry again.
    pub(crate) fn share<T>(&self, value: T) -> T {
        if self.has_had_turn {
            self.member.announce_filled();
        }
        value
    }
}
