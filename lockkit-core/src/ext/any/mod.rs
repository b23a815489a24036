//! Acquires one key of a pool.
//!
//! A [scan] tries the keys one at a time, in random order, so a caller never blocks a key that it does
//! not keep. If they are busy, the caller [waits](wait).

mod report;
mod scan;
mod wait;

use std::collections::HashSet;
use std::num::NonZeroU32;
use std::time::Duration;

use self::report::Report;
use self::scan::Scan;
use crate::api::{Acquire, Core, DistributedLock, Guard};
use crate::machine::{Outage, timing};
use crate::types::{BootInstant, Error, Key, LeaseKind, Mode, NotAcquired, Request, Result, Wait};
use crate::util::Backoff;

/// A waiter watches every key of its pool.
pub(crate) const MAX_KEYS: usize = 1024;

/// See [`LockExt::any`](crate::LockExt::any).
pub(crate) async fn any<L>(lock: &L, mut requests: Vec<Request>) -> Result<Guard>
where
    L: DistributedLock + ?Sized,
{
    let core = lock.core();
    let name = check(&requests)?;
    let timeout = shortest_timeout(core, &requests);
    let attempts = requests.iter().filter_map(|request| request.attempts).min();
    let started = core.scheduler().now();
    requests.iter_mut().for_each(|request| core.begin_call(request));
    fastrand::shuffle(&mut requests);
    let report = Report::begin(core, name.clone());
    let pool = Pool { lock, name, requests, started };
    let result = if timeout.is_zero() {
        pool.try_each().await
    } else if core.capabilities().lease == LeaseKind::Connection || attempts.is_some() {
        pool.poll(started + timeout, attempts).await
    } else {
        pool.wait(started + timeout).await
    };
    let result = match result {
        // The error describes the whole pool, whichever key was the last to fail.
        Err(Error::NotAcquired(last)) => Err(Error::NotAcquired(Box::new(NotAcquired {
            holder: if pool.requests.len() == 1 { last.holder } else { None },
            held_by_this_client: core.client().queues.is_held(&pool.name),
            key: pool.name,
            other_keys: pool.requests.len() - 1,
            waited: core.scheduler().now().since(started),
            at_once: timeout.is_zero(),
            ..*last
        }))),
        result => result,
    };
    report.end(&result);
    result
}

/// Validates the requests, and returns the first key.
fn check(requests: &[Request]) -> Result<Key> {
    let size_error = |size| {
        Error::configuration(format!("a pool needs 1 to {MAX_KEYS} keys, but this one has {size}"))
    };
    if requests.len() > MAX_KEYS {
        return Err(size_error("more"));
    }
    let mut first = None;
    let mut keys = HashSet::new();
    for request in requests {
        let key = Key::from_arc(request.key.clone())?;
        request.check_lengths()?;
        if request.mode != Mode::Exclusive || request.owner.is_some() {
            return Err(Error::configuration(format!(
                "`{}` must be requested as an exclusive lock without an `owner`; otherwise several \
                 callers of `any` could get it",
                key.redacted()
            )));
        }
        first.get_or_insert_with(|| key.clone());
        if let Some(key) = keys.replace(key) {
            return Err(Error::configuration(format!("`{}` is in the pool twice", key.redacted())));
        }
    }
    first.ok_or_else(|| size_error("none"))
}

fn shortest_timeout(core: &Core, requests: &[Request]) -> Duration {
    let timeout = |request: &Request| match request.wait.unwrap_or(core.settings().wait) {
        Wait::Within(timeout) => timeout,
        Wait::Forever => Duration::MAX,
    };
    requests.iter().map(timeout).min().unwrap_or_default()
}

struct Pool<'a, L: ?Sized> {
    lock: &'a L,
    /// The first key in the caller's list, which stands for the pool in errors.
    name: Key,
    requests: Vec<Request>,
    started: BootInstant,
}

