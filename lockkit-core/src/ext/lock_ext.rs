//! The methods that applications call.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

#[cfg(doc)]
use super::all;
use super::all::all_requests;
use super::any::{self, any};
#[cfg(feature = "schedule")]
use super::job::calendar::on_schedule;
use super::job::status::JobStatus;
use super::job::{JobOutcome, list, once_per, record};
use super::lead::lead;
use super::single_flight::{locked_only, single_flight};
use super::with::with;
use super::{AcquireAll, FillOptions, Observer, collect_bounded};
#[cfg(feature = "schedule")]
use super::{Occurrence, Schedule};
use crate::api::{Acquire, Administrator, DistributedLock, Guard, Interrupted, TryAcquire};
use crate::events::Subscriber;
use crate::types::{Error, Key, Request, Result};

/// The locking methods that applications call, available on every [`DistributedLock`].
///
/// # Contended keys
/// The tasks of one client acquire a key in FIFO order, except that those that can hold it together also go
/// together: all readers before the next writer, or one waiter per free permit. On a store without a [FIFO
/// queue](crate::Capabilities::fair), clients take turns. A long wait is then likelier for a waiter that
/// has a much higher latency than its rivals. It is also likelier for one that gets no release
/// notifications, if the holders keep the key for 100 ms or more.
///
/// ## An oversubscribed key
/// A key is *oversubscribed* if requests arrive faster than it can serve them, so that its oldest waiters
/// keep giving up. A client then skips a waiter that is about to give up, if another one can use the key.
/// For example, if 150 requests per second arrive for a key that can serve 40, about 40 get it shortly
/// before their timeout, and the others fail with [`Error::NotAcquired`]. A caller without a timeout is
/// still served.
///
/// lockkit also learns when callers are dropped, but only after the first ones, which may get the key too
/// late to finish their work. With `stored_reentrancy=true`, every waiter with an `owner` polls while
/// another client keeps the key for long, because its owner may be that holder. A re-entry through another
/// client waits for such a poll.
///
/// ## A backlogged client
/// On a FIFO store, a client is *backlogged* if it has more than 32 waiters for a key, or if they keep
/// giving up while others arrive. It then keeps only a few places in the store's queue, and its oldest
/// waiter gets each grant. That is one place, up to two per permit, or up to 32 in a chain. The order
/// across clients returns when the client has no waiter left, and none has given up for about two timeouts.
///
/// - Callers that only time out behind one long holder keep their order.
/// - Readers that can hold the key together each get their own place. On an oversubscribed key, such a
///   group can pass up to 31 writers of its client, because fewer and larger groups leave more time for
///   both.
/// - Waiters share places if they have the same mode, `ttl`, `op_timeout`, `stop_margin` and label, and no
///   `owner` or limit on attempts. Other waiters are held back too, but lose a place when they give up. A
///   caller that waits for a permit can use only a place that was taken during its own call, which keeps
///   its fencing token in order.
/// - The events of such a caller can have two claim tokens: one in `Waiting`, and another in the event that
///   ends its wait.
///
/// ## Chained claims
/// On Redis, etcd and ZooKeeper, a client stores the claims of its next waiters directly behind its
/// holder's. Each starts as soon as the guard before it is released, and has its own claim token, fencing
/// token, TTL and label. Callers keep their order, unless an attempt stalls or fails.
///
/// - Only ordinary exclusive waits are chained. `try_acquire`, jobs, `lead`, and requests with `min_hold`,
///   an `owner` or a limit on attempts wait for the store. So do all claims on Redis and ZooKeeper with
///   `names=raw` or an empty `prefix`, which other libraries may share.
/// - A chain ends unless its holder releases normally. After a loss, a ticket, or work that `max_hold` or a
///   stop margin has ended, the next waiter waits for the store.
/// - `inspect` can show the previous holder for about one round trip. Its `held_for` counts from when the
///   claim was stored.
/// - A forced release on Redis removes the whole chain. Its claims keep starting until the client finds
///   out, about one round trip after the next release. Their fencing tokens are below that of the next
///   holder.
pub trait LockExt: DistributedLock {
    /// Acquires a lock, waiting up to the request's timeout (5 s by default).
    ///
    /// # Errors
    /// - [`Error::NotAcquired`]: the key stayed busy. If `last_error` is
    ///   set, the last attempt failed instead, and the state of the key is unknown.
    /// - [`Error::Unavailable`]: the timeout is zero or `attempts` is 1, and the store did
    ///   not respond.
    /// - [`Error::Permission`],
    ///   [`Error::Configuration`] and
    ///   [`Error::Unsupported`] are returned immediately, without a
    ///   retry.
    ///
    /// # Cancel safety
    /// Cancel-safe. If the future is dropped, requests that were already sent are undone in the
    /// background. A future that is no longer polled is cleaned up when its timeout expires.
    fn acquire(&self, request: impl Into<Request>) -> Acquire {
        self.acquire_with(request.into())
    }

