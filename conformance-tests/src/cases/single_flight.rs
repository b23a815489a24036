//! `single_flight`: one caller fills a cache, and the others read the result.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lockkit_core::blocking::Lock;
use lockkit_core::{Error, LockExt};

use super::runtimes::on_a_thread;
use crate::cases::case::case_group;
use crate::fixture::cache::FileCache;
use crate::fixture::check::{expect_error, expect_lost, must_acquire, release, within};
use crate::fixture::child::{ChildRequest, Instruction};
use crate::fixture::context::{Client, MAX_POLL_INTERVAL, SLACK, Test, WAIT_LIMIT};
use crate::fixture::eventually::eventually;
use crate::fixture::interruption::{InterruptedWork, Interruption};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "single_flight";
    thousand_tasks_fill_once heavy safety;
    interrupted_fill_is_taken_over;
    killed_filler_is_taken_over [Processes];
    waiters_time_out_or_find_the_value engine;
    works_in_the_blocking_api;
}

/// Lets the fill complete once `readers` tasks have missed the cache.
async fn allow_fill(cache: &FileCache, readers: u64) {
    let all_missed = || cache.readers() == readers && cache.fills() > 0;
    eventually(WAIT_LIMIT, "all tasks start and one fills", all_missed).await;
    // A second filler needs time to appear.
    tokio::time::sleep(Duration::from_millis(100)).await;
    cache.allow_fills();
}

/// Uses four processes, or four clients if the store is limited to one process.
async fn thousand_tasks_fill_once(t: Test) {
    let key = t.key("a");
    let cache = FileCache(t.file("cache"));
    let tasks = 250;
    if t.subject().processes().is_ok() {
        let mut children = Vec::new();
        for _ in 0..4 {
            children.push(t.child().await);
        }
        for child in &mut children {
            let request = ChildRequest { ttl: t.normal_ttl(), ..t.child_request(&key) };
            let cache = cache.clone();
            child.send(Instruction::ReadCache { id: "a".into(), cache, tasks, request }).await;
        }
        allow_fill(&cache, 1000).await;
        for child in &mut children {
            assert_eq_unless_starved!(child.wait_for("a", "ended", WAIT_LIMIT).await.detail, "ok");
        }
    } else {
        let read = |client| cache.clone().read_in_tasks(client, t.request(&key), tasks);
        let readers: Vec<_> = t.clients(4).await.into_iter().map(read).map(tokio::spawn).collect();
        allow_fill(&cache, 1000).await;
        for reader in readers {
            assert_eq_unless_starved!(reader.await.expect("task panicked"), Ok(()));
        }
    }
    assert_eq!(cache.fills(), 1, "exactly one task must fill the cache");
}

/// The waiters are tasks of the filler's client in one round, and of another client in the next.
async fn interrupted_fill_is_taken_over(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    let rounds = Interruption::ALL.into_iter().flat_map(|cause| [(cause, &a), (cause, &b)]);
    for (round, (interruption, waiting_client)) in rounds.enumerate() {
        let key = t.key("a");
        let work = InterruptedWork::new(interruption);
        let cache = FileCache(t.file(&format!("cache{round}")));
        cache.allow_fills();
        let request = work.request(t.request(&key).ttl(t.long_ttl()));
        let client = Client::clone(&a);
        let entry = cache.clone();
        let fill = work.clone().run::<u32>();
        let filler = tokio::spawn(async move {
            client.single_flight(request, || entry.lookup(), |_guard| fill).await
        });
        work.wait_for_start(&filler).await;
        let read = || cache.clone().read(Client::clone(waiting_client), t.request(&key));
        let waiters = [read(), read(), read()].map(tokio::spawn);
        eventually(WAIT_LIMIT, "the waiters start", || cache.readers() == 3).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
        work.interrupt(filler).await;
        for waiter in waiters {
            let value = waiter.await.expect("task panicked");
            let value = value.unwrap_or_else(|e| panic!("no takeover after {interruption:?}: {e}"));
            assert_eq!(value, FileCache::VALUE);
        }
        assert_eq!(cache.fills(), 1, "exactly one waiter must fill after {interruption:?}");
    }
}