impl<L: DistributedLock + ?Sized> Pool<'_, L> {
    fn now(&self) -> BootInstant {
        self.lock.core().scheduler().now()
    }

    /// Returns one step of the call, which ends by `deadline`.
    fn acquire(&self, mut request: Request, deadline: BootInstant) -> Acquire {
        let now = self.now();
        request.call_age = Some(now.since(self.started));
        let acquire = self.lock.acquire_with(request);
        acquire.end_within(deadline.since(now));
        acquire
    }

    /// Tries each key until one is free or an attempt fails.
    async fn try_each(&self) -> Result<Guard> {
        let mut scan = Scan::new(self, BootInstant::FAR_FUTURE);
        let mut result = Err(Error::configuration("the pool is empty"));
        while let Some((_, tried)) = scan.try_next(|request| request.timeout(Duration::ZERO)).await
        {
            result = tried;
            if !result.as_ref().is_err_and(Error::is_busy) {
                break;
            }
        }
        result
    }

    /// Logs rounds that keep failing. No claim can, because each makes only one attempt.
    fn track_outage(
        &self,
        outage: &mut Option<Outage>,
        request: &Request,
        sent: BootInstant,
        error: &Error,
    ) {
        if error.is_busy() {
            *outage = None;
            return;
        }

        let core = self.lock.core();
        let ttl = core.ttl_of(request);
        let outage = outage.get_or_insert_with(|| Outage::new(sent, ttl));
        if let Some(lasted) = outage.record_failure(self.now()) {
            core.client().events.log_outage(&self.name, lasted, error);
        }
    }

    /// Tries the keys in rounds. This serves a limit on attempts, and backends on which a waiting claim
    /// would occupy a connection.
    async fn poll(&self, deadline: BootInstant, max_rounds: Option<NonZeroU32>) -> Result<Guard> {
        let core = self.lock.core();
        let (min, max) = core.settings().poll;
        let mut backoff = Backoff::between(min, max);
        let mut failure = None;
        let mut outage = None;
        let mut tolerated = Duration::ZERO;
        let mut rounds = 0_u32;
        loop {
            rounds = rounds.saturating_add(1);
            let mut scan = Scan::new(self, deadline);
            loop {
                let sent = self.now();
                // Unlike a zero timeout, this lets the try outlast `op_timeout` on a slow store.
                let single = |request: Request| request.attempts(NonZeroU32::MIN);
                let Some((index, result)) = scan.try_next(single).await else { break };
                let request = &self.requests[index];
                let error = match result {
                    Err(error) if error.is_retryable() => error,
                    result => return result,
                };
                let took = self.now().since(sent);
                if self.now() >= deadline {
                    // A try that the deadline has cut short shows nothing, unless it was overdue.
                    return Err(match failure {
                        Some(previous) if took < tolerated => self.as_timeout(previous, rounds),
                        _ => self.as_timeout(error, rounds),
                    });
                }
                tolerated = timing::overdue_after(core.op_timeout_of(request), took);
                // The pool counts as busy only if every key was.
                if !error.is_busy() || scan.is_finished() {
                    self.track_outage(&mut outage, request, sent, &error);
                    failure = Some(error);
                    break;
                }
            }
            if max_rounds.is_some_and(|max| rounds >= max.get())
                && let Some(error) = failure
            {
                // Like any other single attempt, this one returns the store's error.
                return Err(if rounds == 1 { error } else { self.as_timeout(error, rounds) });
            }
            core.scheduler().sleep_until(deadline.min(self.now() + backoff.next_delay())).await;
            if self.now() >= deadline
                && let Some(error) = failure
            {
                return Err(self.as_timeout(error, rounds));
            }
        }
    }

    /// Like any other wait, one that ends with a failed attempt reports that as its last error.
    fn as_timeout(&self, error: Error, attempts: u32) -> Error {
        let last = match error {
            Error::NotAcquired(last) => *last,
            error => NotAcquired {
                last_error: Some(error.into()),
                ..NotAcquired::new(self.name.clone())
            },
        };
        Error::NotAcquired(Box::new(NotAcquired { attempts, ..last }))
    }
}
