//! Locks keep working when the caller's runtime is blocked, idle or shut down.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{Guard, LockExt, Request};
use tokio::runtime::{Builder, Runtime};

use crate::cases::case::case_group;
use crate::fixture::check::{assert_busy, assert_excludes, must_acquire, release, within};
use crate::fixture::context::{Client, Test};

case_group! { "runtimes";
    blocked_current_thread_runtime_keeps_its_lock;
    blocked_multi_thread_runtime_keeps_its_lock;
    guard_survives_the_runtime_that_acquired_it;
    client_survives_the_runtime_that_created_it;
    guard_dropped_outside_a_runtime;
    guard_dropped_after_runtime_shutdown;
    guards_dropped_by_runtime_shutdown;
    guard_released_while_its_runtime_is_not_driven;
    waits_on_both_kinds_of_runtime;
}

pub(super) fn current_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("failed to build a runtime")
}

pub(super) fn multi_thread() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("failed to build a runtime")
}

/// Runs `f` on a new thread outside any runtime, and awaits its result.
pub(super) async fn on_a_thread<T: Send + 'static>(f: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(f()));
    within(Duration::from_secs(60), "the thread ends", receiver).await.expect("the thread panicked")
}

async fn hold_while_blocked(t: Test, new_runtime: fn() -> Runtime) {
    let key = t.key("a");
    let client = t.client().await;
    let rival = t.client().await;
    let request = t.short_request(&key);
    let ttl = t.short_ttl();
    let (acquired, held_guard) = tokio::sync::oneshot::channel();
    let (done, rival_is_done) = tokio::sync::oneshot::channel();
    let holder = on_a_thread(move || {
        new_runtime().block_on(async {
            let guard = Arc::new(must_acquire(&*client, request).await);
            acquired.send(Arc::clone(&guard)).expect("the rival task ended early");
            let blocked = tokio::spawn(async move { std::thread::sleep(ttl * 3) });
            std::thread::sleep(ttl * 3);
            let held = guard.is_held();
            blocked.await.expect("task panicked");
            rival_is_done.await.expect("the rival task ended early");
            release(&guard).await;
            held
        })
    });
    let rival = async {
        let guard = held_guard.await.expect("the holder did not acquire");
        tokio::time::sleep(t.short_ttl() / 2).await;
        for _ in 0..10 {
            assert_excludes(
                [&*guard],
                &*rival,
                t.short_request(&key),
                "only the holder's runtime is blocked",
            )
            .await;
            tokio::time::sleep(t.short_ttl() / 5).await;
        }
        done.send(()).expect("the holder ended early");
    };
    let (held, ()) = tokio::join!(holder, rival);
    assert!(held, "a holder that blocked its runtime for 3 TTLs lost its lock");
}

async fn blocked_current_thread_runtime_keeps_its_lock(t: Test) {
    hold_while_blocked(t, current_thread).await;
}

async fn blocked_multi_thread_runtime_keeps_its_lock(t: Test) {
    hold_while_blocked(t, multi_thread).await;
}

async fn acquire_in_new_runtime(
    client: Client,
    request: Request,
    new_runtime: fn() -> Runtime,
) -> Guard {
    on_a_thread(move || new_runtime().block_on(must_acquire(&*client, request))).await
}

async fn guard_survives_the_runtime_that_acquired_it(t: Test) {
    for new_runtime in [current_thread, multi_thread] {
        let key = t.key("a");
        let client = t.client().await;
        let rival = t.client().await;
        let guard = acquire_in_new_runtime(client, t.short_request(&key), new_runtime).await;
        tokio::time::sleep(t.short_ttl() * 3).await;
        assert!(guard.is_held(), "lost after the runtime shut down: {:?}", guard.loss());
        assert_excludes([&guard], &*rival, t.short_request(&key), "the guard is still held").await;
        release(&guard).await;
        release(&must_acquire(&*rival, t.short_request(&key)).await).await;
    }
}