    /// Tries to acquire a lock without waiting, whatever the request's `timeout` is.
    ///
    /// A request that fails is repeated with the same claim token, because its connection may have
    /// been stale. The call takes at most `op_timeout`, plus `connect_timeout` if that is longer.
    /// With `min_hold`, a slow connection gets at most half of that.
    ///
    /// Returns `None` if the key is held, or if a conflicting task of this client is waiting for it. On
    /// backends with re-entrancy across processes, a request with an owner may bypass those
    /// waiters. If this client is still releasing the key, the call waits for that within its time
    /// limit, and then fails with [`Error::Unavailable`].
    ///
    /// # Errors
    /// Same as [`acquire`](Self::acquire), except that a busy key is not an error.
    ///
    /// # Cancel safety
    /// Same as [`acquire`](Self::acquire).
    fn try_acquire(&self, request: impl Into<Request>) -> TryAcquire {
        TryAcquire::new(self.acquire_with(request.into().timeout(Duration::ZERO)))
    }

    /// Acquires a shared (read) lock.
    ///
    /// # Errors
    /// Same as [`acquire`](Self::acquire).
    ///
    /// # Cancel safety
    /// Same as [`acquire`](Self::acquire).
    fn shared(&self, request: impl Into<Request>) -> Acquire {
        self.acquire_with(request.into().shared())
    }

    /// Acquires one of `limit` permits of a key. If its holders have another limit, waits until they
    /// have left. On backends without permits, use [`any`](Self::any).
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use std::num::NonZeroU32;
    /// use lockkit::{LockExt, Memory};
    ///
    /// const LIMIT: NonZeroU32 = NonZeroU32::new(3).unwrap();
    /// Memory::new().permit("export:lock:slots", LIMIT).await?.release().await
    /// # }).unwrap();
    /// ```
    ///
    /// Steady traffic with the old limit can keep a caller with a new one out. While a key has permits, an
    /// exclusive or shared acquire of it is a configuration error.
    ///
    /// # Errors
    /// Same as [`acquire`](Self::acquire). [`Error::Configuration`] if the holders still have another
    /// limit at the timeout.
    ///
    /// # Cancel safety
    /// Same as [`acquire`](Self::acquire).
    fn permit(&self, request: impl Into<Request>, limit: NonZeroU32) -> Acquire {
        self.acquire_with(request.into().permit(limit))
    }

    /// Acquires all of several locks or none. The function [`all()`] describes the
    /// details, and also accepts locks from different stores.
    ///
    /// Once the call has its first key, it tries the others together. If one is busy, it releases those
    /// that sort after it, and continues in order.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkit::{LockExt, Memory};
    ///
    /// let accounts = Memory::new().all(["account:lock:7", "account:lock:3"]).await?;
    /// let fence = accounts.get("account:lock:3").and_then(|guard| guard.fence());
    /// accounts.release().await
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Same as [`all()`].
    ///
    /// # Cancel safety
    /// Same as [`acquire`](Self::acquire).
    fn all<R: Into<Request>>(&self, requests: impl IntoIterator<Item = R>) -> AcquireAll {
        all_requests(requests.into_iter().map(|request| (self, request.into())))
    }

