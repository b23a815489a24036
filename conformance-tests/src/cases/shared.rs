//! Shared mode: readers hold a key together, a writer holds it alone, and writers do not starve.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use lockkit_core::{Guard, LockExt};

use crate::cases::case::case_group;
use crate::fixture::check::{
    acquire_within, assert_busy, assert_excludes, assert_safe, must_acquire, must_try_acquire,
    poll_until_free, release, within,
};
use crate::fixture::child::Instruction;
use crate::fixture::context::{Client, SLACK, Test};
use crate::fixture::eventually::eventually;
use crate::fixture::simulated::now;
use crate::fixture::timing::check_elapsed;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "shared";
    readers_hold_the_key_together [Shared];
    writer_waits_for_the_last_reader [Shared];
    readers_wait_for_the_writer [Shared];
    stream_of_readers_does_not_starve_a_writer [Shared];
    long_readers_do_not_starve_a_writer [Shared] long;
    cancelled_writer_unblocks_readers [Shared];
    killed_writer_unblocks_readers [Shared Processes];
    writers_and_readers_never_overlap [Shared] heavy safety;
    expired_reader_unblocks_the_writer [Shared Expires];
    one_of_two_readers_expires [Shared Expires];
    many_readers_in_one_client [Shared];
}

async fn acquire_readers(clients: &[Client], t: &Test, key: &str) -> Vec<Guard> {
    let mut readers = Vec::new();
    for client in clients {
        readers.push(
            must_try_acquire(&**client, t.request(key).shared(), "only readers hold it").await,
        );
    }
    readers
}

async fn readers_hold_the_key_together(t: Test) {
    let key = t.key("a");
    let clients = t.clients(4).await;
    let mut guards = acquire_readers(&clients, &t, &key).await;
    guards.extend(acquire_readers(&clients, &t, &key).await);
    tokio::time::sleep(t.short_ttl() * 2).await;
    for guard in &guards {
        assert!(guard.is_held(), "one of eight readers was lost: {:?}", guard.loss());
        release(guard).await;
    }
}

async fn writer_waits_for_the_last_reader(t: Test) {
    let key = t.key("a");
    let clients = t.clients(3).await;
    let guards = acquire_readers(&clients, &t, &key).await;
    let writer = t.client().await;
    let mut waiting = tokio::spawn(writer.acquire(t.request(&key)));
    for guard in &guards {
        let early = tokio::time::timeout(Duration::from_millis(150), &mut waiting).await;
        assert!(early.is_err(), "the writer's acquire ended while a reader held the key");
        release(guard).await;
    }
    let guard =
        within(t.max_wake_latency(), "the writer acquires after the last reader", waiting).await;
    let guard = guard.unwrap().expect("acquire failed");
    assert_busy(&*clients[0], t.request(&key).shared(), "a writer holds the key").await;
    release(&guard).await;
}

async fn readers_wait_for_the_writer(t: Test) {
    let key = t.key("a");
    let clients = t.clients(3).await;
    let guard = must_acquire(&*clients[0], t.request(&key)).await;
    let waiting: Vec<_> = clients
        .iter()
        .map(|client| tokio::spawn(client.acquire(t.request(&key).shared())))
        .collect();
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(
        waiting.iter().all(|reader| !reader.is_finished()),
        "a reader's acquire ended while a writer held the key"
    );
    release(&guard).await;
    let mut guards = Vec::new();
    for reader in waiting {
        // No reader releases until all have acquired.
        let reader = within(t.max_wake_latency() * 2, "all readers acquire together", reader).await;
        guards.push(reader.unwrap().expect("acquire failed"));
    }
    for guard in guards {
        release(&guard).await;
    }
}

/// Keeps the key read-locked: each reader releases only after the next has acquired or timed out.
/// Returns the number of rounds.
async fn relay(
    client: Client,
    mut reader: Guard,
    t: Test,
    key: String,
    stop: Arc<AtomicBool>,
) -> u32 {
    let mut rounds = 0;
    let request = || t.request(&key).shared();
    while !stop.load(Ordering::SeqCst) {
        rounds += 1;
        tokio::time::sleep(Duration::from_millis(15)).await;
        match client.acquire(request().timeout(Duration::from_millis(200))).await {
            Ok(next) => release(&std::mem::replace(&mut reader, next)).await,
            Err(_) => {
                release(&reader).await;
                reader = must_acquire(&*client, request()).await;
            }
        }
    }
    release(&reader).await;
    rounds
}

