//! Interop with Debian's build of Apache Curator. `Curator.java` is run directly from source.

use std::path::Path;
use std::process::Command;

use conformance_tests::servers::{Program, Zookeeper};
use lockkit_core::{LockExt, Request};

use super::peer::{KEY, LOCK_PATH, Peer, assert_shared_queue, client};

const JAVA: Program = Program { name: "java", package: "default-jre-headless" };

/// The manifest of this jar adds its dependencies to the class path.
const CURATOR: &str = "/usr/share/java/curator-recipes.jar";

fn curator(server: &Zookeeper) -> Peer {
    let exists = Path::new(CURATOR).exists();
    assert!(exists, "`{CURATOR}` is missing; on Debian install `libcurator-recipes-java`");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/interop/Curator.java");
    let mut command = Command::new(JAVA.find().unwrap());
    command.args(["-XX:TieredStopAtLevel=1", "-cp", CURATOR, source]);
    Peer::start(command.args([&server.address().to_string(), LOCK_PATH]))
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
    let (lock, mut peer) = (client(&server, "&layout=rw"), curator(&server));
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