    /// Acquires one free key of a pool. [`Guard::key`] returns which.
    ///
    /// This works on every backend, and also serves as a semaphore whose size can change.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkit::{LockExt, Memory};
    ///
    /// let lock = Memory::new();
    /// let devices = || (0..4).map(|n| format!("device:lock:{n}"));
    /// let first = lock.any(devices()).await?;
    /// let second = lock.any(devices()).await?;
    /// assert_ne!(first.key(), second.key());
    /// # Ok::<(), lockkit::Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// The keys are tried one at a time, in random order. After a miss, most backends read the other keys
    /// together, so that only free ones are tried. If all are busy, the call waits for the first that is
    /// freed. It queues on only one key, and watches the others without a claim. On backends whose locks
    /// are [connections](crate::LeaseKind::Connection), it polls. A call that fails is reported
    /// [once](crate::EventKind::AcquireFailed), with the first key of the pool.
    ///
    /// To set options, pass a [`Request`] for each key. The shortest timeout limits the whole call. With
    /// a zero timeout, each key is checked once. With a limit on [`attempts`](Request::attempts), the call
    /// polls, and the lowest limit applies to every key.
    ///
    /// # Two keys of one pool
    /// Calling `any` twice can deadlock: each caller gets one key, and waits for a second that another
    /// caller holds. To prevent that, let only one caller at a time collect its keys:
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkit::{LockExt, Memory};
    ///
    /// let lock = Memory::new();
    /// let gpus = || (0..4).map(|n| format!("gpu:{n}"));
    /// let collect = |_guard| async {
    ///     Ok::<_, lockkit::Error>((lock.any(gpus()).await?, lock.any(gpus()).await?))
    /// };
    /// let (first, second) = lock.with("gpu:collecting", collect).await??;
    /// assert_ne!(first.key(), second.key());
    /// # Ok::<(), lockkit::Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Same as [`acquire`](Self::acquire). [`Error::Configuration`], before any I/O, unless there are 1
    /// to 1,024 requests with different keys, all exclusive and without an `owner`.
    ///
    /// # Cancel safety
    /// Same as [`acquire`](Self::acquire).
    fn any<R: Into<Request>>(
        &self,
        requests: impl IntoIterator<Item = R>,
    ) -> impl Future<Output = Result<Guard>> + Send {
        any(self, collect_bounded(requests.into_iter().map(Into::into), any::MAX_KEYS))
    }

    /// Runs `work` while holding a lock. The lock is released when `work` completes, panics or is
    /// cancelled. If the lock is lost, `work` is cancelled at its next await point.
    ///
    /// If `work` can fail, name its error type. The first `?` is then for the lock, and the second for
    /// the work:
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkit::{LockExt, Memory};
    ///
    /// let lock = Memory::new();
    /// let sell = |_guard| async {
    ///     let stock: u32 = "12".parse()?;
    ///     Ok::<_, std::num::ParseIntError>(stock - 1)
    /// };
    /// let left = lock.with("stock:lock:7", sell).await??;
    /// # assert_eq!(left, 11);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Any error of [`acquire`](Self::acquire), or [`Error::Lost`] if the lock
    /// was lost. In that case, `work` was either cancelled or completed before the loss was
    /// detected; [`with_outcome`](Self::with_outcome) distinguishes the two.
    ///
    /// A release without a response is not an error: the lock was held throughout the work, and the
    /// release is retried in the background.
    ///
    /// # Cancel safety
    /// Dropping the future cancels `work` and releases the lock in the background.
    fn with<T: Send, W>(
        &self,
        request: impl Into<Request>,
        work: impl FnOnce(Arc<Guard>) -> W + Send,
    ) -> impl Future<Output = Result<T>> + Send
    where
        W: Future<Output = T> + Send,
    {
        let acquire = self.acquire(request);
        async move { Ok(with(acquire.await?, work).await?) }
    }

    /// Like [`with`](Self::with), but reports a loss as [`Interrupted`], which has the output of
    /// `work` if that completed.
    ///
    /// # Errors
    /// The outer error is any error of [`acquire`](Self::acquire), and `work` has then not started.
    ///
    /// # Cancel safety
    /// Same as [`with`](Self::with).
    fn with_outcome<T: Send, W>(
        &self,
        request: impl Into<Request>,
        work: impl FnOnce(Arc<Guard>) -> W + Send,
    ) -> impl Future<Output = Result<Result<T, Interrupted<T>>>> + Send
    where
        W: Future<Output = T> + Send,
    {
        let acquire = self.acquire(request);
        async move { Ok(with(acquire.await?, work).await) }
    }

