//! Concurrent renewals share a request, which checks as much as a single renewal.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use conformance_tests::servers::Zookeeper;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};

use super::fixture::*;

const PARAMS: &str = "ttl=10s&connect_timeout=5s";

#[tokio::test]
async fn concurrent_renewals_share_a_request() {
    const CLAIMS: usize = 100;
    let server = Zookeeper::start().unwrap();
    let mut holders = holding_many(&client(&[server.address()], PARAMS), "key", CLAIMS).await;
    let before = server.packets().unwrap();
    assert_eq!(renew_all(&mut holders).await, [true; CLAIMS]);
    let requests = server.packets().unwrap() - before;
    assert!(requests <= 20, "{requests} requests for {CLAIMS} renewals");
}

#[tokio::test]
async fn a_batch_detects_deleted_and_recreated_nodes() {
    let mut holders = holding_many(&client(&[server().address()], PARAMS), "batch-gone", 4).await;
    let [deleted, recreated] =
        ["batch-gone-1", "batch-gone-2"].map(|key| queue(server(), key).remove(0));
    assert!(server().delete(&deleted).unwrap() && server().delete(&recreated).unwrap());
    assert!(server().create(&recreated, "").unwrap());
    assert_eq!(renew_all(&mut holders).await, [true, false, false, true]);
}

/// A relay to the shared server that makes the requests of ZooKeeper 3.6 invalid, and counts them.
/// Like version 3.5, the server then rejects the request and closes the connection.
async fn version_3_5_relay(rejected: Arc<AtomicUsize>) -> SocketAddr {
    const MULTI_READ: [u8; 4] = 22_i32.to_be_bytes();
    const GET_EPHEMERALS: [u8; 4] = 103_i32.to_be_bytes();
    let upstream = server().address();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let rejected = Arc::clone(&rejected);
            tokio::spawn(async move {
                let mut server = TcpStream::connect(upstream).await?;
                let (mut requests, mut to_client) = client.split();
                let (mut responses, mut to_server) = server.split();
                let rewrite = async {
                    let mut is_handshake = true;
                    loop {
                        let length = requests.read_u32().await?;
                        let mut frame = vec![0; length as usize];
                        requests.read_exact(&mut frame).await?;
                        let opcode = &mut frame[4..8];
                        if !is_handshake && (opcode == MULTI_READ || opcode == GET_EPHEMERALS) {
                            rejected.fetch_add(1, Ordering::Relaxed);
                            opcode.fill(0x7f);
                        }
                        is_handshake = false;
                        to_server.write_all(&[&length.to_be_bytes()[..], &frame].concat()).await?;
                    }
                };
                tokio::select! {
                    result = rewrite => result,
                    result = copy(&mut responses, &mut to_client) => result,
                }
            });
        }
    });
    address
}

#[tokio::test]
async fn a_request_that_the_server_does_not_know_is_not_repeated() {
    let rejected = Arc::new(AtomicUsize::new(0));
    let lock = client(&[version_3_5_relay(Arc::clone(&rejected)).await], PARAMS);
    let mut holders = holding_many(&lock, "batch-old-server", 3).await;
    for _ in 0..3 {
        assert_eq!(renew_all(&mut holders).await, [true; 3]);
        // Leaves time for the orphan sweeps that follow a reconnect.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(rejected.load(Ordering::Relaxed), 1);
}
