//! Interoperability with redsync, fetched from the Go module proxy.

use std::path::Path;
use std::time::Duration;

use conformance_tests::servers::Redis;
use lockkit_core::{DistributedLock, Key, LockExt, Which};
use lockkit_redis::RedisLock;
use tokio::process::Command;
use tokio::sync::OnceCell;

use super::peer::{Peer, run};
use crate::helpers::single_server::*;

/// Starts one server, or several for Redlock, with a client of each library.
async fn setup(count: usize) -> (Vec<Redis>, RedisLock, Peer) {
    static BUILT: OnceCell<()> = OnceCell::const_new();
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join("redsync-peer");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/interop/redsync_peer");
    let mut build = Command::new("go");
    build.args(["build", "-buildvcs=false", "-o"]).arg(&program).current_dir(source);
    BUILT.get_or_init(|| run(&mut build)).await;
    let servers: Vec<_> = (0..count).map(|_| Redis::start().unwrap()).collect();
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    let scheme = if count == 1 { "redis" } else { "redlock" };
    let lock = client_at(&format!("{scheme}://{}?prefix=&names=raw", hosts.join(",")));
    (servers, lock, Peer::start(Command::new(program).args(hosts)).await)
}

#[tokio::test]
#[ignore = "full tier: interop"]
async fn redsync_and_lockkit_exclude_each_other() {
    for count in [1, 3] {
        let (_servers, lock, mut peer) = setup(count).await;
        for name in ["plain", "/locks/orders/42", "order:{42}", "订单 1"] {
            let guard = must_acquire(&lock, long_lived(name)).await;
            assert_eq!(peer.call(&format!("try {name}")).await, "refused", "{name}");
            peer.send(&format!("acquire {name}")).await;
            assert_eq!(peer.try_read_line(Duration::from_millis(200)).await, None, "{name}");
            guard.release().await.unwrap();
            assert_eq!(peer.read_line(TEST_TIMEOUT).await, "granted", "{name}");

            for request in [long_lived(name), long_lived(name).shared()] {
                assert_busy(&lock, request, name).await;
            }
            let waiter = tokio::spawn(lock.acquire(long_lived(name)));
            wait_for_waiters(&lock, name, 1).await;
            assert_eq!(peer.call(&format!("release {name}")).await, "released", "{name}");
            let guard = within(2 * MAX_POLL + SLACK, name, waiter).await.unwrap().unwrap();
            guard.release().await.unwrap();
        }
    }
}

#[tokio::test]
#[ignore = "full tier: interop"]
async fn redsync_cannot_take_or_release_any_kind_of_claim() {
    let (_servers, lock, mut peer) = setup(1).await;
    for request in [long_lived("k"), long_lived("k").shared(), long_lived("k").owner("job")] {
        assert_eq!(peer.call("try k").await, "granted");
        assert!(lock.force_release(&Key::new("k").unwrap(), Which::Whoever).await.unwrap());
        let guard = must_acquire(&lock, request).await;
        assert_eq!(peer.call("release k").await, "lost");
        assert_eq!(peer.call("try k").await, "refused");
        guard.release().await.unwrap();
    }
}