    /// Runs `job` unless the latest occurrence of `schedule`, or a later one, has succeeded.
    ///
    /// Each call checks once and returns, so call it in a loop, such as every minute. It needs the
    /// `schedule` feature.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkit::{Error, LockExt, Memory, Schedule};
    ///
    /// let lock = Memory::new();
    /// let nightly = Schedule::new("0 2 * * *", "UTC")?;
    /// let report = |_guard, scheduled_at| async move {
    ///     println!("sending the report of {scheduled_at:?}");
    ///     Ok::<_, Error>(())
    /// };
    /// let occurrence = lock.on_schedule("nightly:lock:report", &nightly, report).await?;
    /// println!("{:?}, next due at {:?}", occurrence.outcome, occurrence.next_due);
    /// # Ok::<(), Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// Any number of instances may call this, as often as they like. `job` gets the time of its
    /// occurrence, which is the same for every attempt and so serves as an idempotency key. Failures,
    /// waiting and the request's defaults are as in [`once_per`](Self::once_per).
    ///
    /// Of several missed occurrences, only the latest one runs. A call that is at most ten seconds
    /// early waits for the occurrence. A new or edited schedule skips occurrences from more than five
    /// minutes before its first call.
    ///
    /// Missed occurrences are reported in an event and a log message, and two simultaneous calls can both
    /// report them. Those from before a schedule's first call are not reported. A call that has waited runs
    /// the latest occurrence, so waiters do not replay a backlog.
    ///
    /// # Changing a schedule
    /// Returning to an earlier schedule is not an edit, so its latest occurrence runs if it has no success.
    /// While a rollout has two schedules in use, the occurrences of both are due, and one that they share
    /// runs once.
    ///
    /// To move from `once_per` to a schedule, keep the key, and call both at the scheduled time until the
    /// rollout ends. A success of `once_per` counts for an occurrence if it was early by at most a tenth of
    /// the schedule's interval, and a scheduled run counts for the period of its occurrence.
    ///
    /// # Errors
    /// Same as [`once_per`](Self::once_per), except that the key is limited to 491 bytes, and that a
    /// record is implausible if it is after the next occurrence and more than five minutes ahead.
    ///
    /// Also [`Error::Configuration`], once, if the schedule appears to be new and would skip its latest
    /// occurrence, but the store can have lost the job's record since then. Redis does so when it
    /// restarts without an append-only file.
    ///
    /// # Cancel safety
    /// Same as [`once_per`](Self::once_per).
    #[cfg(feature = "schedule")]
    fn on_schedule<T: Send, E: From<Error> + Send, W>(
        &self,
        request: impl Into<Request> + Send,
        schedule: &Schedule,
        job: impl FnOnce(Arc<Guard>, SystemTime) -> W + Send,
    ) -> impl Future<Output = Result<Occurrence<T>, E>> + Send
    where
        W: Future<Output = Result<T, E>> + Send,
    {
        async move { on_schedule(self, request.into(), schedule, job).await }
    }

