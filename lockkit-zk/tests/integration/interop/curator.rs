//! Interop with Debian's build of Apache Curator. `Curator.java` is run directly from source.

use std::num::NonZeroU32;
use std::path::Path;
use std::process::Command;

use conformance_tests::servers::{Program, Zookeeper, until};
use lockkit_core::{LockExt, Request};

use super::peer::{
    KEY, LOCK_PATH, Peer, TIMEOUT, assert_shared_queue, assert_shared_raw_names, client,
};

const JAVA: Program = Program { name: "java", package: "default-jre-headless" };

/// The manifest of this jar adds its dependencies to the class path.
const CURATOR: &str = "/usr/share/java/curator-recipes.jar";

fn curator(server: &Zookeeper) -> Peer {
    Peer::start(&mut command(server))
}

fn command(server: &Zookeeper) -> Command {
    let exists = Path::new(CURATOR).exists();
    assert!(exists, "`{CURATOR}` is missing; on Debian install `libcurator-recipes-java`");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/interop/Curator.java");
    let mut command = Command::new(JAVA.find().unwrap());
    command.args(["-XX:TieredStopAtLevel=1", "-cp", CURATOR, source]);
    command.args([&server.address().to_string(), LOCK_PATH]);
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn shares_a_queue_with_the_curator_mutex() {
    let server = Zookeeper::start().unwrap();
    assert_shared_queue(&server, &client(&server, ""), &mut curator(&server), "mutex").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn shares_a_queue_with_the_curator_read_write_lock() {
    let server = Zookeeper::start().unwrap();
    let lock = client(&server, "&layout=rw");
    let mut peer = curator(&server);
    assert_shared_queue(&server, &lock, &mut peer, "write").await;
    // Readers of both libraries share the lock, and each excludes the other library's writers.
    let reader = lock.acquire(Request::new(KEY).shared()).await.unwrap();
    assert_eq!(peer.request("acquire write 300"), "refused");
    assert_eq!(peer.request("acquire read 10000"), "granted");
    reader.release().await.unwrap();
    assert!(lock.try_acquire(KEY).await.unwrap().is_none());
    let reader = lock.try_acquire(Request::new(KEY).shared()).await.unwrap().unwrap();
    reader.release().await.unwrap();
    assert_eq!(peer.request("release read"), "released");
    assert_eq!(peer.request("acquire write 10000"), "granted");
    assert!(lock.try_acquire(Request::new(KEY).shared()).await.unwrap().is_none());
    assert_eq!(peer.request("release write"), "released");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn shares_raw_names_with_curator() {
    let server = Zookeeper::start().unwrap();
    let mut peer = curator(&server);
    assert_shared_raw_names(&server, "", &mut peer, "mutex").await;
    assert_shared_raw_names(&server, "&layout=rw", &mut peer, "write").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn the_curator_mutex_waits_for_readers_and_permits() {
    let server = Zookeeper::start().unwrap();
    let lock = client(&server, "");
    let mut peer = curator(&server);
    assert_eq!(peer.request("acquire mutex 10000"), "granted");
    assert!(lock.try_acquire(Request::new(KEY).shared()).await.unwrap().is_none());
    assert_eq!(peer.request("release mutex"), "released");
    for request in [Request::new(KEY).shared(), Request::new(KEY).permit(NonZeroU32::MAX)] {
        let guard = lock.acquire(request).await.unwrap();
        assert_eq!(peer.request("acquire mutex 300"), "refused");
        guard.release().await.unwrap();
    }
}

/// Curator sorts every child of the lock node, including that of a nested lock, by name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn a_nested_name_blocks_the_curator_mutex_if_it_sorts_first() {
    let server = Zookeeper::start().unwrap();
    let lock = client(&server, "&names=raw");
    let mut peer = curator(&server);
    let _last = lock.acquire(format!("/{KEY}/b")).await.unwrap();
    assert_eq!(peer.request("acquire mutex 10000"), "granted");
    assert_eq!(peer.request("release mutex"), "released");
    let _first = lock.acquire(format!("/{KEY}/0")).await.unwrap();
    assert_eq!(peer.request("acquire mutex 300"), "refused");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn refuses_the_paths_of_the_curator_latch_and_semaphores() {
    let server = Zookeeper::start().unwrap();
    let lock = client(&server, "");
    let mut peer = curator(&server);
    for (kind, recipe) in [
        ("latch", "LeaderLatch"),
        ("semaphore", "InterProcessSemaphoreV2"),
        ("semaphore-mutex", "InterProcessSemaphoreMutex"),
    ] {
        // Enables the fast path, where it applies.
        for _ in 0..10 {
            lock.acquire(KEY).await.unwrap().release().await.unwrap();
        }
        // The documented limit: these recipes do not wait for a lockkit holder.
        let guard = lock.acquire(KEY).await.unwrap();
        assert_eq!(peer.request(&format!("acquire {kind} 10000")), "granted");
        guard.release().await.unwrap();

        let tried = lock.try_acquire(KEY).await.unwrap_err();
        for error in [tried, lock.acquire(KEY).await.unwrap_err()] {
            assert!(error.to_string().contains(recipe), "{error}");
        }
        assert_eq!(peer.request(&format!("release {kind}")), "released");
        // Curator deletes the node in the background.
        until("Curator's node is deleted", TIMEOUT, || {
            Ok(server.nodes(LOCK_PATH)?.iter().all(|path| !path.contains("_c_")))
        })
        .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn shares_a_lock_below_a_private_parent() {
    let server = Zookeeper::builder().user("app", "secret", "/locks").start().unwrap();
    let lock = client(&server, "&username=app&password=secret");
    let mut peer = Peer::start(command(&server).arg("app:secret"));
    // lockkit creates the lock's node, which is therefore private.
    let guard = lock.acquire(Request::new(KEY).timeout(TIMEOUT)).await.unwrap();
    assert_eq!(peer.request("acquire mutex 300"), "refused");
    peer.send("acquire mutex 20000");
    peer.assert_blocked();
    guard.release().await.unwrap();
    assert_eq!(peer.receive(), "granted");
    assert!(lock.try_acquire(KEY).await.unwrap().is_none());
    assert_eq!(peer.request("release mutex"), "released");
    lock.acquire(Request::new(KEY).timeout(TIMEOUT)).await.unwrap().release().await.unwrap();
}
