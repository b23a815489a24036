//! `names=raw`: unencoded names, whose lock nodes form a tree.

use std::collections::BTreeSet;
use std::time::Duration;

use conformance_tests::servers::Zookeeper;
use lockkit_core::{Baseline, DistributedLock, Error, Key, LockExt, Request, Which};
use lockkit_zk::ZkLock;

use super::fixture::*;

fn raw_client(root: &str, prefix: &str) -> ZkLock {
    // The server grants no longer session, so the default TTL would cause a warning.
    let params = format!("prefix={prefix}&names=raw&ttl=10s&{LONG_TIMEOUTS}");
    open(&format!("zk://{}{root}?{params}", server().address()))
}

fn key(name: &str) -> Key {
    Key::new(name).unwrap()
}

async fn list(lock: &ZkLock, prefix: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut from = None;
    loop {
        let page = lock.list(prefix, from.as_ref()).await.unwrap();
        names.extend(page.keys.iter().map(|key| key.as_str().to_owned()));
        let Some(next) = page.next else { return names };
        from = Some(next);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_uses_the_unencoded_name() {
    let lock = raw_client("/raw", "");
    for name in ["/locks/orders/42", "order:{42}", "user@example.com", "订单:1", "night ly"] {
        Baseline::of(&lock, &key(name)).await.unwrap();
        let path = format!("/raw/{}/lock-0000000000", name.trim_start_matches('/'));
        assert!(server().create(&path, "java").unwrap());
        assert!(lock.try_acquire(name).await.unwrap().is_none(), "{name}");
        let holder = lock.inspect(&key(name)).await.unwrap().unwrap();
        assert_eq!(holder.label.as_deref(), Some("java"));
        assert_eq!(list(&lock, "").await, [name]);
        assert!(lock.force_release(&key(name), Which::Whoever).await.unwrap());
        must_acquire(&lock, name).await.release().await.unwrap();
    }
    assert!(lock.core().warnings().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nested_names_are_independent_locks() {
    let lock = raw_client("/nested", "");
    let rival = raw_client("/nested", "");
    let inner = must_acquire(&lock, "/a/b").await;
    assert_eq!(lock.inspect(&key("a")).await.unwrap(), None);
    assert!(!lock.force_release(&key("a"), Which::Whoever).await.unwrap());
    Baseline::of(&lock, &key("a")).await.unwrap();
    // The later cycles use the fast path.
    for _ in 0..6 {
        must_acquire(&lock, "a").await.release().await.unwrap();
    }
    let outer = must_acquire(&rival, "a").await;
    assert!(lock.try_acquire("a").await.unwrap().is_none());
    assert_eq!(lock.inspect(&key("a")).await.unwrap().unwrap().waiting, Some(0));
    assert!(lock.force_release(&key("a"), Which::Token(outer.token())).await.unwrap());
    assert!(rival.try_acquire("/a/b").await.unwrap().is_none());
    inner.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listing_walks_the_tree_in_pages() {
    for (root, prefix, slash) in [("/tree", "", "/"), ("/prefixed-tree", "p:", "")] {
        let lock = raw_client(root, prefix);
        // `-` sorts before `/`, and `0` after it.
        let mut names: BTreeSet<_> = ["a", "a-", "a0"].map(str::to_owned).into();
        names.extend(["/x/y".to_owned(), format!("{slash}a/1")]);
        names.extend((0..130).map(|n| format!("{slash}a/{n}/{n}")));
        names.extend((0..130).map(|n| format!("{slash}a-/{n}")));
        let mut holders = Vec::new();
        for name in &names {
            holders.push(holding(&lock, name).await);
        }
        must_acquire(&lock, "released").await.release().await.unwrap();
        lock.administer().raise_watermark(&key("a"), 1).await.unwrap();
        for start in ["", "a", "/", "/x", "/a/1", "/a/1/", "a/1", "/a-", "none"] {
            let mut listed = list(&lock, start).await;
            listed.sort_unstable();
            let spell = |name: &String| match name.trim_start_matches('/') {
                _ if start.is_empty() || !prefix.is_empty() => name.clone(),
                tail if start.starts_with('/') => format!("/{tail}"),
                tail => tail.to_owned(),
            };
            let mut expected: Vec<_> =
                names.iter().map(spell).filter(|name| name.starts_with(start)).collect();
            expected.sort_unstable();
            assert_eq!(listed, expected, "`{start}` under `{root}`");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listing_skips_nodes_that_the_user_cannot_read() {
    let server = Zookeeper::start().unwrap();
    let private = open(&format!("zk://u:p@{}?acl=creator&{LONG_TIMEOUTS}", server.address()));
    let _private = must_acquire(&private, "private").await;
    let lock = client(&[server.address()], &format!("names=raw&{LONG_TIMEOUTS}"));
    let _guard = must_acquire(&lock, "/locks/1").await;
    assert_eq!(list(&lock, "").await, ["/locks/1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_cannot_be_stored_safely_is_refused() {
    let lock = raw_client("", "");
    for (name, reason) in [
        ("a\nb", "U+000A"),
        ("a\u{9f}", "U+009F"),
        ("a\u{e000}", "U+E000"),
        ("🔒", "U+1F512"),
        ("/", "empty segment"),
        ("/a/", "empty segment"),
        ("/a//b", "empty segment"),
        ("//a", "empty segment"),
        ("..", "`..` is not allowed"),
        ("/a/./b", "`.` is not allowed"),
        ("zookeeper", "reserved for the server"),
        ("/zookeeper/quota", "reserved for the server"),
        ("/a/lock-0000000001", "node of a claim"),
        ("/a/x__lock__0000000001/b", "node of a claim"),
        ("/a/latch-0000000001", "node of a claim"),
        ("/a/_c_01234567-89ab-cdef-0123-456789abcdef-", "node of a claim"),
        ("a%watermark", "lockkit's own nodes"),
        ("/a%watermark/1", "lockkit's own nodes"),
        ("lockkit-probe", "lockkit's own nodes"),
    ] {
        for error in [
            lock.acquire(name).await.unwrap_err(),
            lock.inspect(&key(name)).await.unwrap_err(),
            lock.force_release(&key(name), Which::Whoever).await.unwrap_err(),
            Baseline::of(&lock, &key(name)).await.unwrap_err(),
        ] {
            assert!(matches!(error, Error::Configuration(_)), "{name}: {error:?}");
            assert!(error.to_string().contains(reason), "{name}: {error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encoding_warns_once_if_the_prefix_is_empty_and_names_is_not_set() {
    for (params, expected) in [("prefix=", 1), ("prefix=&names=encoded", 0), ("prefix=p", 0)] {
        let lock = open(&format!("zk://{}/warned?{params}", server().address()));
        for name in ["a/b", "c d"] {
            must_acquire(&lock, name).await.release().await.unwrap();
        }
        let warnings = lock.core().warnings();
        assert_eq!(warnings.iter().filter(|text| text.contains("names=raw")).count(), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_with_and_without_a_leading_slash_is_one_lock() {
    let address = server().address();
    let slow_polls = "poll_min=60s&poll_max=60s";
    let lock =
        open(&format!("zk://{address}/slash?prefix=&names=raw&{slow_polls}&{LONG_TIMEOUTS}"));
    for (one, other) in [("/mylock", "mylock"), ("jobs/nightly", "/jobs/nightly")] {
        // The later cycles use the fast path.
        for name in [one, other].repeat(4) {
            must_acquire(&lock, name).await.release().await.unwrap();
        }
        let first = must_acquire(&lock, one).await;
        assert!(lock.try_acquire(other).await.unwrap().is_none(), "{other}");
        let brief = Request::new(other).timeout(Duration::from_millis(100));
        assert!(lock.acquire(brief).await.unwrap_err().is_not_acquired());
        for name in [one, other] {
            assert_eq!(list(&lock, &name[..3]).await, [name]);
        }

        let waiter =
            tokio::spawn(lock.acquire(Request::new(other).timeout(Duration::from_secs(20))));
        tokio::time::sleep(Duration::from_millis(300)).await;
        // Cleaning up after the failed attempts must leave the holder's node in place.
        assert_eq!(lock.inspect(&key(other)).await.unwrap().unwrap().token, Some(first.token()));
        assert!(!waiter.is_finished());
        first.release().await.unwrap();
        let second = waiter.await.unwrap().unwrap();
        assert!(second.fence() > first.fence());
        assert!(lock.force_release(&key(one), Which::Token(second.token())).await.unwrap());
    }
}