    /// Runs `job` unless it has already succeeded in the current period or is running elsewhere.
    ///
    /// Any number of instances may call this, as often as they like. A success is recorded in the
    /// store. After an error, panic, cancellation, crash or lost lock, the job is due again as soon
    /// as its key is free, so it should be safe to repeat. If the lock is lost, `job` is cancelled at its
    /// next await point.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use std::time::Duration;
    /// use lockkit::{Error, JobOutcome, LockExt, Memory};
    ///
    /// let lock = Memory::new();
    /// let day = Duration::from_hours(24);
    /// let report = || lock.once_per("nightly:lock:report", day, |_guard| async { Ok::<_, Error>(7) });
    /// assert_eq!(report().await?, JobOutcome::Ran(7));
    /// assert!(matches!(report().await?, JobOutcome::AlreadyDone { .. }));
    /// # Ok::<(), Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// Periods are counted from the job's first attempt, so late runs do not shift them. Each opens
    /// a tenth of a period early, which is the tolerance for clock skew and scheduling jitter if that
    /// attempt was on schedule. Otherwise, call [`forget_job`](Self::forget_job). A run
    /// counts for the period in which it starts, and missed periods are not made up.
    ///
    /// The request's timeout defaults to zero. With a timeout, the call waits for a running job and
    /// takes over if that fails. It does not repeat a run that succeeds, even if the next period has
    /// opened during the wait. Set `max_hold` to limit a job that can hang.
    ///
    /// The record has a fixed size and stays until [`forget_job`](Self::forget_job), so do not put a
    /// date in the key.
    ///
    /// Use a schedule for calendar months. The boundaries of a 28-day period move through the month, so a
    /// retry could run the job twice in one month.
    ///
    /// # Errors
    /// The error of `job`, or one of these, converted to `E`:
    /// - Any error of [`acquire`](Self::acquire). A busy key is an error only if the job is due, and
    ///   another holder than its run still has the key five seconds after the request's timeout. The
    ///   run of an earlier period counts as another holder.
    /// - [`Error::Lost`]. The success is recorded only if the job completed before the loss was
    ///   detected.
    /// - [`Error::Unavailable`] if the record cannot be read or written. Once the lock is held, each
    ///   request is retried for one TTL. `job` starts only after its record has been created. If a
    ///   success was not recorded, the message says so.
    /// - [`Error::Configuration`] if the request is not exclusive or has an `owner` or `min_hold`, if
    ///   the key exceeds 508 bytes, or if the last success is both more than a period and more than a
    ///   minute in the future.
    ///
    /// # Cancel safety
    /// Dropping the future cancels `job` and releases the lock in the background. If `job` has just
    /// completed, its success may not be recorded.
    fn once_per<T: Send, E: From<Error> + Send, W>(
        &self,
        request: impl Into<Request> + Send,
        period: Duration,
        job: impl FnOnce(Arc<Guard>) -> W + Send,
    ) -> impl Future<Output = Result<JobOutcome<T>, E>> + Send
    where
        W: Future<Output = Result<T, E>> + Send,
    {
        async move { once_per(self, request.into(), period, job).await }
    }

