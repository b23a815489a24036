//! Acquires several locks together.
//!
//! It waits for one key at a time, in sorted order, and only while it holds no later one. Callers that
//! acquired concurrently and backed off could livelock. Between those steps, it [tries](trial) the
//! following keys together.

mod trial;

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use self::trial::{Member, Tried};
use super::collect_bounded;
use crate::api::{Acquire, DistributedLock, Guard, Guards};
use crate::driver::{Losses, Reservation};
use crate::types::{BootInstant, Error, NotAcquired, Progress, Request, Result, Wait};
use crate::util::redact;

/// Each key takes up to 4 kB from the start of the call.
pub(crate) const MAX_KEYS: usize = 10_000;

/// Acquires all of several locks or none, possibly from different stores.
///
/// Takes unpolled futures from `acquire`, `shared` or `permit`, and runs them one after another. For a
/// single store, use [`LockExt::all`](crate::LockExt::all), which acquires free keys together.
///
/// ```
/// # use lockkit_core as lockkit;
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// use lockkit::{LockExt, Memory, all};
///
/// let orders = Memory::new();
/// let stock = Memory::new();
/// stock.core().set_name("stock"); // both are `memory` otherwise
/// # use lockkit::DistributedLock;
/// let both = all([orders.acquire("order:lock:1001"), stock.acquire("item:lock:7")]).await?;
/// both.with(|_both| async { /* stops when either is lost */ }).await
/// # }).unwrap();
/// ```
///
/// The locks are acquired in sorted order: by key, then by [client name](crate::Core::name). This
/// prevents deadlock, provided that all callers use the same client names and hold no other locks.
/// A migration has the name of its old store, unless it is given one.
///
/// The shortest non-zero timeout limits the total wait. Within it, a request with a zero timeout gets
/// a single attempt.
///
/// Where locks are [connections](crate::LeaseKind::Connection), the call first waits until it can
/// have one for each of its keys.
///
/// # Errors
/// Returns the error of the first acquire that fails, and releases the other locks in the
/// background. In addition:
/// - [`Error::Configuration`], before any I/O, if there are more than 10,000 keys or more than the
///   client has connections for, if a key of one client is requested twice, or if a future has
///   already been polled.
/// - [`Error::Lost`] if one lock is lost while waiting for another.
///
/// # Cancel safety
/// Cancel-safe. Locks that were already acquired are released in the background.
pub fn all(acquires: impl IntoIterator<Item = Acquire>) -> AcquireAll {
    let members = collect_bounded(acquires.into_iter().map(Member::from), MAX_KEYS);
    AcquireAll(Box::pin(acquire_in_order(members)))
}

/// Like [`all()`], but takes the requests, so that it can also try their keys together.
pub(crate) fn all_requests<'a, L: DistributedLock + ?Sized>(
    requests: impl IntoIterator<Item = (&'a L, Request)>,
) -> AcquireAll {
    AcquireAll(Box::pin(acquire_in_order(trial::members(collect_bounded(requests, MAX_KEYS)))))
}

/// The future returned by [`all()`]. It is `'static`.
#[must_use = "futures do nothing unless polled"]
pub struct AcquireAll(Pin<Box<dyn Future<Output = Result<Guards>> + Send>>);

impl Future for AcquireAll {
    type Output = Result<Guards>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(cx)
    }
}

impl fmt::Debug for AcquireAll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AcquireAll")
    }
}

