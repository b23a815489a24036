//! Cancel safety. After each number of polls, a future is dropped, left unpolled, leaked, or
//! dropped with its runtime. Nothing may remain in the store, the local queue or the background
//! runtime.
//!
//! All cases run in one test, because background tasks are counted per process. They use real
//! time, because simulated tasks and timers are not counted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::common::{Fixture, LIMIT, MS, assert_no_tasks, poll_up_to, real_fixture, timed};
use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::faulty::{Fault, LogEntry, Op, Outcome};
use conformance_tests::is_on_time;
use lockkit_core::testing::watchdog_entries;
use lockkit_core::{Acquire, DistributedLock, LockExt, Memory, Request, Stage};
use tokio::task::JoinSet;

const TTL: Duration = Duration::from_secs(60);
const WAIT: Duration = Duration::from_millis(400);

fn request() -> Request {
    Request::new("k").ttl(TTL).op_timeout(MS(300)).timeout(WAIT)
}

fn fixtures() -> [Fixture<Memory>; 2] {
    [Memory::new(), Memory::fair()].map(real_fixture)
}

/// Runs `case` concurrently for each of `inputs` on each kind of store, then asserts that no
/// background task remains.
async fn run_cases<T, F>(
    inputs: impl IntoIterator<Item = T>,
    case: impl Fn(Fixture<Memory>, T) -> F,
) where
    T: Clone,
    F: Future<Output = ()> + Send + 'static,
{
    let mut cases = JoinSet::new();
    for input in inputs {
        for fixture in fixtures() {
            cases.spawn(case(fixture, input.clone()));
        }
    }
    cases.join_all().await;
    assert_no_tasks().await;
}

/// How an unfinished future is abandoned.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Abandonment {
    Dropped,
    Kept,
    Forgotten,
    RuntimeEnds,
}

/// Returns each kind of abandonment with each number of polls.
fn abandonments() -> impl Iterator<Item = (Abandonment, usize)> {
    [Abandonment::Dropped, Abandonment::Kept, Abandonment::Forgotten, Abandonment::RuntimeEnds]
        .into_iter()
        .flat_map(|abandonment| (0..4).map(move |polls| (abandonment, polls)))
}

/// Polls the future from `start` up to `polls` times, then abandons it. Returns the future if the
/// caller must keep it alive.
async fn abandon<F>(start: F, polls: usize, abandonment: Abandonment) -> Option<Acquire>
where
    F: FnOnce() -> Acquire + Send + 'static,
{
    if abandonment == Abandonment::RuntimeEnds {
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(async {
                // The runtime shuts down while one of its tasks owns the future.
                let task = tokio::spawn(async move {
                    let _unfinished = poll_up_to(start(), polls).await;
                    std::future::pending::<()>().await;
                });
                let _ = tokio::time::timeout(MS(60), task).await;
            });
        });
        tokio::task::spawn_blocking(move || thread.join().unwrap()).await.unwrap();
        return None;
    }
    let since = Instant::now();
    match poll_up_to(start(), polls).await {
        Ok(Ok(guard)) => drop(guard),
        // On an overloaded machine, the acquire may time out.
        Ok(Err(error)) => assert!(since.elapsed() >= WAIT, "failed before the timeout: {error}"),
        Err(future) => match abandonment {
            Abandonment::Dropped => drop(future),
            Abandonment::Forgotten => std::mem::forget(future),
            _ => return Some(future),
        },
    }
    None
}

#[tokio::test]
async fn abandoned_futures_leak_nothing() {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    run_cases(abandonments(), acquire_of_a_free_key).await;
    run_cases(abandonments(), acquire_of_a_busy_key).await;
    let late = [Fault::DelayAnswer(MS(2000)), Fault::LoseAnswer, Fault::HangAfter];
    tokio::join!(
        run_cases([()], |fixture, ()| acquire_that_gets_the_key_but_is_not_polled(fixture)),
        run_cases(late, acquire_with_a_late_response),
    );
    cancelled_release().await;
    guards_dropped_in_unusual_contexts().await;
    acquire_that_fails_early().await;
    eventually(Strict(LIMIT), "the watchdog has no entry", || watchdog_entries() == 0).await;
}

