//! Claim lifecycle: every key has a TTL, and a released or lost claim is never recreated.

use std::collections::{HashMap, HashSet};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use conformance_tests::assert_not_reentrant;
use conformance_tests::servers::{Disconnect, Redis};
use lockkit_core::{Settings, Which};
use lockkit_redis::RedisOptions;
use tokio::task::JoinSet;

use super::*;

/// RED-43, RED-17: the keys of every type of claim always have a TTL, even if connections are reset at random.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_key_always_has_a_ttl() {
    const FIND_KEYS_WITHOUT_TTL: &str = "local keys, bad = redis.call('KEYS', '*'), {} \
        for _, key in ipairs(keys) do \
          if redis.call('PTTL', key) == -1 and key ~= 'lockkit:\\255servers' then bad[#bad + 1] = key end \
        end return {#keys, bad}";
    let proxied = Arc::new(Proxied::start());
    let stop = Arc::new(AtomicBool::new(false));
    let watched = Arc::clone(&proxied);
    let done = Arc::clone(&stop);
    let watcher = std::thread::spawn(move || {
        let mut connection = watched.server.connect().unwrap();
        let mut scans = 0_u64;
        let mut keys_seen = 0;
        while !done.load(Ordering::Relaxed) {
            let reply =
                connection.call(&["EVAL", FIND_KEYS_WITHOUT_TTL, "0"]).unwrap().checked().unwrap();
            let [count, without_ttl] = reply.members() else { panic!("{reply:?}") };
            assert!(without_ttl.members().is_empty(), "keys without a TTL: {without_ttl:?}");
            scans += 1;
            keys_seen += count.number().unwrap();
        }
        (scans, keys_seen)
    });
    let two = NonZeroU32::new(2).unwrap();
    let deadline = Instant::now() + ms(2_500);
    let kinds: [CaseWithLimit; 5] = [
        ("exclusive", "", |request, _| request),
        ("owned", "stored_reentrancy=true", |request, _| request.owner("me")),
        ("shared", "", |request, _| request.shared()),
        ("permit", "", Request::permit),
        ("fair", "fair=true", |request, _| request),
    ];
    let mut tasks = JoinSet::new();
    for (kind, params, configure) in kinds {
        let lock = proxied.client(&format!("{FAST_POLLS}&{params}"));
        for _ in 0..3 {
            let lock = lock.clone();
            tasks.spawn(async move {
                let mut granted = 0_u32;
                while Instant::now() < deadline || granted == 0 {
                    assert!(deadline.elapsed() < TEST_TIMEOUT, "{kind}: never granted");
                    let request = long_lived(kind).ttl(ms(450)).timeout(ms(200));
                    if let Ok(guard) = lock.acquire(configure(request, two)).await {
                        granted += 1;
                        tokio::time::sleep(ms(fastrand::u64(0..200))).await;
                        let _ = guard.release().await;
                    }
                }
            });
        }
    }
    while Instant::now() < deadline {
        tokio::time::sleep(ms(fastrand::u64(5..120))).await;
        proxied.proxy.disconnect(Disconnect::Reset);
    }
    while let Some(task) = tasks.join_next().await {
        task.unwrap();
    }
    stop.store(true, Ordering::Relaxed);
    let (scans, keys_seen) = watcher.join().unwrap();
    assert!(scans > 100 && keys_seen > 100, "{keys_seen} keys in {scans} scans");
    wait_until_empty(&proxied.server).await;
}

