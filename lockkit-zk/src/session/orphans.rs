//! Deletes orphans: ephemeral nodes of a live session whose claims have ended.
//!
//! Orphans have two causes:
//!
//! - A paused server processes its buffered requests when it resumes. A buffered reconnect moves
//!   the session back to that server, and a buffered create then succeeds after its claim has
//!   cleaned up. The client sees only a lost connection.
//! - ZooKeeper can lose an acknowledged delete during rapid leader changes (ZOOKEEPER-4646,
//!   ZOOKEEPER-4785).
//!
//! An orphan would block its lock until the session ends. A sweep lists the session's nodes and
//! deletes the orphans. It runs after every reconnect, and once per TTL so that an orphan lasts no
//! longer than a crashed holder's node. Sweeps are more frequent after a reconnect, because an idle
//! client is not notified if its session moves to another server again.

use std::sync::{Arc, Weak};

use zookeeper_client::SessionState;

use super::Session;
use crate::client::pipelined;
use crate::format::names;

/// After a reconnect, the sweep interval starts at the session timeout divided by this value, and
/// doubles after each sweep.
const RECONNECT_INTERVAL_DIVISOR: u32 = 32;

/// Sweeps until the session terminates, without keeping it open. Every claim that uses the session
/// must be registered with it. `is_resumed` is set if it has just moved to this driver client.
pub(crate) fn sweep_periodically(
    session: &Arc<Session>,
    is_resumed: bool,
) -> impl Future<Output = ()> + Send + use<> {
    let terminated = session.terminated();
    let timeout = session.timeout();
    let mut states = session.zk.state_watcher();
    let session = Arc::downgrade(session);
    async move {
        let sweeps = async {
            let mut interval =
                if is_resumed { timeout / RECONNECT_INTERVAL_DIVISOR } else { timeout };
            loop {
                let reconnect =
                    async { while states.changed().await != SessionState::SyncConnected {} };
                let reconnected = tokio::time::timeout(interval, reconnect).await.is_ok();
                interval = if reconnected {
                    timeout / RECONNECT_INTERVAL_DIVISOR
                } else {
                    timeout.min(interval * 2)
                };
                sweep(&session).await;
            }
        };
        tokio::select! {
            _ = terminated => {}
            () = sweeps => {}
        }
    }
}

/// Deletes the session's current orphans. Does nothing before ZooKeeper 3.6, which cannot list a
/// session's ephemeral nodes.
async fn sweep(session: &Weak<Session>) {
    // Clone only the driver handle: the pool detects idle sessions by their reference count.
    let handles = session.upgrade().map(|session| (session.zk.clone(), session.version.clone()));
    let Some((zk, version)) = handles else { return };
    if zk.state() != SessionState::SyncConnected || version.is_before_3_6() {
        return;
    }
    let (_, listed) = pipelined(zk.sync("/"), zk.list_ephemerals("/")).await;
    for path in listed.inspect_err(|error| version.observe(error)).unwrap_or_default() {
        let Some(session) = session.upgrade() else { return };
        let token = path.rsplit_once('/').and_then(|(_, name)| names::parse(name)?.token);
        // Claims register before they create a node, so an unregistered claim has ended.
        let is_orphan = token.is_some_and(|token| !session.is_registered(token));
        drop(session);
        if is_orphan {
            // If this fails, the next sweep retries.
            let _ = zk.delete(&path, None).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use conformance_tests::servers::Zookeeper;
    use lockkit_core::url::ConnectUrl;
    use lockkit_core::{Claim, Key, LockExt as _, Mode, Request};
    use zookeeper_client::{Acls, CreateMode};

    use super::sweep;
    use crate::lock::ZkLock;

    /// Simulates a lost delete by recreating the node of a released claim.
    #[tokio::test]
    async fn the_periodic_sweep_deletes_only_orphans() {
        let server = Zookeeper::start().unwrap();
        // The setup must finish before the first sweep, which runs after one TTL.
        let ttl = Duration::from_secs(4);
        let url =
            format!("zk://{}?ttl=4s&op_timeout=3s&connect_timeout=2s&prefix=", server.address());
        let lock = ZkLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap();
        let held = lock.acquire("held").await.unwrap();
        let released = lock.acquire("orphan").await.unwrap();
        let token = released.token();
        released.release().await.unwrap();

        let session = lock.store.sessions.for_ttl(ttl).await.unwrap();
        let mut claim = Claim::new(Key::new("orphan").unwrap(), Mode::Exclusive, ttl);
        claim.token = token;
        let names = lock.store.namespace.claim_paths("/orphan".to_owned(), &claim);
        let node = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
        session.zk.create(&names.node_prefix, &[], &node).await.unwrap();
        drop(session);

        assert!(
            lock.try_acquire("orphan").await.unwrap().is_none(),
            "the orphan did not block the lock"
        );
        let request = Request::new("orphan").timeout(ttl * 3);
        lock.acquire(request).await.unwrap().release().await.unwrap();
        assert!(lock.try_acquire("held").await.unwrap().is_none());
        held.release().await.unwrap();
    }

    /// The sweeps follow each other without a pause, so each node is created during one.
    #[tokio::test]
    async fn a_sweep_spares_the_nodes_that_are_created_during_it() {
        let server = Zookeeper::start().unwrap();
        let ttl = Duration::from_secs(30);
        let url = format!("zk://{}?ttl=30s&op_timeout=9s&connect_timeout=5s", server.address());
        let lock = ZkLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap();
        lock.acquire("k").await.unwrap().release().await.unwrap();
        let session = lock.store.sessions.for_ttl(ttl).await.unwrap();
        let session = Arc::downgrade(&session);

        let sweeps = async {
            loop {
                sweep(&session).await;
                tokio::task::yield_now().await;
            }
        };
        let grants = async {
            for _ in 0..20 {
                let guard = lock.acquire("k").await.unwrap();
                sweep(&session).await;
                guard.extend().await.expect("the sweep deleted a claim");
                guard.release().await.unwrap();
            }
        };
        tokio::select! {
            () = sweeps => {}
            () = grants => {}
        }
    }
}
