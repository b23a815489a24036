//! The synchronous (blocking) API, for callers that do not use async.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::blocking::{Lock, all};
use lockkit_core::{Key, LockExt, Mode};

use super::cancel::assert_no_leftovers;
use super::runtimes::{current_thread, multi_thread, on_a_thread};
use crate::cases::case::case_group;
use crate::fixture::check::{
    acquire_within, assert_excludes, assert_free, check_busy, expect_lost, must_acquire, release,
};
use crate::fixture::child::Instruction;
use crate::fixture::context::{SLACK, Test, WAIT_LIMIT};
use crate::fixture::critical_section::CriticalSection;
use crate::fixture::timing::check_elapsed;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "blocking";
    works_inside_and_outside_of_runtimes;
    acquire_waits_and_times_out;
    with_holds_the_key_during_the_work;
    panic_releases;
    leads_again_after_a_loss;
    observer_sees_each_holder [Inspection];
    killed_worker_frees_the_key [Processes];
    paused_worker_detects_its_loss [Processes Expires];
}

/// Calls `ping`, `acquire`, `try_acquire`, `Lock::all`, the free function `all`, `any` and `with`.
fn exercise_api(lock: &Lock, t: &Test, keys: &[String; 2]) {
    let start = Instant::now();
    lock.ping().expect("ping failed");
    let guard = lock.acquire(t.request(&keys[0])).expect("acquire failed");
    assert!(guard.is_held());
    assert!(lock.try_acquire(t.request(&keys[0])).expect("request failed").is_none());
    guard.release().expect("release failed");
    assert!(!guard.is_held());
    let both =
        lock.all(keys.iter().map(|key| t.request(key))).expect("failed to acquire both keys");
    both.release().expect("failed to release both keys");
    let both = all(keys.iter().map(|key| (lock, t.request(key))))
        .expect("failed to acquire both keys with the free function");
    both.release().expect("failed to release both keys");
    let one = lock.any(keys.iter().map(|key| t.request(key))).expect("both keys are free");
    one.release().expect("release failed");
    let output = lock.with(t.request(&keys[0]), |guard| guard.is_held());
    assert!(output.expect("with() failed"));
    // If a blocking call needed the runtime that it is blocking, it would hang until its timeout.
    assert!(start.elapsed() < WAIT_LIMIT / 2, "the calls took {:?}", start.elapsed());
}

async fn works_inside_and_outside_of_runtimes(t: Test) {
    let keys = [t.key("a"), t.key("b")];
    let lock = Lock::new(t.client().await);
    for context in ["plain thread", "current-thread runtime", "multi-thread runtime"] {
        let lock = lock.clone();
        let t = t.clone();
        let keys = keys.clone();
        on_a_thread(move || match context {
            "plain thread" => exercise_api(&lock, &t, &keys),
            "current-thread runtime" => {
                current_thread().block_on(async move { exercise_api(&lock, &t, &keys) });
            }
            _ => {
                let runtime = multi_thread();
                let task = runtime.spawn(async move { exercise_api(&lock, &t, &keys) });
                runtime.block_on(task).expect("task panicked");
            }
        })
        .await;
    }
}

async fn acquire_waits_and_times_out(t: Test) {
    let key = t.key("a");
    let holder = t.client().await;
    let lock = Lock::new(t.client().await);
    let guard = must_acquire(&*holder, t.request(&key)).await;
    let waiter = lock.clone();
    let request = t.request(&key);
    let short_wait = request.clone().timeout(Duration::from_millis(200));
    let start = Instant::now();
    let refusal = on_a_thread(move || waiter.acquire(short_wait).map(drop)).await;
    assert!(refusal.is_err_and(|e| e.is_not_acquired()), "expected `NotAcquired` for a held key");
    check_elapsed(start.elapsed(), Duration::from_millis(200) + SLACK, "a blocking wait times out");
    let waiting = on_a_thread(move || lock.acquire(request));
    let release_later = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        release(&guard).await;
    };
    let (next, ()) = tokio::join!(waiting, release_later);
    // Dropping a blocking guard in async code must free the key without blocking the runtime.
    drop(next.expect("acquire failed"));
    assert_no_leftovers(&t, &holder, &key, Mode::Exclusive, "dropping the guard frees the key")
        .await;
}