/// RED-01.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_renewal_follows_a_release() {
    const TASKS: usize = 8;
    const ROUNDS: usize = 250;
    let server = Redis::start().unwrap();
    let lock = client(&server, "op_timeout=5s");
    warm_up(&lock).await;
    let mut monitor = server.connect().unwrap();
    monitor.call(&["MONITOR"]).unwrap().checked().unwrap();
    let reader = std::thread::spawn(move || {
        let renew = digest("RENEW");
        let release = digest("RELEASE_PLAIN");
        let mut renewals = HashMap::<String, u32>::new();
        let mut released = HashSet::new();
        loop {
            let line = monitor.read().unwrap().text();
            if line.contains("end marker") {
                return (renewals, released);
            }
            // Skip commands that scripts issue.
            if line.contains(" lua] ") {
                continue;
            }
            let token = |line: &str| {
                // A release sends the whole stored value, which starts with the token.
                let args = line.split('"').filter_map(|arg| arg.split(':').next());
                let mut args = args.filter(|arg| arg.len() == 32);
                args.next_back().unwrap_or_default().to_owned()
            };
            if line.contains(renew) {
                let token = token(&line);
                assert!(!released.contains(&token), "renewed after its release: {line}");
                *renewals.entry(token).or_default() += 1;
            } else if line.contains(release) {
                released.insert(token(&line));
            }
        }
    });
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let lock = lock.clone();
        let address = server.address();
        tasks.spawn(async move {
            let key = format!("key{task}");
            let mut connection = conformance_tests::servers::Resp::tcp(address).unwrap();
            for round in 0..ROUNDS {
                let guard = loop {
                    match lock.acquire(long_lived(&key).ttl(ms(100))).await {
                        // The test stalled for the whole TTL before it received the guard.
                        Err(error) if error.to_string().contains("not polled in time") => {}
                        acquired => break acquired.unwrap(),
                    }
                };
                // Hold every tenth lock until its renewal is due, so that the release races with
                // it.
                if round % 10 == 0 {
                    tokio::time::sleep(ms(32) + Duration::from_micros(fastrand::u64(0..4_000)))
                        .await;
                }
                match guard.release().await {
                    Ok(()) => {
                        let key_count =
                            connection.call(&["EXISTS", &format!("lockkit:{key}")]).unwrap();
                        assert_eq!(key_count.number(), Some(0), "the key exists after its release");
                    }
                    // On a loaded machine, the test can stall for the whole TTL.
                    Err(Error::Lost(_) | Error::Unavailable(_)) => {}
                    Err(error) => panic!("{error}"),
                }
            }
        });
    }
    while let Some(task) = tasks.join_next().await {
        task.unwrap();
    }
    // Wait three TTLs for any stray renewal.
    tokio::time::sleep(ms(300)).await;
    assert_eq!(keys(&server), Vec::<String>::new());
    run_command(&server, &["ECHO", "end marker"]);
    let (renewals, released) = reader.join().unwrap();
    assert!(!renewals.is_empty(), "no lock was held long enough to be renewed");
    // A retried claim is released with another script, so the number of releases seen depends on
    // the load. One match proves that the reader can pair a renewal with its release.
    assert!(
        renewals.keys().any(|token| released.contains(token)),
        "none of the {} releases belongs to a renewed claim",
        released.len()
    );
}

/// The forced release is timed to race with the first renewal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_force_released_claim_is_not_recreated() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    let other = client(&server, "");
    for _ in 0..10 {
        let guard = must_acquire(&lock, long_lived("key").ttl(ms(300))).await;
        tokio::time::sleep(ms(96) + Duration::from_micros(fastrand::u64(0..8_000))).await;
        if !other.force_release(guard.key(), Which::Whoever).await.unwrap() {
            // On a loaded machine, the test can stall for the whole TTL.
            assert!(!guard.is_held(), "the forced release missed a held claim");
            continue;
        }
        let next = must_try_acquire(&other, long_lived("key"), "after the forced release").await;
        strictly_within(PROMPTLY, "the loss is reported", guard.lost()).await;
        assert!(next.is_held() && stores_claim(&server, &next));
        next.release().await.unwrap();
        wait_until_idle(&lock).await;
        assert!(is_free(&server, "key"));
    }
}

/// The info key stores the mode of the sorted set of readers or permits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_works_after_the_info_key_is_deleted() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    let two = std::num::NonZeroU32::new(2).unwrap();
    for request in [long_lived("key").shared(), long_lived("key").permit(two)] {
        let guard = must_acquire(&lock, request).await;
        let info = [b"DEL".as_slice(), b"lockkit:\xffinfo{lockkit:key}"].map(<[u8]>::to_vec);
        assert_eq!(server.command(&info).unwrap(), Reply::Int(1));
        guard.release().await.unwrap();
        must_try_acquire(&lock, long_lived("key"), "released").await.release().await.unwrap();
    }
    wait_until_empty(&server).await;
}

/// Locks created from the same `redis::Client` share only its connection settings.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_locks_from_one_client_exclude_each_other() {
    let server = Redis::start().unwrap();
    let redis_client = redis::Client::open(format!("redis://{}", server.address())).unwrap();
    let new = || {
        RedisLock::from_client(&redis_client, Settings::default(), RedisOptions::default()).unwrap()
    };
    assert_not_reentrant([&new(), &new()], "k").await;
}

/// Dropping a guard sends the release immediately, ahead of the task's next request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn try_acquire_succeeds_right_after_a_guard_is_dropped() {
    let proxied = Proxied::start();
    let lock = proxied.client("");
    warm_up(&lock).await;
    for round in 0..200 {
        match lock.try_acquire(long_lived("again")).await.unwrap() {
            Some(guard) => drop(guard),
            None => panic!("{round}: the lock is still held"),
        }
    }
    wait_until_idle(&lock).await;
    wait_until_empty(&proxied.server).await;
}