async fn killed_filler_is_taken_over(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut child = t.child().await;
    let cache = FileCache(t.file("cache"));
    let request = t.child_request(&key);
    let read = Instruction::ReadCache { id: "a".into(), cache: cache.clone(), tasks: 1, request };
    child.send(read).await;
    eventually(WAIT_LIMIT, "the child fills", || cache.fills() == 1).await;
    let waiters = tokio::spawn(cache.clone().read_in_tasks(client, t.request(&key), 50));
    eventually(WAIT_LIMIT, "the waiters start", || cache.readers() == 51).await;
    child.kill().await;
    cache.allow_fills();
    let limit = t.short_ttl() + t.granularity() + t.max_wake_latency();
    let read = within(limit, "a waiter takes over from the killed filler", waiters).await;
    assert_eq!(read.expect("task panicked"), Ok(()));
    assert_eq!(cache.fills(), 2, "exactly one waiter must repeat the fill");
}

async fn waiters_time_out_or_find_the_value(t: Test) {
    let key = t.key("a");
    let holder = t.client().await;
    let client = t.faulty().await;
    let cache = FileCache(t.file("cache"));
    let read = |timeout| cache.clone().read(client.clone(), t.request(&key).timeout(timeout));
    // Connect first, so that the short timeouts are spent waiting for the key.
    release(&must_acquire(&*client, t.request(&key)).await).await;
    let guard = must_acquire(&*holder, t.request(&key)).await;
    // The first task contends for the lock, and the others wait for that task.
    let [first, patient, last] = [SLACK, WAIT_LIMIT, SLACK].map(read).map(tokio::spawn);
    for waiter in [first, last] {
        let ended = within(SLACK * 2, "a waiter times out", waiter).await.expect("task panicked");
        let error = expect_error(ended, "a read while another client holds the key");
        assert!(error.is_not_acquired(), "{error:?}");
    }
    cache.store();
    let what = "a waiter finds the value while the key is held";
    let found = within(MAX_POLL_INTERVAL + SLACK, what, patient).await.expect("task panicked");
    assert_eq!(found.expect("single_flight() failed"), FileCache::VALUE);
    release(&guard).await;

    let unused = t.faulty().await;
    let hit = cache.clone().read(unused.clone(), t.request(&key)).await;
    assert_eq!(hit.expect("single_flight() failed"), FileCache::VALUE);
    let lookup = || async { Err::<Option<u32>, _>(Error::permission("deliberate failure")) };
    let failed = unused.single_flight(t.request(&key), lookup, |_guard| cache.fill()).await;
    assert!(matches!(failed, Err(Error::Permission(_))), "expected its error: {failed:?}");
    assert!(unused.log().is_empty(), "a hit or a failed lookup sent {:?}", unused.log());
    assert_eq!(cache.fills(), 0, "a task filled the cache without the lock");
}

async fn works_in_the_blocking_api(t: Test) {
    let locks = [Lock::new(t.client().await), Lock::new(t.client().await)];
    let request = t.request(&t.key("a"));
    on_a_thread(move || {
        let cached = AtomicU32::new(0);
        let fills = AtomicU32::new(0);
        let lookup = || Ok(Some(cached.load(Ordering::SeqCst)).filter(|value| *value > 0));
        let overran = locks[0].single_flight(request.clone().max_hold(SLACK), lookup, |guard| {
            while guard.is_held() {
                std::thread::sleep(Duration::from_millis(1));
            }
            Ok(1)
        });
        expect_lost(overran, "a fill that completes after a loss");
        let read = |lock: &Lock| {
            lock.single_flight(request.clone(), lookup, |_guard| {
                std::thread::sleep(Duration::from_millis(50));
                if fills.fetch_add(1, Ordering::SeqCst) == 0 {
                    return Err(Error::permission("deliberate failure"));
                }
                cached.store(42, Ordering::SeqCst);
                Ok(42)
            })
        };
        let results: Vec<_> = std::thread::scope(|scope| {
            let threads = locks.iter().cycle().take(8).map(|lock| scope.spawn(|| read(lock)));
            let threads: Vec<_> = threads.collect();
            threads.into_iter().map(|thread| thread.join().expect("thread panicked")).collect()
        });
        let values = results.iter().filter(|result| matches!(result, Ok(42))).count();
        assert_eq!(values, 7, "only the first filler may fail: {results:?}");
        assert_eq!(fills.into_inner(), 2, "exactly one thread must repeat the failed fill");
    })
    .await;
}