async fn acquire_in_order(mut members: Vec<Member>) -> Result<Guards> {
    let clock = members.first().and_then(|first| first.acquire.scheduler()).unwrap_or_default();
    let started = clock.now();
    check_and_sort(&mut members)?;
    members.iter().try_for_each(Member::begin_call)?;
    let limit = shortest_timeout(&members);
    let deadline = limit.map_or(BootInstant::FAR_FUTURE, |limit| started + limit);
    let reservation = reserve(&members, deadline).await;

    let mut partial = PartialGuards::default();
    let mut losses = Losses::default();
    let keys = members.len();
    let mut remaining = VecDeque::from(members);
    while let Some(Member { acquire, .. }) = remaining.pop_front() {
        let acquired = keys - remaining.len() - 1;
        reservation.set_granted(acquired);
        let spent = clock.now().since(started);
        match limit {
            // An acquire accepts a late grant, so a store that grants at once would never end the call.
            Some(limit) if spent >= limit && acquired > 0 => time_out(&acquire),
            Some(limit) => acquire.end_within(limit.saturating_sub(spent)),
            None => {}
        }
        let mut result = tokio::select! {
            biased;
            lost = &mut losses => return Err(Error::Lost(lost)),
            result = acquire => result,
        };
        if let (Err(Error::NotAcquired(details)), Some(timeout)) = (&mut result, limit) {
            add_progress(details, Progress { acquired, keys, timeout }, spent);
        }
        let guard = result?;
        losses.watch(&guard);
        partial.0.push(guard);

        let mut goes_on = true;
        while goes_on {
            let tried = tokio::select! {
                biased;
                lost = &mut losses => return Err(Error::Lost(lost)),
                tried = trial::try_next(&mut remaining, &clock, deadline) => tried,
            };
            let Tried { guards, has_all } = tried;
            for guard in guards {
                losses.watch(&guard);
                partial.0.push(guard);
            }
            goes_on = has_all;
        }
    }
    partial.0.ensure_held()?;
    Ok(std::mem::take(&mut partial.0))
}

fn check_and_sort(members: &mut [Member]) -> Result<()> {
    if members.len() > MAX_KEYS {
        return Err(Error::configuration(format!(
            "`all` accepts at most {MAX_KEYS} keys; use fewer and coarser keys"
        )));
    }
    members.iter_mut().try_for_each(|member| member.acquire.ensure_unstarted())?;
    members.sort_by(|a, b| a.acquire.target().cmp(&b.acquire.target()));
    match members.array_windows().find(|[a, b]| a.acquire.target() == b.acquire.target()) {
        Some([twice, _]) => Err(duplicate_key_error(&twice.acquire)),
        None => Ok(()),
    }
}

/// If this fails, so does the first acquire, which reports the error in its events too.
async fn reserve(members: &[Member], deadline: BootInstant) -> Reservation {
    let claims: Vec<_> = members.iter().filter_map(|member| member.acquire.live()).collect();
    Reservation::new(&claims, deadline).await.unwrap_or_else(|error| {
        if let Some(first) = members.first() {
            first.acquire.reject(error);
        }
        Reservation::default()
    })
}

fn time_out(acquire: &Acquire) {
    let Some((key, _)) = acquire.target() else { return };
    let details = NotAcquired { last_error: Some(out_of_time()), ..NotAcquired::new(key.clone()) };
    acquire.reject(Error::NotAcquired(Box::new(details)));
}

fn out_of_time() -> Arc<Error> {
    Arc::new(Error::unavailable(
        "the earlier keys left too little time for this one; raise the timeout",
    ))
}

/// Makes the failure of one acquire describe the whole call, which had `spent` that time on other keys.
fn add_progress(details: &mut NotAcquired, progress: Progress, spent: Duration) {
    details.progress = Some(progress);
    details.waited += spent;

    // One attempt that had only the last tenth of the time shows little about the store.
    let left = progress.timeout.saturating_sub(spent);
    let was_rushed = progress.acquired > 0 && details.attempts <= 1 && left < progress.timeout / 10;
    if details.last_error.is_some() && was_rushed {
        details.last_error = Some(out_of_time());
    }
}

/// The locks acquired so far. If `all` fails or is cancelled, no work was done under them, so they
/// are released without waiting for `min_hold`.
#[derive(Default)]
struct PartialGuards(Guards);

impl Drop for PartialGuards {
    fn drop(&mut self) {
        self.0.iter().for_each(Guard::skip_min_hold);
    }
}

/// The shortest timeout that is neither zero nor unlimited.
fn shortest_timeout(members: &[Member]) -> Option<Duration> {
    let timeouts = members.iter().filter_map(|member| match member.acquire.wait() {
        Some(Wait::Within(wait)) if !wait.is_zero() => Some(wait),
        _ => None,
    });
    timeouts.min()
}

fn duplicate_key_error(acquire: &Acquire) -> Error {
    let (key, name) = acquire.target().map_or(("", ""), |(key, name)| (key.as_str(), name));
    Error::configuration(format!(
        "key `{}` of `{name}` is requested twice in one call; if these are two stores, \
         give them different names (`Core::set_name`)",
        redact(key).escape_debug()
    ))
}