async fn client_survives_the_runtime_that_created_it(t: Test) {
    let key = t.key("a");
    let test = t.clone();
    let created = on_a_thread(move || {
        current_thread().block_on(async {
            let client = test.client().await;
            release(&must_acquire(&*client, test.request(&test.key("b"))).await).await;
            client
        })
    });
    let client = created.await;
    let other = t.client().await;
    let guard = must_acquire(&*client, t.request(&key)).await;
    let waiter = {
        let client = Arc::clone(&client);
        let request = t.request(&key);
        tokio::spawn(async move { must_acquire(&*client, request).await })
    };
    assert_busy(&*other, t.request(&key), "the key is held").await;
    release(&guard).await;
    let next = within(Duration::from_secs(5), "a waiter in another runtime acquires", waiter).await;
    release(&next.unwrap()).await;
}

async fn assert_freed(t: &Test, key: &str, why: &str) {
    let client = t.client().await;
    let next = client.acquire(t.request(key));
    let next = within(Duration::from_secs(2), why, next).await.expect("acquire failed");
    release(&next).await;
}

async fn guard_dropped_outside_a_runtime(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.short_request(&key).ttl(t.long_ttl())).await;
    on_a_thread(move || drop(guard)).await;
    assert_freed(&t, &key, "a guard dropped outside a runtime releases").await;
}

async fn guard_dropped_after_runtime_shutdown(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let request = t.short_request(&key).ttl(t.long_ttl());
    on_a_thread(move || {
        let runtime = current_thread();
        let guard = runtime.block_on(must_acquire(&*client, request));
        let handle = runtime.handle().clone();
        drop(runtime);
        let _inside = handle.enter();
        drop(guard);
    })
    .await;
    assert_freed(&t, &key, "a guard dropped after runtime shutdown releases").await;
}

/// Uses enough guards for a client to batch their requests.
async fn guards_dropped_by_runtime_shutdown(t: Test) {
    for shut_down in [drop, Runtime::shutdown_background] {
        guards_dropped_by(&t, shut_down).await;
    }
}

async fn guards_dropped_by(t: &Test, shut_down: fn(Runtime)) {
    let keys: Vec<_> = ["a", "b", "c", "d", "e", "f"].map(|key| t.key(key)).into();
    let client = t.client().await;
    let requests = keys.iter().map(|key| t.short_request(key));
    let requests: Vec<_> = requests.map(|request| request.ttl(t.long_ttl())).collect();
    on_a_thread(move || {
        let runtime = multi_thread();
        let (sender, entered) = std::sync::mpsc::channel();
        let count = requests.len();
        for request in requests {
            let client = Arc::clone(&client);
            let sender = sender.clone();
            runtime.spawn(async move {
                let _guard = must_acquire(&*client, request).await;
                let _ = sender.send(());
                std::future::pending::<()>().await;
            });
        }
        for _ in 0..count {
            entered.recv().expect("a task did not acquire its key");
        }
        shut_down(runtime);
    })
    .await;
    for key in &keys {
        assert_freed(t, key, "a guard dropped by runtime shutdown releases").await;
    }
}

/// The acquiring runtime still exists but is not driven, so its connections read no responses.
async fn guard_released_while_its_runtime_is_not_driven(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let request = t.short_request(&key).ttl(t.long_ttl());
    let (runtime, guard) = on_a_thread(move || {
        let runtime = current_thread();
        let guard = runtime.block_on(must_acquire(&*client, request));
        (runtime, guard)
    })
    .await;
    let released =
        within(Duration::from_secs(4), "a release in another runtime returns", guard.release())
            .await;
    released.expect("release failed");
    assert_freed(&t, &key, "a release in another runtime frees the key").await;
    on_a_thread(move || drop(runtime)).await;
}

async fn waits_on_both_kinds_of_runtime(t: Test) {
    for new_runtime in [current_thread, multi_thread] {
        let key = t.key("a");
        let client = t.client().await;
        let holder = t.client().await;
        let guard = must_acquire(&*holder, t.request(&key)).await;
        let waiting = acquire_in_new_runtime(client, t.request(&key), new_runtime);
        let release_later = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            release(&guard).await;
        };
        let (next, ()) = tokio::join!(waiting, release_later);
        assert!(next.is_held());
        release(&next).await;
    }
}
