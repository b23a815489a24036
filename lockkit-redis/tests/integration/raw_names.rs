//! Lock names that are stored unchanged (`names=raw`).

use conformance_tests::eventually;
use conformance_tests::servers::{Cluster, Redis};
use lockkit_core::{Baseline, DistributedLock, Error, Key, LockExt, Which};
use lockkit_redis::RedisLock;

use crate::helpers::multi_server::{PROMPTLY, SLOW_POLLS};
use crate::helpers::single_server::*;

/// Several names share a hash tag, and several have braces but no hash tag.
const NAMES: [&str; 16] = [
    "42",
    "{42}",
    "order:{42}",
    "item:{42}",
    "a{}b",
    "a{}{b}",
    "a{b",
    "a}b",
    "}{",
    "a*",
    "a[b]",
    "a\\",
    "a%20b",
    "a b",
    "订单\0\n",
    "..",
];

pub(crate) async fn listed(lock: &RedisLock, prefix: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut from = None;
    loop {
        let page = lock.list(prefix, from.as_ref()).await.unwrap();
        names.extend(page.keys.iter().map(|key| key.as_str().to_owned()));
        from = page.next;
        if from.is_none() {
            names.sort();
            names.dedup();
            return names;
        }
    }
}

async fn check_every_operation(url: &str, servers: &[Redis]) {
    let url = format!("{url}prefix=&names=raw&{SLOW_POLLS}");
    let lock = client_at(&url);
    let other = client_at(&url);
    lock.ping().await.unwrap();
    let mut readers = Vec::new();
    for name in NAMES {
        Baseline::of(&lock, name).await.unwrap();
        // Readers use helper keys.
        readers.push(must_try_acquire(&lock, long_lived(name).shared().label(name), name).await);
        let stores =
            |server: &Redis| server.command(&["EXISTS", name]).is_ok_and(|n| n.number() == Some(1));
        assert!(servers.iter().any(stores), "`{name}` is not stored under its name");
    }
    for prefix in ["", "a*", "a[", "a\\", "a{", "a%", "订", "."] {
        let mut expected: Vec<_> = NAMES.into_iter().filter(|n| n.starts_with(prefix)).collect();
        expected.sort_unstable();
        assert_eq!(listed(&lock, prefix).await, expected, "{url}");
    }
    for (name, reader) in NAMES.into_iter().zip(readers) {
        let holder = other.inspect(reader.key()).await.unwrap().unwrap();
        assert_eq!((holder.token, holder.holders), (Some(reader.token()), 1), "{name}");
        let waiter = tokio::spawn(other.acquire(long_lived(name)));
        wait_for_waiters(&other, name, 1).await;
        reader.release().await.unwrap();
        let writer = within(PROMPTLY, name, waiter).await.unwrap().unwrap();
        assert!(lock.force_release(writer.key(), Which::Token(writer.token())).await.unwrap());
    }
    let is_empty = |server| crate::helpers::keys(server).is_empty();
    eventually(TEST_TIMEOUT, "no keys remain", || servers.iter().all(is_empty)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_works_on_one_server_and_with_redlock() {
    let servers = [(); 3].map(|()| Redis::start().unwrap());
    let [a, b, c] = servers.each_ref().map(Redis::address);
    check_every_operation(&format!("redis://{a}?"), &servers).await;
    check_every_operation(&format!("redlock://{a},{b},{c}?"), &servers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_works_in_a_cluster() {
    let cluster = Cluster::start().unwrap();
    for params in ["", "fair=true&layout=hash&"] {
        let url = format!("redis+cluster://{}?{params}", cluster.hosts());
        check_every_operation(&url, cluster.nodes()).await;
    }
}

#[tokio::test]
async fn an_encoded_name_warns_once_without_a_prefix_and_a_choice() {
    let server = Redis::start().unwrap();
    for (params, count) in
        [("prefix=", 1), ("", 0), ("prefix=&names=encoded", 0), ("prefix=&names=raw", 0)]
    {
        let lock = client(&server, params);
        for name in ["plain", "a/b", "c/d"] {
            must_acquire(&lock, long_lived(name)).await.release().await.unwrap();
        }
        assert_eq!(lock.core().warnings().len(), count, "{params}");
    }
}

#[tokio::test]
async fn a_forced_release_keeps_foreign_keys_without_an_expiry() {
    let servers = [(); 3].map(|()| Redis::start().unwrap());
    let [a, b, c] = servers.each_ref().map(Redis::address);
    for url in [format!("redis://{a}"), format!("redlock://{a},{b},{c}")] {
        let lock = client_at(&format!("{url}?prefix=&names=raw"));
        let on_all =
            |command: &[&str]| servers.each_ref().map(|s| run_command(s, command).number());
        for write in [&["HSET", "user:1", "name", "x"][..], &["INCR", "counter"]] {
            on_all(write);
            let key = Key::new(write[1]).unwrap();
            let error = lock.force_release(&key, Which::Whoever).await.unwrap_err();
            assert!(matches!(error, Error::Configuration(_)), "{error:?}");
            assert!(error.to_string().contains("has no expiry"), "{error}");
            assert_eq!(on_all(&["PEXPIRE", write[1], "60000"]), [Some(1); 3], "deleted user data");
            assert!(lock.force_release(&key, Which::Whoever).await.unwrap());
            on_all(&["DEL", write[1]]);
        }
    }
}