async fn stream_of_readers_does_not_starve_a_writer(t: Test) {
    let key = t.key("a");
    let stop = Arc::new(AtomicBool::new(false));
    let first = must_acquire(&*t.client().await, t.request(&key).shared()).await;
    let mut relays = Vec::new();
    for client in t.clients(2).await {
        let reader = must_acquire(&*client, t.request(&key).shared()).await;
        relays.push(tokio::spawn(relay(client, reader, t.clone(), key.clone(), Arc::clone(&stop))));
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    let writer = t.client().await;
    let waiting = tokio::spawn(writer.acquire(t.request(&key)));
    tokio::time::sleep(Duration::from_millis(100)).await;
    release(&first).await;
    let limit = Duration::from_secs(8);
    let guard = within(limit, "a writer acquires despite a stream of readers", waiting).await;
    release(&guard.unwrap().expect("acquire failed")).await;
    stop.store(true, Ordering::SeqCst);
    for relay in relays {
        assert!(relay.await.unwrap() > 0);
    }
}

/// Each hold outlasts the longest time for which a waiter stays in a database's queue.
async fn long_readers_do_not_starve_a_writer(t: Test) {
    const HOLD: Duration = Duration::from_millis(2500);
    let key = t.key("a");
    let stop = AtomicBool::new(false);
    let read = async |turn: u32| {
        let client = t.client().await;
        tokio::time::sleep(HOLD / 3 * turn).await;
        while !stop.load(Ordering::SeqCst) {
            let reader = must_acquire(&*client, t.request(&key).shared()).await;
            tokio::time::sleep(HOLD).await;
            release(&reader).await;
        }
    };
    let write = async {
        let client = t.client().await;
        tokio::time::sleep(HOLD).await;
        let why = "a writer acquires among readers that overlap";
        release(&within(HOLD * 4, why, must_acquire(&*client, t.request(&key))).await).await;
        stop.store(true, Ordering::SeqCst);
    };
    tokio::join!(read(0), read(1), read(2), write);
}

async fn cancelled_writer_unblocks_readers(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let c = t.client().await;
    let reader = must_acquire(&*a, t.request(&key).shared()).await;
    let waiting = tokio::spawn(b.acquire(t.request(&key).ttl(t.long_ttl())));
    tokio::time::sleep(Duration::from_millis(100)).await;
    waiting.abort();
    let limit = Duration::from_secs(2) + SLACK;
    let why = "a reader acquires after the waiting writer is cancelled";
    let next = acquire_within(&*c, t.request(&key).shared(), limit, why).await;
    release(&reader).await;
    release(&next).await;
}

async fn killed_writer_unblocks_readers(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let mut child = t.child().await;
    let reader = must_acquire(&*a, t.request(&key).shared()).await;
    child.send(Instruction::Acquire { id: "w".into(), request: t.child_request(&key) }).await;
    // The child does not report that it is waiting. Allow time for its first request.
    tokio::time::sleep(Duration::from_millis(200)).await;
    child.kill().await;
    let limit = t.short_ttl().max(Duration::from_secs(2)) + t.granularity() + SLACK;
    let why = "a reader acquires after the waiting writer is killed";
    let next = acquire_within(&*b, t.short_request(&key).shared(), limit, why).await;
    release(&reader).await;
    release(&next).await;
}

async fn writers_and_readers_never_overlap(t: Test) {
    let key = t.key("a");
    let clients = t.clients(4).await;
    let reading = Arc::new(AtomicU32::new(0));
    let writing = Arc::new(AtomicU32::new(0));
    let peak_readers = Arc::new(AtomicU32::new(0));
    let tasks: Vec<_> = (0..24)
        .map(|n| {
            let request = t.request(&key).timeout(Duration::from_secs(60));
            let client = Arc::clone(&clients[n % 4]);
            let reading = Arc::clone(&reading);
            let writing = Arc::clone(&writing);
            let peak_readers = Arc::clone(&peak_readers);
            tokio::spawn(async move {
                for _ in 0..3 {
                    let reads = n % 3 != 0;
                    let request = if reads { request.clone().shared() } else { request.clone() };
                    let guard = must_acquire(&*client, request).await;
                    let holders = if reads { &reading } else { &writing };
                    let holder_count = holders.fetch_add(1, Ordering::SeqCst) + 1;
                    let readers = reading.load(Ordering::SeqCst);
                    let writers = writing.load(Ordering::SeqCst);
                    assert_safe!(
                        writers == 0 || (writers == 1 && readers == 0),
                        "{readers} readers overlap with {writers} writers"
                    );
                    // Readers hold the lock for longer until two concurrent readers have been
                    // observed. Otherwise they might never overlap on a slow store.
                    let alone = reads
                        && peak_readers.fetch_max(holder_count, Ordering::SeqCst).max(holder_count)
                            == 1;
                    tokio::time::sleep(Duration::from_millis(if alone { 50 } else { 2 })).await;
                    holders.fetch_sub(1, Ordering::SeqCst);
                    release(&guard).await;
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("a reader or writer panicked");
    }
    assert_unless_starved!(peak_readers.load(Ordering::SeqCst) > 1, "readers never overlapped");
}

async fn expired_reader_unblocks_the_writer(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let reader = must_acquire(&*a, t.short_request(&key).shared().renew(false)).await;
    let start = now();
    let writer = must_acquire(&*b, t.short_request(&key)).await;
    let after = now().since(start);
    check_elapsed(after, t.short_ttl() + t.granularity() + SLACK, "an unrenewed reader expires");
    assert_safe!(!reader.is_held(), "two holders");
    release(&writer).await;
}

async fn one_of_two_readers_expires(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let c = t.client().await;
    let unrenewed = must_acquire(&*a, t.short_request(&key).shared().renew(false)).await;
    let renewed = must_acquire(&*b, t.short_request(&key).shared()).await;
    tokio::time::sleep(t.short_ttl() * 2).await;
    assert!(!unrenewed.is_held() && renewed.is_held());
    assert_excludes([&renewed], &*c, t.short_request(&key), "the other reader still holds the key")
        .await;
    release(&renewed).await;
    let (_, next) =
        poll_until_free(&*c, t.short_request(&key), t.max_wake_latency(), "no reader is left")
            .await;
    release(&next).await;
}

async fn many_readers_in_one_client(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let holders = Arc::new(AtomicU32::new(0));
    let tasks: Vec<_> = (0..30)
        .map(|_| {
            let client = Arc::clone(&client);
            let request = t.request(&key).shared();
            let holders = Arc::clone(&holders);
            tokio::spawn(async move {
                let guard = must_acquire(&*client, request).await;
                holders.fetch_add(1, Ordering::SeqCst);
                let all = || holders.load(Ordering::SeqCst) == 30;
                eventually(Duration::from_secs(10), "30 readers hold the key together", all).await;
                release(&guard).await;
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("a reader panicked");
    }
}
