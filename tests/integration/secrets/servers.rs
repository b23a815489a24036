//! The messages in which a backend or its server quotes a key or its stored name.

use std::sync::Arc;

use conformance_tests::servers::{Etcd, Kubernetes, Postgres, Redis, Zookeeper};
use lockkit::{DistributedLock, Error, Key, LockExt};

use super::{KEY, all_forms, key};

fn open(url: &str) -> Arc<dyn DistributedLock> {
    lockkit::open(&format!("{url}&op_timeout=20s&timeout=60s&ttl=2m")).unwrap()
}

/// Asserts that each error has its text, and no password.
#[track_caller]
fn assert_masked(errors: &[(Error, &str)]) {
    let texts = errors.iter().map(|(error, expected)| (all_forms(error), expected));
    let is_masked = |text: &str| text.contains("***") && !text.contains("hunter2");
    let wrong: Vec<_> =
        texts.filter(|(text, expected)| !text.contains(**expected) || !is_masked(text)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn redis() {
    let server = Redis::builder().user("narrow on >secret ~other:* &* +@all").start().unwrap();
    let address = server.address();
    let lock = open(&format!("redis://{address}?prefix=&names=raw"));
    server.command(&["RPUSH", KEY, "item"]).unwrap();
    let unrelated = lock.acquire(KEY).await.unwrap_err();

    lock.administer().raise_watermark(&key(), 1).await.unwrap();
    let corrupt =
        "for _, name in ipairs(redis.call('KEYS', '*')) do redis.call('SET', name, 'x') end";
    server.command(&["EVAL", corrupt, "0"]).unwrap();
    let watermark = lock.administer().watermark(&key()).await.unwrap_err();
    assert_masked(&[(unrelated, "is not a lock"), (watermark, "watermark")]);

    // Only some versions of the server name the key.
    let narrow = open(&format!("redis://narrow:secret@{address}?prefix=app:"));
    let denied = all_forms(&narrow.inspect(&key()).await.unwrap_err());
    assert!(denied.contains("permission") && !denied.contains("hunter2"), "{denied}");
}

#[tokio::test]
async fn etcd() {
    let server = Etcd::start().unwrap();
    let lock = open(&format!("etcd://{}?names=raw", server.address()));
    let _nested = lock.acquire(format!("{KEY}/nested")).await.unwrap();
    assert_masked(&[
        (lock.inspect(&key()).await.unwrap_err(), "is blocked by"),
        (lock.acquire(format!("{KEY}/~s-")).await.unwrap_err(), "cannot store"),
    ]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn zookeeper() {
    let server = Zookeeper::start().unwrap();
    let address = server.address();
    let raw = open(&format!("zk://{address}?names=raw"));
    let without_create = open(&format!("zk://{address}?acl=world:anyone:dr"));
    assert_masked(&[
        (raw.acquire(KEY).await.unwrap_err(), "cannot store"),
        (without_create.acquire(KEY).await.unwrap_err(), "CREATE"),
    ]);
}

#[tokio::test]
async fn kubernetes() {
    let namespace = Kubernetes::shared().unwrap().namespace().unwrap();
    let url = |verbs| {
        let user = namespace.user(verbs).unwrap();
        (format!("k8s:?kubeconfig={}", user.kubeconfig().display()), user)
    };
    let (without_get, _user) = url(&["create"]);
    let (without_delete, _user) = url(&["get", "create"]);

    let guard = open(&without_delete).acquire(KEY).await.unwrap();
    let lock = open(&without_get);
    assert_masked(&[
        (lock.inspect(&key()).await.unwrap_err(), "cannot get"),
        (lock.administer().watermark(&key()).await.unwrap_err(), "cannot get"),
        (guard.release().await.unwrap_err(), "cannot update"),
        (open(&format!("{without_get}&names=raw")).acquire(KEY).await.unwrap_err(), "valid name"),
    ]);

    let ordinary = lock.inspect(&Key::new("order:lock:1001").unwrap()).await.unwrap_err();
    assert!(ordinary.to_string().contains("order-lock-1001"), "{ordinary}");
}

#[tokio::test]
async fn postgres() {
    let server = Postgres::start().unwrap();
    let lock = open(&format!("{}?strategy=advisory&names=raw&fences=false", server.url()));
    assert_masked(&[(lock.acquire(KEY).await.unwrap_err(), "cannot use the key")]);
}
