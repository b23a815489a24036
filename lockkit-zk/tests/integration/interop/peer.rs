//! Controls a process that uses another lock library, and checks that it shares lockkit's queue.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use conformance_tests::servers::{Zookeeper, until};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{LockExt, Request};
use lockkit_zk::ZkLock;

pub(crate) const KEY: &str = "order:lock:1001";

/// The path of the lock node for [`KEY`], which is passed to the peer.
pub(crate) const LOCK_PATH: &str = "/locks/order:lock:1001";

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// A Java peer compiles its source first, and several start at once.
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// How long a waiter is observed to confirm that it stays blocked.
const BLOCKED_FOR: Duration = Duration::from_millis(300);

pub(crate) fn client(server: &Zookeeper, params: &str) -> ZkLock {
    let url = format!("zk://{}/locks?prefix=&ttl=5s{params}", server.address());
    ZkLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap()
}

/// A child process with a line protocol. It responds to `acquire KIND TIMEOUT_MS` with `granted` or
/// `refused`, to `release KIND` with `released`, and to `path PATH` with `ready`. It is killed on
/// drop.
pub(crate) struct Peer {
    process: Child,
    stdin: ChildStdin,
    responses: Receiver<String>,
}

impl Peer {
    pub(crate) fn start(command: &mut Command) -> Self {
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let stdin = process.stdin.take().unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let (sender, responses) = channel();
        std::thread::spawn(move || {
            lines.map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let peer = Self { process, stdin, responses };
        assert_eq!(peer.responses.recv_timeout(START_TIMEOUT).as_deref(), Ok("ready"));
        peer
    }

    pub(crate) fn send(&mut self, command: &str) {
        writeln!(self.stdin, "{command}").unwrap();
    }

    pub(crate) fn receive(&self) -> String {
        self.responses.recv_timeout(TIMEOUT).unwrap()
    }

    pub(crate) fn request(&mut self, command: &str) -> String {
        self.send(command);
        self.receive()
    }

    /// Asserts that the peer's pending acquire does not complete.
    pub(crate) fn assert_blocked(&self) {
        assert_eq!(self.responses.recv_timeout(BLOCKED_FOR), Err(RecvTimeoutError::Timeout));
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn wait_for_queue_len(server: &Zookeeper, path: &str, count: usize) {
    until("the queue has the expected length", TIMEOUT, || Ok(server.nodes(path)?.len() == count))
        .unwrap();
}

/// Checks the queue of [`KEY`].
pub(crate) async fn assert_shared_queue(
    server: &Zookeeper,
    lock: &ZkLock,
    peer: &mut Peer,
    kind: &str,
) {
    assert_order(server, lock, peer, kind, (KEY, LOCK_PATH)).await;
}

/// Checks the queues of names that encoding would change.
pub(crate) async fn assert_shared_raw_names(
    server: &Zookeeper,
    params: &str,
    peer: &mut Peer,
    kind: &str,
) {
    let url = format!("zk://{}?prefix=&names=raw&ttl=5s{params}", server.address());
    let lock = ZkLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap();
    for key in ["/locks/orders/42", "order:{42}", "user@example.com", "/订单/night ly"] {
        let path = format!("/{}", key.trim_start_matches('/'));
        assert_eq!(peer.request(&format!("path {path}")), "ready");
        assert_order(server, &lock, peer, kind, (key, &path)).await;
    }
}

/// Queues lockkit, the peer and lockkit again, and checks that they acquire in that order.
async fn assert_order(
    server: &Zookeeper,
    lock: &ZkLock,
    peer: &mut Peer,
    kind: &str,
    (key, path): (&str, &str),
) {
    let request = || Request::new(key).timeout(TIMEOUT);
    let acquire = format!("acquire {kind} {}", TIMEOUT.as_millis());
    let first = lock.acquire(request()).await.unwrap();
    peer.send(&acquire);
    wait_for_queue_len(server, path, 2);
    let next = tokio::spawn(lock.acquire(request()));
    wait_for_queue_len(server, path, 3);
    peer.assert_blocked();
    first.release().await.unwrap();
    assert_eq!(peer.receive(), "granted");
    tokio::time::sleep(BLOCKED_FOR).await;
    assert!(!next.is_finished(), "acquired while the peer held the lock");
    assert!(lock.try_acquire(key).await.unwrap().is_none());
    assert_eq!(peer.request(&format!("release {kind}")), "released");
    let next = next.await.unwrap().unwrap();
    assert!(next.fence() > first.fence());
    assert_eq!(peer.request(&format!("acquire {kind} 300")), "refused");
    next.release().await.unwrap();
    wait_for_queue_len(server, path, 0);
}
