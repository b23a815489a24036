//! A client with many claims or many keys must not overload the server.

use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::Zookeeper;
use futures_util::{StreamExt, stream};
use lockkit_core::{Deadline, Error, LockExt, Request, Settings, Stage};
use lockkit_zk::{ZkLock, ZkOptions};
use zookeeper_client::Client;

use super::fixture::*;

/// Half of ZooKeeper's default `jute.maxbuffer`.
const SESSION_LIMIT: usize = 512 * 1024;

/// Enough to exceed the limit under a [`long_root`].
const CLAIMS: usize = 40;

fn long_root(name: &str) -> String {
    format!("/{name}-{}", "x".repeat(16 * 1024))
}

/// For each session with ephemeral nodes under `root`, the total length of their paths.
fn path_bytes(root: &str) -> Vec<usize> {
    let sessions = server().ephemerals().unwrap().into_iter();
    let ours = sessions.filter(|(_, paths)| paths.iter().any(|path| path.starts_with(root)));
    ours.map(|(_, paths)| paths.iter().map(String::len).sum()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_and_waiters_are_spread_over_sessions() {
    let root = long_root("spread");
    let lock = open(&format!("zk://{}{root}?connect_timeout=5s", server().address()));
    let mut claims = Vec::new();
    for n in 0..CLAIMS {
        let mut claim = contender(&lock, &format!("key-{}", n / 2));
        claim.attempt(Stage::First, Deadline::after(TIMEOUT)).await.unwrap();
        claims.push(claim);
    }
    let bytes = path_bytes(&root);
    assert!(bytes.iter().all(|&bytes| bytes <= SESSION_LIMIT), "session too large: {bytes:?}");
    assert_eq!(bytes.len(), 2, "path bytes of each live session: {bytes:?}");
    drop(claims);
    eventually(Strict(TIMEOUT), "all nodes are deleted", || path_bytes(&root).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_external_session_rejects_claims() {
    let root = long_root("chroot");
    server().create(&root, "").unwrap();
    let zk = Client::connect(&format!("{}{root}", server().address())).await.unwrap();
    let lock = ZkLock::from_client(zk, Settings::default(), ZkOptions::default()).unwrap();
    let mut guards = Vec::new();
    let error = loop {
        let n = guards.len();
        assert!(n < CLAIMS, "session too large: {:?}", path_bytes(&root));
        // Claims with different TTLs share the session too.
        let ttl = Duration::from_secs(30 + n as u64 % 2);
        match lock.try_acquire(Request::new(format!("key-{n}")).ttl(ttl)).await {
            Ok(guard) => guards.push(guard.unwrap()),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
    assert!(error.to_string().contains("from_url"), "{error}");
    guards.pop().unwrap().release().await.unwrap();
    must_acquire(&lock, "key-0-again").await.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_nodes_of_single_use_keys_are_deleted() {
    // A new server, because its own clean-up first runs after a minute.
    let server = Zookeeper::start().unwrap();
    let address = server.address();
    let zk = Client::connect(&address.to_string()).await.unwrap();
    let lock = open(&format!("zk://{address}/orders?prefix=&op_timeout=9s&connect_timeout=5s"));
    let cycle = async |key: String| {
        let guard = must_acquire(&lock, key).await;
        guard.release().await.unwrap();
        guard.fence()
    };
    let first_token = cycle("first".to_owned()).await;
    // Persistent nodes of the application: one from the start, one in place of a container.
    server.create("/orders/existing", "").unwrap();
    cycle("existing".to_owned()).await;
    cycle("replaced".to_owned()).await;
    server.delete("/orders/replaced").unwrap();
    server.create("/orders/replaced", "").unwrap();

    stream::iter(0..700).map(|n| cycle(format!("order-{n}"))).buffered(50).count().await;
    let nodes = async || zk.list_children("/orders").await.unwrap();
    let deleted = async {
        while nodes().await.len() > 600 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    within(TIMEOUT, "empty lock nodes are deleted", deleted).await;
    let nodes = nodes().await;
    let exists = |name| nodes.iter().any(|node| node == name);
    assert_eq!(["first", "existing", "replaced"].map(exists), [false, true, true]);
    assert!(cycle("first".to_owned()).await > first_token);
}
