//! Sharing a lock with etcd's Go client, which is fetched and built for `go/main.go`.

use std::process::Stdio;
use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{Etcd, Program};
use lockkit_core::{DistributedLock, Key, LockExt, Request, Which};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::clients::*;

const GO: Program = Program { name: "go", package: "golang-go" };
const TIMEOUT: Duration = Duration::from_secs(20);

/// How long a waiter is observed to confirm that it stays blocked.
const BLOCKED_FOR: Duration = Duration::from_millis(300);

/// Polls so rarely that a grant within [`TIMEOUT`] must be the result of a notification.
const RARE_POLLS: &str = "ttl=90s&poll_min=60s&poll_max=60s";

/// The Go program, which is killed on drop.
struct Peer {
    stdin: ChildStdin,
    responses: Lines<BufReader<ChildStdout>>,
    _process: Child,
    _directory: TempDir,
}

impl Peer {
    async fn start(server: &Etcd) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("peer");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/interop/go");
        let output = program.to_str().unwrap();
        GO.run(&["build", "-C", source, "-buildvcs=false", "-o", output, "."]).unwrap();
        let mut command = Command::new(program);
        command.arg(server.address().to_string()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.kill_on_drop(true).spawn().unwrap();
        let stdin = process.stdin.take().unwrap();
        let responses = BufReader::new(process.stdout.take().unwrap()).lines();
        Self { stdin, responses, _process: process, _directory: directory }
    }

    async fn send(&mut self, command: &str, name: &str) {
        self.stdin.write_all(format!("{command} {name}\n").as_bytes()).await.unwrap();
    }

    async fn receive(&mut self) -> String {
        timeout(TIMEOUT, self.responses.next_line()).await.unwrap().unwrap().unwrap()
    }

    async fn request(&mut self, command: &str, name: &str) -> String {
        self.send(command, name).await;
        self.receive().await
    }

    /// Waits for a grant, and returns the create revision of the peer's key.
    async fn granted(&mut self) -> u64 {
        let response = self.receive().await;
        response.strip_prefix("granted ").expect(&response).parse().unwrap()
    }
}

/// Queues lockkit, Go and lockkit again, and checks that they acquire in that order.
async fn assert_shared_queue(server: &Etcd, params: &str, peer: &mut Peer, name: &str) {
    let lock = unprefixed_client(server, &format!("{RARE_POLLS}&{params}"));
    let request = || Request::new(name).timeout(TIMEOUT * 2);
    let queued = || server.keys(format!("{name}/")).unwrap().len();
    let first = must_acquire(&lock, request()).await;
    assert_eq!(peer.request("try", name).await, "refused", "{name}");
    peer.send("lock", name).await;
    eventually(Strict(TIMEOUT), "Go is queued", || queued() == 2).await;
    let next = tokio::spawn(lock.acquire(request()));
    eventually(Strict(TIMEOUT), "lockkit is queued", || queued() == 3).await;
    assert!(timeout(BLOCKED_FOR, peer.receive()).await.is_err(), "Go did not wait for {name}");

    first.release().await.unwrap();
    let revision = peer.granted().await;
    let holder = lock.inspect(&Key::new(name).unwrap()).await.unwrap().unwrap();
    assert_eq!((holder.fence, holder.waiting), (Some(revision), Some(1)));
    tokio::time::sleep(BLOCKED_FOR).await;
    assert!(!next.is_finished(), "acquired {name} while Go held it");

    assert_eq!(peer.request("unlock", name).await, "released");
    let next = timeout(TIMEOUT, next).await.unwrap().unwrap().unwrap();
    assert!(first.fence().unwrap() < revision && revision < next.fence().unwrap());
    assert_eq!(peer.request("try", name).await, "refused", "{name}");
    next.release().await.unwrap();
    assert_eq!(queued(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn shares_a_queue_with_the_go_mutex() {
    let server = Etcd::start().unwrap();
    let mut peer = Peer::start(&server).await;
    assert_shared_queue(&server, "", &mut peer, "order:lock:1001").await;
    for name in RAW_NAMES {
        assert_shared_queue(&server, "names=raw", &mut peer, name).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn the_go_mutex_and_readers_exclude_each_other() {
    const NAME: &str = "/locks/orders/42";
    let server = Etcd::start().unwrap();
    let lock = unprefixed_client(&server, "names=raw");
    let mut peer = Peer::start(&server).await;
    let reader = must_acquire(&lock, Request::new(NAME).shared()).await;
    assert_eq!(peer.request("try", NAME).await, "refused");
    reader.release().await.unwrap();
    peer.send("lock", NAME).await;
    let revision = peer.granted().await;
    assert!(lock.try_acquire(Request::new(NAME).shared()).await.unwrap().is_none());
    let key = Key::new(NAME).unwrap();
    assert_eq!(lock.list("/locks/", None).await.unwrap().keys, std::slice::from_ref(&key));
    assert!(lock.force_release(&key, Which::Fence(revision)).await.unwrap());
    must_acquire(&lock, NAME).await.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn nested_names_block_both_libraries_alike() {
    let server = Etcd::start().unwrap();
    let lock = unprefixed_client(&server, "names=raw");
    let mut peer = Peer::start(&server).await;
    peer.send("lock", "a/b").await;
    peer.granted().await;
    assert_eq!(peer.request("try", "a").await, "refused");
    assert!(lock.try_acquire("a").await.unwrap().is_none());
    assert!(!lock.force_release(&Key::new("a").unwrap(), Which::Whoever).await.unwrap());
    assert!(lock.try_acquire("a/b").await.unwrap().is_none());
    assert_eq!(peer.request("unlock", "a/b").await, "released");

    let outer = must_acquire(&lock, "a").await;
    peer.send("try", "a/b").await;
    peer.granted().await;
    outer.release().await.unwrap();
}
