//! `names=raw`: unencoded names, which can be nested.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::Etcd;
use lockkit_core::{Baseline, DistributedLock, Error, Key, LockExt, Request, Which};
use lockkit_etcd::EtcdLock;

use crate::clients::*;

const TIMEOUT: Duration = Duration::from_secs(20);

fn key(name: &str) -> Key {
    Key::new(name).unwrap()
}

async fn list(lock: &EtcdLock, prefix: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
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
    let server = Etcd::start().unwrap();
    let lock = unprefixed_client(&server, "names=raw&op_timeout=9s");
    let lease = server.grant(TIMEOUT * 3).unwrap();
    for name in RAW_NAMES {
        let revision = server.put(format!("{name}/{lease:x}"), "", lease).unwrap();
        assert!(lock.try_acquire(name).await.unwrap().is_none(), "{name}");
        let holder = lock.inspect(&key(name)).await.unwrap().unwrap();
        assert_eq!(holder.fence, u64::try_from(revision).ok());
        assert_eq!(list(&lock, name).await, [name.to_owned()].into());
        assert!(lock.force_release(&key(name), Which::Whoever).await.unwrap());
        must_acquire(&lock, name).await.release().await.unwrap();
        Baseline::of(&lock, &key(name)).await.unwrap();
    }
    assert!(lock.core().warnings().iter().all(|warning| warning.contains(OLD_VERSION)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_nested_claim_blocks_the_outer_name_but_is_not_its_holder() {
    let server = Etcd::start().unwrap();
    let lock = unprefixed_client(&server, "names=raw&op_timeout=9s");
    let outer = must_acquire(&lock, "a").await;
    let inner = must_acquire(&lock, "a/b").await;
    assert_eq!(lock.inspect(&key("a")).await.unwrap().unwrap().waiting, Some(0));
    assert_eq!(list(&lock, "a").await, ["a".to_owned(), "a/b".to_owned()].into());
    outer.release().await.unwrap();

    let waiter = tokio::spawn(lock.acquire(Request::new("a").timeout(TIMEOUT)));
    eventually(Strict(TIMEOUT), "the waiter is queued", || server.keys("a/").unwrap().len() == 2)
        .await;
    for other in [&lock, &unprefixed_client(&server, "op_timeout=9s")] {
        let error = other.inspect(&key("a")).await.unwrap_err();
        assert!(error.to_string().contains("`a/b/"), "{error}");
        assert!(!list(other, "a").await.contains("a"));
        for which in [Which::Whoever, Which::Token(inner.token())] {
            assert!(
                !other.force_release(&key("a"), which).await.unwrap(),
                "deleted a nested claim"
            );
        }
        assert!(has_warning(other, "nested name"));
    }
    assert!(!waiter.is_finished());
    inner.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_release_deletes_only_claims_of_its_own_name() {
    let server = Etcd::start().unwrap();
    let lock = unprefixed_client(&server, "names=raw&op_timeout=9s");
    let three = NonZeroU32::new(3).unwrap();
    let _permit = must_acquire(&lock, Request::new("a").permit(three)).await;
    let inner = must_acquire(&lock, "a/b").await;
    assert!(lock.force_release(&key("a"), Which::Whoever).await.unwrap());
    inner.release().await.expect("deleted a nested claim");

    server.put("/config/port", "80", 0).unwrap();
    assert!(!lock.force_release(&key("/config"), Which::Whoever).await.unwrap());
    assert_eq!(server.keys("/config").unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_boundary_skips_no_nested_name() {
    let server = Etcd::start().unwrap();
    let lease = server.grant(TIMEOUT * 30).unwrap();
    let mut etcd =
        etcd_client::Client::connect([server.address().to_string()], None).await.unwrap();
    let names: BTreeSet<_> = (0..1100).map(|n| format!("/locks/{n}")).collect();
    let on_lease = etcd_client::PutOptions::new().with_lease(lease);
    let put =
        |name| etcd_client::TxnOp::put(format!("{name}/{lease:x}"), "", Some(on_lease.clone()));
    for puts in names.iter().map(put).collect::<Vec<_>>().chunks(100) {
        etcd.txn(etcd_client::Txn::new().and_then(puts)).await.unwrap();
    }
    assert_eq!(list(&unprefixed_client(&server, "names=raw&op_timeout=9s"), "").await, names);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_contains_a_mode_marker_is_refused() {
    let server = Etcd::start().unwrap();
    let lock = unprefixed_client(&server, "names=raw");
    for name in ["a/~s-1", "a/~p3-1/b"] {
        for error in [
            lock.acquire(name).await.unwrap_err(),
            lock.inspect(&key(name)).await.unwrap_err(),
            lock.force_release(&key(name), Which::Whoever).await.unwrap_err(),
            Baseline::of(&lock, &key(name)).await.unwrap_err(),
        ] {
            assert!(matches!(error, Error::Configuration(_)), "{error:?}");
            assert!(error.to_string().contains("marks the mode"), "{error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encoding_warns_once_if_the_prefix_is_empty_and_names_is_not_set() {
    let server = Etcd::start().unwrap();
    for (lock, expected) in [
        (unprefixed_client(&server, ""), 1),
        (unprefixed_client(&server, "names=encoded"), 0),
        (client(&[server.address()], ""), 0),
    ] {
        for name in ["a/b", "c d"] {
            must_acquire(&lock, name).await.release().await.unwrap();
        }
        let warnings = lock.core().warnings();
        assert_eq!(warnings.iter().filter(|text| text.contains("names=raw")).count(), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn application_data_is_reported_as_blocking_and_never_listed_or_deleted() {
    let server = Etcd::start().unwrap();
    let lease = server.grant(TIMEOUT * 3).unwrap();
    let claim = format!("{}:1:", "a".repeat(32));
    let data = [
        ("registry", "10.0.0.7", r#"{"port":80}"#, lease),
        ("presence", "node\u{1b}1", "", lease),
        ("config", "0", "", 0),
        ("copy", "0123456789abcdef-0", &claim, 0),
    ];
    for (name, suffix, value, lease) in data {
        server.put(format!("{name}/{suffix}"), value, lease).unwrap();
    }
    for params in ["names=raw&op_timeout=9s", "op_timeout=9s"] {
        let lock = unprefixed_client(&server, params);
        for (name, suffix, ..) in data {
            let deleted = lock.force_release(&key(name), Which::Whoever).await.unwrap();
            assert!(!deleted, "deleted the data of `{name}`");
            assert_eq!(server.keys(name).unwrap().len(), 1, "{name}");
            let error = lock.inspect(&key(name)).await.unwrap_err();
            assert!(matches!(error, Error::Configuration(_)), "{error:?}");
            let blocker = format!("`{name}/{}`", suffix.escape_debug());
            assert!(error.to_string().contains(&blocker), "{error}");
        }
        let guard = must_acquire(&lock, "job").await;
        assert_eq!(list(&lock, "").await, ["job".to_owned()].into());
        guard.release().await.unwrap();
    }
}