async fn with_holds_the_key_during_the_work(t: Test) {
    let key = t.key("a");
    let other = t.client().await;
    let lock = Lock::new(t.client().await);
    let request = t.short_request(&key);
    let hold_time = t.short_ttl() * 3 / 2;
    let (sender, working) = tokio::sync::oneshot::channel();
    let (checked, was_checked) = std::sync::mpsc::channel();
    let worker = lock.clone();
    let work = on_a_thread(move || {
        worker.with(request, |guard| {
            let _ = sender.send(());
            if let Err(failure) = was_checked.recv().expect("the rival task ended early") {
                panic!("{failure}; the holder's loss(): {:?}", guard.loss());
            }
        })
    });
    let check_exclusion = async {
        working.await.expect("the work did not start");
        tokio::time::sleep(hold_time).await;
        let result = check_busy(&*other, t.short_request(&key), "the worker holds the key").await;
        checked.send(result).expect("the worker ended early");
    };
    let (worked, ()) = tokio::join!(work, check_exclusion);
    worked.expect("with() failed");
    assert_free(&*other, t.short_request(&key), "the work has ended").await;
    let capped = t.request(&key).max_hold(t.short_ttl() / 2);
    let ttl = t.short_ttl();
    let overrunning_work = on_a_thread(move || lock.with(capped, |_guard| std::thread::sleep(ttl)));
    expect_lost(overrunning_work.await, "work that outlasts max_hold");
}

async fn panic_releases(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let lock = Lock::new(Arc::clone(&client));
    let request = t.request(&key).ttl(t.long_ttl());
    let panicked = on_a_thread(move || {
        let work = || lock.with(request, |_guard| panic!("deliberate panic"));
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).is_err()
    });
    assert!(panicked.await);
    let next = client.acquire(t.request(&key).ttl(t.long_ttl())).await.expect("acquire failed");
    assert_eq!(next.key(), &Key::new(&key).expect("invalid key"));
    release(&next).await;
}

async fn leads_again_after_a_loss(t: Test) {
    let key = t.key("a");
    let lock = Lock::new(t.client().await);
    let section = CriticalSection::default();
    let request = t.request(&key).max_hold(t.short_ttl() / 2);
    let leading = on_a_thread(move || {
        let mut terms = 0;
        let held = lock.lead(request, |term| {
            let _inside = section.enter();
            terms += 1;
            while terms < 3 && term.is_held() {
                std::thread::sleep(Duration::from_millis(1));
            }
            term.is_held()
        });
        (held, terms)
    });
    let (held, terms) = leading.await;
    assert!(held.expect("lead() failed"));
    assert_eq!(terms, 3);
}

async fn observer_sees_each_holder(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let observer = Lock::new(t.client().await);
    let mut holders = observer.observe(Key::new(&key).expect("invalid key"));
    let (holders, free) = on_a_thread(move || {
        let free = holders.next();
        (holders, free)
    })
    .await;
    assert!(free.expect("the iterator ended").expect("request failed").is_none());
    let guard = must_acquire(&*client, t.request(&key).label("one")).await;
    let mut holders = holders;
    let held = on_a_thread(move || holders.next())
        .await
        .expect("the iterator ended")
        .expect("request failed");
    assert_eq!(held.expect("no holder was reported").label.as_deref(), Some("one"));
    release(&guard).await;
}

async fn killed_worker_frees_the_key(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut child = t.child().await;
    child.send(Instruction::Work { id: "a".into(), request: t.child_request(&key) }).await;
    child.wait_for("a", "working", WAIT_LIMIT).await;
    child.assert_excludes(&*client, t.short_request(&key), "the worker holds the key").await;
    child.kill().await;
    let limit = t.short_ttl() + t.granularity() + SLACK;
    release(
        &acquire_within(
            &*client,
            t.short_request(&key),
            limit,
            "the key of a killed worker is freed",
        )
        .await,
    )
    .await;
}

async fn paused_worker_detects_its_loss(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut child = t.child().await;
    child.send(Instruction::Work { id: "a".into(), request: t.child_request(&key) }).await;
    child.wait_for("a", "working", WAIT_LIMIT).await;
    child.pause().await;
    let next = must_acquire(&*client, t.request(&key)).await;
    child.resume();
    child.wait_for("a", "stopped", SLACK * 2).await;
    assert_eq!(child.wait_for("a", "ended", WAIT_LIMIT).await.detail, "lost");
    assert_excludes([&next], &*client, t.short_request(&key), "the successor still holds the key")
        .await;
    release(&next).await;
    child.kill().await;
}
