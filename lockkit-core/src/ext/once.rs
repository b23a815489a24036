//! Runs a periodic job on only one of several instances.
//!
//! The period's number is not part of the key, because two clocks near a boundary would select different keys.

use std::sync::Arc;
use std::time::Duration;

use humantime::format_duration;

use super::with::with;
use crate::api::{DistributedLock, Guard, TryAcquire};
use crate::types::{Error, Request, Result, Wait};

/// See [`LockExt::once`](crate::LockExt::once).
pub(crate) async fn once<L, T, W>(
    lock: &L,
    request: Request,
    period: Duration,
    job: impl FnOnce(Arc<Guard>) -> W,
) -> Result<Option<T>>
where
    L: DistributedLock + ?Sized,
    W: Future<Output = T>,
{
    match begin(lock, request, period).await? {
        Some(guard) => Ok(Some(with(guard, job).await?)),
        None => Ok(None),
    }
}

/// Returns the guard under which to run the job, or `None` if the key is busy.
pub(crate) async fn begin<L>(lock: &L, request: Request, period: Duration) -> Result<Option<Guard>>
where
    L: DistributedLock + ?Sized,
{
    let request = for_period(request, period)?;
    TryAcquire::new(lock.acquire_with(request)).await
}

/// Derives the unset options of `request` from `period` and validates them.
fn for_period(mut request: Request, period: Duration) -> Result<Request> {
    if request.owner.is_some() {
        return Err(Error::configuration(
            "`once` does not accept an `owner`: an owner makes the lock re-entrant, so all \
             instances with that owner would run the job",
        ));
    }
    request.max_hold.get_or_insert(period);
    let Wait::Within(wait) = *request.wait.get_or_insert(Wait::Within(Duration::ZERO)) else {
        return Err(Error::configuration(
            "`once` needs a finite `timeout`: otherwise every waiter would run the job in turn",
        ));
    };
    if request.min_hold.is_zero() {
        // This tolerates a clock skew of `(period - wait) / 2` in both directions. A late instance
        // finds the key locked until its timeout, and an early one finds it free in the next
        // period.
        request.min_hold = period.saturating_add(wait) / 2;
    }
    if request.min_hold >= period || wait >= request.min_hold {
        return Err(Error::configuration(format!(
            "`timeout` ({}) must be shorter than `min_hold` ({}), and `min_hold` shorter than the period \
             ({}); otherwise the job could run twice in one period or skip the next",
            format_duration(wait),
            format_duration(request.min_hold),
            format_duration(period)
        )));
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn defaults_are_derived_from_the_period() {
        let request = for_period(Request::new("a"), MINUTE).unwrap();
        assert_eq!((request.min_hold, request.max_hold), (MINUTE / 2, Some(MINUTE)));
        assert_eq!(request.wait, Some(Wait::Within(Duration::ZERO)));
        let explicit =
            Request::new("a").min_hold(MINUTE / 3).max_hold(MINUTE * 2).timeout(MINUTE / 4);
        let request = for_period(explicit, MINUTE).unwrap();
        assert_eq!((request.min_hold, request.max_hold), (MINUTE / 3, Some(MINUTE * 2)));
        assert_eq!(request.wait, Some(Wait::Within(MINUTE / 4)));
    }

    /// A late instance must time out before `min_hold` ends, and an early one must start after
    /// that.
    #[test]
    fn clock_skew_tolerance_is_symmetric() {
        for wait in [Duration::ZERO, MINUTE / 6, MINUTE / 2] {
            let request = for_period(Request::new("a").timeout(wait), MINUTE).unwrap();
            let (late, early) = (request.min_hold - wait, MINUTE - request.min_hold);
            assert_eq!((late, early), ((MINUTE - wait) / 2, (MINUTE - wait) / 2), "{wait:?}");
        }
    }

    #[test]
    fn options_that_duplicate_or_skip_a_run_are_rejected() {
        let request = || Request::new("a");
        let half = || request().min_hold(MINUTE / 2);
        let twice =
            [request().timeout(MINUTE), half().timeout(MINUTE / 2), request().wait_forever()];
        let never = [request().min_hold(MINUTE), request().min_hold(MINUTE * 2)];
        for request in twice.into_iter().chain(never).chain([request().owner("o")]) {
            let error = for_period(request, MINUTE).unwrap_err();
            assert!(matches!(error, Error::Configuration(_)), "{error}");
        }
        assert!(for_period(request(), Duration::ZERO).is_err());
    }
}
