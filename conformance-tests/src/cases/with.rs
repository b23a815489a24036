//! `with` releases the key however the work ends.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use lockkit_core::support::Mutex;
use lockkit_core::{Guard, LockExt, Mode};
use tokio::sync::Notify;

use super::cancel::{MAX_POLLS, assert_no_leftovers};
use crate::cases::case::case_group;
use crate::faulty::{Fault, Op};
use crate::fixture::check::{
    assert_busy, assert_free, assert_safe, expect_lost, release, strictly_within, within,
};
use crate::fixture::context::{SLACK, Test};
use crate::fixture::critical_section::CriticalSection;
use crate::fixture::polls::poll_times;
use crate::fixture::timing::stretched;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "with";
    releases_when_the_work_returns;
    releases_when_the_work_panics engine;
    releases_when_dropped_at_each_poll engine;
    work_stops_before_a_rival_acquires [Expires] safety;
    loss_is_reported_even_if_the_work_completes;
    output_is_returned_if_the_release_hangs engine;
    guards_return_the_output_if_the_release_hangs engine;
    guards_cancel_the_work_after_a_loss engine;
    retained_guards_are_released engine;
}

async fn releases_when_the_work_returns(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let work = |guard: Arc<Guard>| async {
        assert_busy(&*b, t.request(&key), "the work is running under the lock").await;
        guard
    };
    let retained = a.with(t.request(&key).ttl(t.long_ttl()), work).await.expect("with() failed");
    assert!(!retained.is_held(), "a retained guard is still held after the work");
    assert_free(&*b, t.request(&key), "the work has ended").await;
}

async fn releases_when_the_work_panics(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let retained = Arc::new(Mutex::new(None));
    let request = t.request(&key).ttl(t.long_ttl());
    let slot = Arc::clone(&retained);
    let working = tokio::spawn(async move {
        let work = |guard: Arc<Guard>| async move {
            *slot.lock() = Some(guard);
            panic!("deliberate panic");
        };
        a.with(request, work).await
    });
    assert!(working.await.expect_err("the task should panic").is_panic());
    assert_no_leftovers(&t, &b, &key, Mode::Exclusive, "a panic frees the key").await;
    let retained = retained.lock().take();
    assert!(retained.is_some_and(|guard| !guard.is_held()));
}

async fn releases_when_dropped_at_each_poll(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    for polls in 0..MAX_POLLS {
        let key = t.key("a");
        let section = CriticalSection::default();
        let work = |_guard| async {
            let _inside = section.enter();
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
        };
        let working = a.with(t.request(&key).ttl(t.long_ttl()), work);
        let done = poll_times(working, polls).await.cancel().is_some();
        assert!(section.is_empty(), "the work was not dropped");
        let why = format!("cleanup of with() dropped after {polls} polls");
        assert_no_leftovers(&t, &b, &key, Mode::Exclusive, &why).await;
        if done {
            return;
        }
    }
    panic!("not finished within {MAX_POLLS} polls");
}

/// The work is never polled once another client holds the key. The next poll of `with` drops the
/// work, even if the task was paused until after the other client acquired.
async fn work_stops_before_a_rival_acquires(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    for paused in [false, true] {
        let key = t.key("a");
        let section = CriticalSection::default();
        let polls = AtomicUsize::new(0);
        let started = Notify::new();
        let mut working = pin!(a.with(t.short_request(&key).renew(false), |_guard| async {
            let _inside = section.enter();
            started.notify_one();
            poll_fn(|_| {
                polls.fetch_add(1, Ordering::SeqCst);
                Poll::<()>::Pending
            })
            .await;
        }));
        tokio::select! {
            ended = &mut working => panic!("the work did not start: {ended:?}"),
            () = started.notified() => {}
        }
        // Acquire in a separate task, so that only the loss of the lock wakes the current task.
        let rival = tokio::spawn(b.acquire(t.short_request(&key)));
        let (outcome, rival) = if paused {
            let rival = rival.await;
            let before = polls.load(Ordering::SeqCst);
            let outcome = poll_times(working, 1).await.cancel();
            assert_safe!(
                polls.load(Ordering::SeqCst) == before,
                "the work ran after the rival's grant"
            );
            assert_safe!(outcome.is_some(), "the work is still pending after the rival's grant");
            (outcome.expect("checked above"), rival)
        } else {
            let limit = t.short_ttl() + stretched(SLACK);
            (strictly_within(limit, "the loss wakes the work", working).await, rival.await)
        };
        assert_safe!(section.is_empty(), "the work was not dropped");
        expect_lost(outcome, "work that was stopped");
        release(&rival.unwrap().expect("acquire failed")).await;
    }
}

async fn loss_is_reported_even_if_the_work_completes(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let max_hold = t.short_ttl() / 2;
    let working = a.with(t.request(&key).max_hold(max_hold), |_guard| async {
        // Work that does not await cannot be cancelled.
        std::thread::sleep(max_hold * 2);
    });
    expect_lost(working.await, "work that outlasts max_hold");
}

async fn output_is_returned_if_the_release_hangs(t: Test) {
    let key = t.key("a");
    let a = t.faulty().await;
    let b = t.client().await;
    a.next(Op::Release, Fault::Hang);
    let request = t.request(&key).ttl(t.long_ttl()).op_timeout(Duration::from_millis(200));
    let working = within(
        SLACK * 2,
        "with() returns although the release hangs",
        a.with(request, |_guard| async { 42 }),
    );
    assert_eq!(working.await.expect("with() failed"), 42);
    assert_no_leftovers(&t, &b, &key, Mode::Exclusive, "the release completes in the background")
        .await;
}

/// An error would make the caller repeat work that has completed under the lock.
async fn guards_return_the_output_if_the_release_hangs(t: Test) {
    let client = t.faulty().await;
    client.every(Op::Release, Fault::Hang);
    let request = |label| t.request(&t.key(label));

    let one = client.any([request("a"), request("b")]).await.expect("any() failed");
    assert_eq!(one.with(async |_| 7).await.expect("the work's output was discarded"), 7);
    let several = LockExt::all(&*client, [request("c"), request("d")]).await.expect("all() failed");
    assert_eq!(several.with(async |_| 7).await.expect("the work's output was discarded"), 7);
    client.every(Op::Release, Fault::None);
}

async fn guards_cancel_the_work_after_a_loss(t: Test) {
    let client = t.client().await;
    let limited = || t.request(&t.key("b")).max_hold(t.short_ttl());

    let one = client.acquire(limited()).await.expect("acquire failed");
    expect_lost(one.with(|_| pending::<()>()).await, "work that outlasts its lock");
    let several = client.all([t.request(&t.key("a")), limited()]).await.expect("all() failed");
    expect_lost(several.with(|_| pending::<()>()).await, "work that outlasts one of its locks");
}

async fn retained_guards_are_released(t: Test) {
    let [client, rival] = [t.client().await, t.client().await];
    let keys = [t.key("a"), t.key("b")];
    let guards = client.all(keys.iter().map(|key| t.request(key))).await.expect("all() failed");

    let retained = guards.with(async |guards| guards).await.expect("with() failed");
    assert!(!retained.is_held(), "retained guards are still held after the work");
    for key in &keys {
        assert_free(&*rival, t.request(key), "the work has ended").await;
    }
}