/// The response is delayed so that the future is polled several times.
async fn acquire_of_a_free_key(
    fixture: Fixture<Memory>,
    (abandonment, polls): (Abandonment, usize),
) {
    let faulty = Arc::clone(&fixture.faulty);
    for stage in [Stage::First, Stage::Wait] {
        faulty.every(Op::Attempt(stage), Fault::DelayAnswer(MS(20)));
    }
    let kept = abandon(move || faulty.acquire(request()), polls, abandonment).await;
    fixture.assert_free("k").await;
    drop(kept);
    fixture.assert_clean().await;
}

async fn acquire_of_a_busy_key(
    fixture: Fixture<Memory>,
    (abandonment, polls): (Abandonment, usize),
) {
    let holder = fixture.other.acquire(request()).await.unwrap();
    let faulty = Arc::clone(&fixture.faulty);
    faulty.every(Op::Attempt(Stage::First), Fault::DelayAnswer(MS(10)));
    // Only a dropped future may wait forever. The other cases rely on the timeout for cleanup.
    let request =
        if abandonment == Abandonment::Dropped { request().wait_forever() } else { request() };
    let kept = abandon_while_busy(move || faulty.acquire(request), polls, abandonment).await;
    // A waiter joins the queue after its first attempt, and before it sends another request.
    eventually(Strict(LIMIT), "the first attempt ends", || fixture.faulty.log().len() != 1).await;
    eventually(Strict(LIMIT), "the waiter leaves the queue", || {
        fixture.faulty.core().waiting() == 0
    })
    .await;
    holder.release().await.unwrap();
    fixture.assert_free("k").await;
    drop(kept);
    fixture.assert_clean().await;
}

/// Like `abandon`, but polls on a timer, because a waiting future may not be woken `polls` times.
async fn abandon_while_busy(
    start: impl FnOnce() -> Acquire + Send + 'static,
    polls: usize,
    abandonment: Abandonment,
) -> Option<Acquire> {
    if abandonment == Abandonment::RuntimeEnds {
        return abandon(start, polls, abandonment).await;
    }
    let mut future = start();
    for _ in 0..polls {
        // On an overloaded machine, the acquire may time out. It must not be polled after that.
        if let Ok(result) = tokio::time::timeout(MS(15), &mut future).await {
            assert!(result.is_err(), "a busy key was acquired");
            return None;
        }
    }
    match abandonment {
        Abandonment::Dropped => drop(future),
        Abandonment::Forgotten => std::mem::forget(future),
        _ => return Some(future),
    }
    None
}

/// A grant that the waiter never collects is released when its timeout expires.
async fn acquire_that_gets_the_key_but_is_not_polled(fixture: Fixture<Memory>) {
    let holder = fixture.other.acquire(request()).await.unwrap();
    // The grant must arrive before the timeout.
    let waiting = fixture.faulty.acquire(request().timeout(MS(3000)));
    let waiting = poll_up_to(waiting, 1).await.unwrap_err();
    eventually(Strict(LIMIT), "the waiter retries", || {
        fixture.faulty.count(Op::Attempt(Stage::Wait)) > 0
    })
    .await;
    holder.release().await.unwrap();
    let granted = |e: &LogEntry| e.op == Op::Attempt(Stage::Wait) && e.outcome == Outcome::Yes;
    eventually(Strict(LIMIT), "the key is granted", || fixture.faulty.log().iter().any(granted))
        .await;
    fixture.assert_free("k").await;
    assert_eq!(fixture.faulty.count(Op::Renew), 0, "renewed before it was collected");
    let error = waiting.await.unwrap_err();
    assert!(error.is_not_acquired(), "{error}");
    fixture.assert_clean().await;
}

