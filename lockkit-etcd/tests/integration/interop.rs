//! Sharing a lock with `etcdctl lock`, which uses Go's `concurrency.Mutex`, and with `etcdctl elect`.

mod go;

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::clients::*;
use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::Etcd;
use lockkit_core::{DistributedLock, Key, LockExt, Mode, Request, Which};

const NAME: &str = "order:lock:1001";
const LONG_TTL: &str = "ttl=60s";
const TIMEOUT: Duration = Duration::from_secs(10);

/// An `etcdctl` process, which is killed on drop.
struct Etcdctl(Child);

impl Etcdctl {
    fn lock(server: &Etcd, name: &str) -> Self {
        Self::start(server, &["lock", "--ttl", "5", name])
    }

    fn start(server: &Etcd, args: &[&str]) -> Self {
        let child = Command::new("etcdctl")
            .env("ETCDCTL_API", "3")
            .args(["--endpoints", &server.address().to_string()])
            .args(args)
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        Self(child)
    }

    /// Sends SIGINT, on which `etcdctl` releases the lock and exits.
    fn release(mut self) {
        let id = self.0.id().to_string();
        assert!(Command::new("kill").args(["-INT", &id]).status().unwrap().success());
        self.0.wait().unwrap();
    }
}

impl Drop for Etcdctl {
    fn drop(&mut self) {
        // Fails if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn wait_for_queue_len(server: &Etcd, count: usize) {
    eventually(Strict(TIMEOUT), "the expected queue length", || {
        server.keys(NAME).unwrap().len() == count
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lockkit_and_etcdctl_share_one_queue() {
    let server = Etcd::start().unwrap();
    let lock = unprefixed_client(&server, LONG_TTL);
    let ours = must_acquire(&lock, NAME).await;
    let theirs = Etcdctl::lock(&server, NAME);
    wait_for_queue_len(&server, 2).await;
    let next = tokio::spawn(
        unprefixed_client(&server, LONG_TTL).acquire(Request::new(NAME).timeout(TIMEOUT * 5)),
    );
    wait_for_queue_len(&server, 3).await;
    let order: Vec<_> = server.keys(NAME).unwrap().into_iter().map(|key| key.key).collect();
    ours.release().await.unwrap();
    wait_for_queue_len(&server, 2).await;
    // `etcdctl` now holds the lock, and the second lockkit claim is waiting.
    assert_eq!(server.keys(NAME).unwrap()[0].key, order[1]);
    let holder = lock.inspect(&Key::new(NAME).unwrap()).await.unwrap().unwrap();
    assert_eq!((holder.mode, holder.token, holder.waiting), (Mode::Exclusive, None, Some(1)));
    assert!(lock.try_acquire(NAME).await.unwrap().is_none());
    assert!(!next.is_finished());
    theirs.release();
    let guard = next.await.unwrap().unwrap();
    assert!(guard.fence() > ours.fence());
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdctl_lock_excludes_every_mode() {
    let server = Etcd::start().unwrap();
    let lock = unprefixed_client(&server, LONG_TTL);
    let _theirs = Etcdctl::lock(&server, NAME);
    wait_for_queue_len(&server, 1).await;
    let brief = || Request::new(NAME).timeout(Duration::from_millis(100));
    assert!(lock.acquire(brief()).await.unwrap_err().is_not_acquired());
    assert!(lock.shared(brief()).await.unwrap_err().is_not_acquired());
    let two = std::num::NonZeroU32::new(2).unwrap();
    let error = lock.permit(Request::new(NAME).timeout(TIMEOUT), two).await.unwrap_err();
    assert_eq!(error.reason(), "configuration", "{error}");
    wait_for_queue_len(&server, 1).await;
    assert!(lock.force_release(&Key::new(NAME).unwrap(), Which::Whoever).await.unwrap());
    must_acquire(&lock, NAME).await.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdctl_lock_excludes_a_raw_name() {
    let server = Etcd::start().unwrap();
    let lock = unprefixed_client(&server, "names=raw");
    for name in RAW_NAMES {
        let theirs = Etcdctl::lock(&server, name);
        eventually(Strict(TIMEOUT), "etcdctl holds", || server.keys(name).unwrap().len() == 1)
            .await;
        assert!(lock.try_acquire(name).await.unwrap().is_none(), "{name}");
        theirs.release();
        must_acquire(&lock, Request::new(name).timeout(TIMEOUT)).await.release().await.unwrap();
    }
}

/// A new permit must fail immediately instead of overtaking the foreign waiter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_waiter_blocks_new_permits() {
    let server = Etcd::start().unwrap();
    let lock = unprefixed_client(&server, LONG_TTL);
    let three = std::num::NonZeroU32::new(3).unwrap();
    let ours = lock.permit(NAME, three).await.unwrap();
    let foreign_key = format!("{NAME}/694d77aa9e38260f");
    server.put(&foreign_key, "", 0).unwrap();
    let before = server.messages("Txn").unwrap();
    let request = || Request::new(NAME).permit(three);
    let error = lock.try_acquire(request()).await.unwrap_err();
    assert_eq!(error.reason(), "configuration", "{error}");
    let error = lock.acquire(request()).await.unwrap_err();
    assert_eq!(error.reason(), "configuration", "{error}");
    let sent = server.messages("Txn").unwrap() - before;
    assert!(sent < 10, "{sent} transactions for two attempts");
    assert!(server.delete(&foreign_key).unwrap());
    lock.acquire(request()).await.unwrap().release().await.unwrap();
    ours.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_elected_leader_is_shown_with_its_value_and_is_not_deleted() {
    let server = Etcd::start().unwrap();
    let lock = unprefixed_client(&server, LONG_TTL);
    let key = Key::new(NAME).unwrap();
    let first = Etcdctl::start(&server, &["elect", NAME, "node-1:3002"]);
    wait_for_queue_len(&server, 1).await;
    let _second = Etcdctl::start(&server, &["elect", NAME, "node-2:3002"]);
    wait_for_queue_len(&server, 2).await;

    let mut observer = lock.observe(key.clone());
    let leader = observer.next().await.unwrap().unwrap();
    assert_eq!(leader.label.as_deref(), Some("node-1:3002"));
    assert_eq!((leader.token, leader.waiting), (None, Some(1)));
    assert_eq!(lock.list("", None).await.unwrap().keys, std::slice::from_ref(&key));
    assert!(lock.try_acquire(NAME).await.unwrap().is_none());
    let refused = lock.force_release(&key, Which::Whoever).await.unwrap_err();
    assert!(refused.to_string().contains("election API"), "{refused}");
    assert_eq!(server.keys(NAME).unwrap().len(), 2);

    first.release();
    let successor = observer.next().await.unwrap().unwrap();
    assert_eq!(successor.label.as_deref(), Some("node-2:3002"));
    assert!(successor.fence > leader.fence);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_candidate_does_not_prevent_a_forced_release() {
    let server = Etcd::start().unwrap();
    let lock = unprefixed_client(&server, LONG_TTL);
    let key = Key::new(NAME).unwrap();
    let _guard = lock.acquire(NAME).await.unwrap();
    let _candidate = Etcdctl::start(&server, &["elect", NAME, "node-1:3002"]);
    wait_for_queue_len(&server, 2).await;

    assert!(lock.force_release(&key, Which::Whoever).await.unwrap());
    let leader = lock.inspect(&key).await.unwrap().unwrap();
    assert_eq!(leader.label.as_deref(), Some("node-1:3002"));
}
