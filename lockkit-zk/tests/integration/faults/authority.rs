//! A lease needs proof that the server has a quorum and that the session owns the claim's node.

use std::net::SocketAddr;
use std::time::Duration;

use conformance_tests::servers::{Disconnect, Framing, Proxy, Zookeeper, ZookeeperEnsemble};
use lockkit_core::{Attempt, BootInstant, Contender, Deadline, Renewal, Stage};
use lockkit_zk::ZkLock;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use super::fixture::*;

/// A waiter whose predecessor has released `key`, and which has not noticed yet.
async fn next_in_queue(lock: &ZkLock, key: &str) -> Box<dyn Contender> {
    let predecessor = must_acquire(lock, key).await;
    let mut waiter = contender(lock, key);
    for stage in [Stage::First, Stage::Wait] {
        assert!(matches!(
            waiter.attempt(stage, Deadline::after(TIMEOUT)).await.unwrap(),
            Attempt::Busy { .. }
        ));
    }
    predecessor.release().await.unwrap();
    waiter
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_neither_renews_nor_grants() {
    // The old leader serves reads for the whole test.
    let member = Zookeeper::builder().set("syncLimit", 120);
    let ensemble = ZookeeperEnsemble::builder().member(member).start().unwrap();
    let leader = ensemble.leader().unwrap();
    let mut others: Vec<_> = ensemble.members().iter().map(Zookeeper::address).collect();
    let old = [others.remove(leader)];
    let params = "ttl=3s&op_timeout=2s&connect_timeout=1800ms";
    let locks = [(); 3].map(|()| client(&old, params));
    let mut waiter = next_in_queue(&locks[1], "awaited").await;
    let guard = must_acquire(&locks[0], "held").await;
    assert!(guard.is_held());
    let mut batch = Vec::new();
    for key in ["batch-0", "batch-1", "batch-2"] {
        batch.push(must_acquire(&locks[2], key).await);
    }

    ensemble.depose(leader);
    let rival = client(&others, "");
    let _held = must_acquire(&rival, "held").await;
    let mut renewed = guard.is_held();
    for member in &batch {
        let _held = must_acquire(&rival, member.key().as_str()).await;
        renewed |= member.is_held();
    }
    let _awaited = must_acquire(&rival, "awaited").await;
    let attempt = waiter.attempt(Stage::Wait, Deadline::after(Duration::from_millis(500))).await;
    let granted = matches!(attempt, Ok(Attempt::Granted { .. }));
    assert!(!renewed && !granted, "two holders: renewed={renewed}, granted={granted}");
    assert!(
        ensemble.members()[leader].four_letter_command("srvr").unwrap().contains("Mode: leader")
    );
}

fn last_zxid(server: &Zookeeper) -> u64 {
    let status = server.four_letter_command("srvr").unwrap();
    let zxid = status.lines().find_map(|line| line.strip_prefix("Zxid: 0x")).unwrap();
    u64::from_str_radix(zxid, 16).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewals_share_one_write_that_needs_no_write_permission() {
    let server = Zookeeper::builder().set("maxSessionTimeout", 600_000).start().unwrap();
    let params = "ttl=600s&acl=world:anyone:cdr&connect_timeout=20s";
    let lock = open(&format!("zk://{}/app?{params}", server.address()));
    let mut holders = Vec::new();
    for n in 0..10 {
        holders.push(holding(&lock, &format!("key-{n}")).await);
    }
    let mut waiter = contender(&lock, "key-0");
    waiter.attempt(Stage::Wait, Deadline::after(TIMEOUT)).await.unwrap();

    let before = last_zxid(&server);
    let mut first_reply = None;
    for holder in &mut holders {
        let Renewal::Extended(lease) = holder.renew(Deadline::after(TIMEOUT)).await.unwrap() else {
            panic!("the lock was lost")
        };
        let first_reply = *first_reply.get_or_insert_with(BootInstant::now);
        assert!(lease.sent < first_reply, "the lease must start when the write was sent");
    }
    assert_eq!(last_zxid(&server) - before, 1);
    assert_eq!(server.metric("zk_watch_count").unwrap(), 1, "the write triggered a watch");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_early_renewal_does_not_reuse_an_old_write() {
    const TTL: Duration = Duration::from_secs(10);
    let lock = client(&[server().address()], "ttl=10s&connect_timeout=5s");
    let mut holder = holding(&lock, "early-renewal").await;
    for pause in [Duration::ZERO, Duration::ZERO, TTL / 10] {
        tokio::time::sleep(pause).await;
        let requested = BootInstant::now();
        let Renewal::Extended(lease) = holder.renew(Deadline::after(TIMEOUT)).await.unwrap() else {
            panic!("the lock was lost")
        };
        assert!(lease.sent >= requested, "{:?} too early", requested.since(lease.sent));
    }
}

/// A relay to the shared server that turns each reconnect into a request for a new session.
async fn session_replacing_relay() -> SocketAddr {
    let upstream = server().address();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                // Length, protocol version, last zxid, timeout, session id.
                let mut header = [0; 4 + 4 + 8 + 4 + 8];
                client.read_exact(&mut header).await?;
                header[20..].fill(0);
                let mut server = TcpStream::connect(upstream).await?;
                server.write_all(&header).await?;
                copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_session_id_invalidates_the_nodes_of_the_old_session() {
    let proxy = Proxy::start_framed(session_replacing_relay().await, Framing::Raw).unwrap();
    let lock = client(&[proxy.address()], "ttl=10s&connect_timeout=5s");
    let mut holder = holding(&lock, "replaced-held").await;
    let mut waiter = next_in_queue(&lock, "replaced-awaited").await;
    let old_nodes = queue(server(), "replaced-awaited");

    proxy.disconnect(Disconnect::Reset);
    let renewed =
        matches!(holder.renew(Deadline::after(TIMEOUT)).await.unwrap(), Renewal::Extended(_));
    let attempt = waiter.attempt(Stage::Wait, Deadline::after(TIMEOUT)).await.unwrap();
    assert!(matches!(attempt, Attempt::Granted { .. }), "{attempt:?}");
    let granted = queue(server(), "replaced-awaited") == old_nodes;
    assert!(
        !renewed && !granted,
        "used the old session's node: renewed={renewed}, granted={granted}"
    );
    assert!(matches!(waiter.renew(Deadline::after(TIMEOUT)).await.unwrap(), Renewal::Extended(_)));
}

#[tokio::test]
async fn a_batch_does_not_renew_the_nodes_of_an_old_session() {
    let proxy = Proxy::start_framed(session_replacing_relay().await, Framing::Raw).unwrap();
    let lock = client(&[proxy.address()], "ttl=10s&connect_timeout=5s");
    let mut holders = holding_many(&lock, "replaced-batch", 2).await;
    proxy.disconnect(Disconnect::Reset);
    // Completes after the reconnect, so that the batch is not lost with the old connection.
    holders.push(holding(&lock, "replaced-batch-new").await);
    assert_eq!(renew_all(&mut holders).await, [false, false, true]);
}