/// If the store responds too slowly, the acquire fails on time and is cleaned up in the background.
async fn acquire_with_a_late_response(fixture: Fixture<Memory>, fault: Fault) {
    fixture.faulty.next(Op::Attempt(Stage::First), fault.clone());
    fixture.faulty.every(Op::Attempt(Stage::Wait), Fault::Refuse);
    let acquire = fixture.faulty.acquire(request().op_timeout(MS(2500)).timeout(MS(120)));
    let (result, took) = timed(acquire).await;
    let error = result.unwrap_err();
    assert!(took >= MS(120) && is_on_time(took, MS(620)), "{fault:?}: {took:?}");
    assert_eq!(error.reason(), "unavailable", "{error}");
    fixture.assert_free("k").await;
    fixture.assert_clean().await;
    assert!(fixture.faulty.count(Op::Release) > 0, "{fault:?}: the claim only expired");
}

async fn cancelled_release() {
    for polls in 0..4 {
        for fault in [Fault::Delay(MS(20)), Fault::DelayAnswer(MS(20)), Fault::LoseAnswer] {
            for forgotten in [false, true] {
                let fixture = real_fixture(Memory::new());
                let guard = fixture.faulty.acquire(request()).await.unwrap();
                fixture.faulty.next(Op::Release, fault.clone());
                if forgotten {
                    let guard: &'static _ = Box::leak(Box::new(guard));
                    let future = Box::pin(guard.release());
                    if let Err(future) = poll_up_to(future, polls).await {
                        std::mem::forget(future);
                        if polls == 0 {
                            // The release was never polled, so the lock is still held.
                            assert!(guard.is_held());
                            guard.release().await.unwrap_or_default();
                        }
                    }
                } else {
                    let _ = poll_up_to(Box::pin(guard.release()), polls).await;
                    drop(guard);
                }
                fixture.assert_free("k").await;
                fixture.assert_clean().await;
                let log = fixture.faulty.log();
                let release = log.iter().position(|e| e.op == Op::Release).unwrap();
                let after = &log[release..];
                assert!(after.iter().all(|e| e.op != Op::Renew), "renewed after the release");
            }
        }
    }
    assert_no_tasks().await;
}

async fn guards_dropped_in_unusual_contexts() {
    let memory = Memory::new();
    let take = async |key: &str| memory.acquire(Request::new(key).ttl(TTL)).await.unwrap();

    let outside = take("outside").await;
    std::thread::spawn(move || drop(outside)).join().unwrap();

    let ended = take("ended").await;
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let handle = runtime.handle().clone();
        drop(runtime);
        let _inside = handle.enter();
        drop(ended);
    })
    .join()
    .unwrap();

    thread_local! {
        static LATE: std::cell::RefCell<Option<lockkit_core::Guard>> =
            const { std::cell::RefCell::new(None) };
    }
    let late = take("late").await;
    std::thread::spawn(move || LATE.set(Some(late))).join().unwrap();

    let unwound = take("unwound").await;
    let panicked = tokio::spawn(async move {
        let _guard = unwound;
        panic!("intentional panic");
    });
    assert!(panicked.await.unwrap_err().is_panic());

    let aborted = take("aborted").await;
    let task = tokio::spawn(async move {
        let _guard = aborted;
        std::future::pending::<()>().await;
    });
    task.abort();
    assert!(task.await.unwrap_err().is_cancelled());

    assert!(memory.close(LIMIT).await);
    assert_eq!(memory.entries(), 0);
    assert_no_tasks().await;
}

/// An acquire that fails before its timeout must cancel its timer.
async fn acquire_that_fails_early() {
    let attempts = std::num::NonZeroU32::new(2).unwrap();
    for fixture in fixtures() {
        let holder = fixture.other.acquire(request()).await.unwrap();
        for _ in 0..2 {
            let request = request().attempts(attempts).timeout(TTL);
            assert!(fixture.faulty.acquire(request).await.unwrap_err().is_not_acquired());
        }
        holder.release().await.unwrap();
        fixture.assert_clean().await;
        eventually(Strict(LIMIT), "the watchdog has no entry", || watchdog_entries() == 0).await;
    }
    assert_no_tasks().await;
}