    /// Returns when the last successful run of a [job](Self::once_per) started, if there was one.
    /// For a run on a schedule, this is the time of its occurrence.
    ///
    /// # Errors
    /// Same as [`watermark`](crate::Administrator::watermark).
    /// Also [`Error::Configuration`] if `key` is invalid.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    fn last_success(
        &self,
        key: impl AsRef<str>,
    ) -> impl Future<Output = Result<Option<SystemTime>>> + Send {
        let key = Key::new(key);
        async move { record::last_success(self, &key?).await }
    }

    /// Lists the [jobs](Self::once_per) whose keys start with `prefix`, in the order of their keys.
    /// An empty prefix lists all jobs. The store provides their periods and schedules. On Redis this
    /// scans all keys.
    ///
    /// To monitor a job, allow it a grace period in which to start, and alert if
    /// [`next_due_with_grace`](JobStatus::next_due_with_grace) is further in the past than that. A
    /// first attempt that hangs is not overdue until the next one is due, so limit it with
    /// [`Request::max_hold`]. Also alert if a job is not listed, or if the time at which it is due is unknown.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use std::time::Duration;
    /// use lockkit::{Error, JobState, LockExt, Memory};
    ///
    /// let lock = Memory::new();
    /// let fail = |_guard| async { Err::<(), _>(Error::unavailable("the mail server is down")) };
    /// assert!(lock.once_per("nightly:report", Duration::from_hours(24), fail).await.is_err());
    /// assert_eq!(lock.jobs("nightly:").await?[0].state, JobState::Failed);
    /// # Ok::<(), Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// If the backend cannot report holders, the key of an attempt that has not ended is acquired
    /// briefly, to distinguish a run from a crash. If that fails, as it does for a user who may only
    /// read, the job is listed with a [`holder_error`](JobStatus::holder_error).
    ///
    /// # Errors
    /// Any error of [`list_watermarks`](crate::Administrator::list_watermarks) or
    /// [`ping`](DistributedLock::ping).
    ///
    /// # Cancel safety
    /// Cancel-safe.
    fn jobs(&self, prefix: &str) -> impl Future<Output = Result<Vec<JobStatus>>> + Send {
        list::jobs(self, prefix)
    }

    /// Deletes the record of a [job](Self::once_per), and returns whether there was one. The next call
    /// of `once_per` runs the job, and its periods are counted from then. A schedule counts as new
    /// again, so it skips an occurrence that is more than five minutes old.
    ///
    /// # Errors
    /// Same as [`remove_watermark`](crate::Administrator::remove_watermark).
    /// Also [`Error::Configuration`] if `key` is invalid.
    ///
    /// # Cancel safety
    /// If cancelled after the first poll, part of the record may be deleted. It is safe to repeat.
    fn forget_job(&self, key: impl AsRef<str>) -> impl Future<Output = Result<bool>> + Send {
        let key = Key::new(key);
        async move { record::forget(self, &key?).await }
    }

    /// Returns a cached value. If it is missing, one caller among all processes runs `fill`, while
    /// the others wait and then repeat their `lookup`.
    ///
    /// `fill` must store the value where `lookup` finds it. If it fails, is cancelled or its process
    /// dies, another caller takes over. A hit sends no request to the lock's store, and on a miss,
    /// only one task per client contends for the lock.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use std::sync::OnceLock;
    /// use lockkit::{Error, LockExt, Memory};
    ///
    /// let lock = Memory::new();
    /// let cache = OnceLock::new();
    /// let lookup = || async { Ok::<_, Error>(cache.get().copied()) };
    /// let fill = |_guard| async { Ok(*cache.get_or_init(|| 42)) };
    /// assert_eq!(lock.single_flight("price:lock:7", lookup, fill).await?, 42);
    /// # Ok::<(), Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// The request's timeout limits the wait, but not this caller's own `fill`. It defaults to the
    /// client's timeout plus the TTL, which covers a crash only if the fills are short.
    ///
    /// # Errors
    /// The error of this caller's `lookup` or `fill`, or any error of [`with`](Self::with), converted
    /// to `E`. [`Error::Configuration`] if the request is not exclusive or has an `owner` or
    /// `min_hold`.
    ///
    /// # Cancel safety
    /// Dropping the future cancels `lookup` or `fill`, and releases the lock in the background.
    fn single_flight<T: Send, E: From<Error> + Send, Lookup, Fill>(
        &self,
        request: impl Into<Request> + Send,
        lookup: impl FnMut() -> Lookup + Send,
        fill: impl FnOnce(Arc<Guard>) -> Fill + Send,
    ) -> impl Future<Output = Result<T, E>> + Send
    where
        Lookup: Future<Output = Result<Option<T>, E>> + Send,
        Fill: Future<Output = Result<T, E>> + Send,
    {
        async move {
            let fill = |guard| {
                let fill = locked_only(guard).map(fill);
                async move { fill?.await }
            };
            single_flight(self, request.into(), FillOptions::default(), lookup, fill).await
        }
    }

    /// Like [`single_flight`](Self::single_flight), with `options` for failures. `fill` gets no guard
    /// if it runs [without the lock](FillOptions::fill_if_unavailable).
    ///
    /// # Errors
    /// Same as [`single_flight`](Self::single_flight). With [`FillOptions::fail_together`], also
    /// [`Error::Unavailable`] if another task's fill has failed.
    ///
    /// # Cancel safety
    /// Same as [`single_flight`](Self::single_flight).
    fn single_flight_with<T: Send, E: From<Error> + Send, Lookup, Fill>(
        &self,
        request: impl Into<Request> + Send,
        options: FillOptions,
        lookup: impl FnMut() -> Lookup + Send,
        fill: impl FnOnce(Option<Arc<Guard>>) -> Fill + Send,
    ) -> impl Future<Output = Result<T, E>> + Send
    where
        Lookup: Future<Output = Result<Option<T>, E>> + Send,
        Fill: Future<Output = Result<T, E>> + Send,
    {
        async move { single_flight(self, request.into(), options, lookup, fill).await }
    }

    /// Takes over a lock from the `ticket` that [`Guard::detach`] returned, usually in another
    /// process. The guard has the original mode, TTL and fencing token, and is renewed automatically.
    /// Its `op_timeout` and `stop_margin` are those of this client's settings.
    ///
    /// A ticket can be used once. Of several concurrent calls, at most one succeeds.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkit::{LockExt, Memory};
    ///
    /// let web = Memory::new();
    /// let worker = web.another_client();
    /// let ticket = web.acquire("export:lock:7").await?.detach().await?;
    /// let guard = worker.resume(&ticket).await?;
    /// assert!(worker.resume(&ticket).await.is_err_and(|error| error.is_lost()));
    /// guard.release().await
    /// # }).unwrap();
    /// ```
    ///
    /// The call takes at most `op_timeout`. A ticket has these edge cases:
    ///
    /// - On Redlock, two concurrent calls can both fail, and the lock is then released.
    /// - A ticket that is truncated within its key, or is from another store of the same kind, looks
    ///   expired.
    /// - If the original acquire was retried, a delayed request can create the lock again after its
    ///   release, provided that the key is free. The ticket then works twice.
    ///
    /// # Errors
    /// - [`Error::Lost`]: the ticket has been used or has expired. A later holder is not affected.
    /// - [`Error::Configuration`]: the ticket is malformed, or from another kind of backend.
    /// - Any error of [`try_acquire`](Self::try_acquire).
    ///
    /// # Cancel safety
    /// If the call is cancelled or fails after the store has executed it, the lock is released in the
    /// background and the ticket is spent.
    fn resume(&self, ticket: &str) -> Acquire {
        self.core().resume(ticket, None, |claim| self.contend(claim))
    }

    /// Like [`resume`](Self::resume), but the lock gets `ttl` instead of its original TTL.
    ///
    /// A ticket needs a TTL that covers its time in a queue. With a shorter one, the key becomes free
    /// soon after the worker crashes.
    ///
    /// # Errors
    /// Same as [`resume`](Self::resume). Also [`Error::Configuration`] if `ttl` is outside the
    /// backend's range, in which case the ticket remains valid.
    ///
    /// # Cancel safety
    /// Same as [`resume`](Self::resume).
    fn resume_with_ttl(&self, ticket: &str, ttl: Duration) -> Acquire {
        self.core().resume(ticket, Some(ttl), |claim| self.contend(claim))
    }

    /// Takes part in a leader election and runs `work` each time this instance becomes the leader.
    /// The guard's fencing token identifies the term.
    ///
    /// When the lease expires, `work` is cancelled at its next await point, before another leader
    /// can be elected. After any loss, this instance campaigns again, with a backoff that grows
    /// while terms are short. It also does so if `work` detects the loss and returns. To resign,
    /// return from `work` while still the leader, or drop this future.
    ///
    /// To shut down, make `work` return after its current step, and call [`close`](Self::close) while
    /// you keep awaiting this future. A follower then returns [`Error::Configuration`], which is its
    /// normal exit. `close` neither interrupts a leader nor waits for it. The leader releases the lock
    /// before this future returns.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # use tokio::task::{yield_now as step, yield_now as shutdown_signal};
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use std::sync::atomic::{AtomicBool, Ordering};
    /// use std::time::Duration;
    /// use lockkit::{LockExt, Memory};
    ///
    /// let lock = Memory::new();
    /// let stopping = &AtomicBool::new(false);
    /// let campaign = lock.lead("scheduler:lock:leader", |_term| async move {
    ///     while !stopping.load(Ordering::Relaxed) {
    ///         step().await;
    ///     }
    /// });
    /// tokio::pin!(campaign);
    /// tokio::select! {
    ///     result = &mut campaign => return result,
    ///     () = shutdown_signal() => stopping.store(true, Ordering::Relaxed),
    /// }
    /// // A follower withdraws, with an error. A leader finishes its step and releases the lock.
    /// let _ = tokio::join!(campaign, lock.close(Duration::from_secs(5)));
    /// # Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// `work` is called once per term, so its future cannot borrow from it mutably. To read a channel in
    /// each term, share the receiver through a mutex:
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkit::{LockExt, Memory, Request};
    ///
    /// let lock = Memory::new();
    /// let (sender, receiver) = tokio::sync::mpsc::channel::<String>(16);
    /// # drop(sender);
    /// let tasks = &tokio::sync::Mutex::new(receiver);
    /// let candidate = Request::new("scheduler:lock:leader").label("node-3");
    /// let leading = lock.lead(candidate, |term| async move {
    ///     while let Some(task) = tasks.lock().await.recv().await {
    ///         println!("{task} in term {:?}", term.fence());
    ///     }
    /// });
    /// leading.await
    /// # }).unwrap();
    /// ```
    ///
    /// A lost term is logged through `tracing`, with its cause. So is an outage in which the
    /// candidate's attempts have failed for one TTL or 30 s, whichever is shorter.
    ///
    /// The candidate waits indefinitely unless the request has a timeout. Blocking code and spawned
    /// tasks cannot be cancelled, so they should check [`Guard::is_held`] and pass the fencing
    /// token to the protected resource.
    ///
    /// # Errors
    /// Same as [`acquire`](Self::acquire). Requests to an unresponsive store are retried. Without a
    /// timeout or attempt limit, so is [`Error::Permission`], until it has lasted for one TTL. A request
    /// with an owner is a configuration error, and so is a campaign on a closed client.
    ///
    /// # Cancel safety
    /// Dropping the future cancels `work` and releases the lock in the background.
    fn lead<T: Send, W>(
        &self,
        request: impl Into<Request> + Send,
        work: impl FnMut(Arc<Guard>) -> W + Send,
    ) -> impl Future<Output = Result<T>> + Send
    where
        W: Future<Output = T> + Send,
    {
        async move { lead(self, request.into(), work).await }
    }

    /// Watches the holder of `key`, such as the current leader. Polls the store every `poll_max`
    /// (500 ms by default). If `key` is invalid, [`Observer::next`] fails.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkit::{LockExt, Memory, Request};
    ///
    /// let lock = Memory::new();
    /// let _leader = lock.acquire(Request::new("scheduler:lock:leader").label("node-3")).await?;
    /// let mut leaders = lock.observe("scheduler:lock:leader");
    /// let leader = leaders.next().await?.and_then(|holder| holder.label);
    /// assert_eq!(leader.as_deref(), Some("node-3"));
    /// # Ok::<(), lockkit::Error>(())
    /// # }).unwrap();
    /// ```
    fn observe(&self, key: impl AsRef<str>) -> Observer<'_, Self> {
        Observer::new(self, key.as_ref())
    }

    /// Delivers this client's future events to `subscriber`, such as `Metrics` or `Traces`.
    fn subscribe(&self, subscriber: impl Subscriber) {
        self.core().subscribe(subscriber);
    }

    /// Returns the administrative operations, which include diagnostics and watermarks. Performs no I/O.
    fn administer(&self) -> Administrator<'_> {
        Administrator::new(self)
    }

    /// Rejects new claims, ends the campaigns of [followers](Self::lead), and waits up to `deadline` for
    /// the background cleanup of dropped futures and guards. Existing guards remain valid and are still
    /// renewed. Other calls that have started continue, including `all`, `any`, jobs and `single_flight`.
    ///
    /// Returns whether the cleanup finished in time. That includes any `min_hold` that this client
    /// must enforce because the store cannot.
    ///
    /// Before returning, waits up to one more second, within `deadline`, for subscribers to handle
    /// queued events.
    ///
    /// # Cancel safety
    /// Cancel-safe. The client remains closed.
    fn close(&self, deadline: Duration) -> impl Future<Output = bool> + Send {
        async move {
            let scheduler = self.core().scheduler();
            let end = scheduler.now() + deadline;
            let clean = self.core().close(deadline).await;
            tokio::select! {
                biased;
                () = self.disconnect() => {}
                // Work that `disconnect` has spawned continues in the background.
                () = scheduler.sleep_until(end) => {}
            }
            let remaining = end.since(scheduler.now());
            self.core().flush_events(remaining.min(Duration::from_secs(1))).await;
            clean
        }
    }
}

impl<T: DistributedLock + ?Sized> LockExt for T {}
