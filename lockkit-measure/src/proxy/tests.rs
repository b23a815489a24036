//! Tests connection set-up and failure. `conformance-tests` tests the faults in front of Redis.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use super::{Filter, Item, Policy, Proxy, Toward};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a socket that refuses connections until it listens.
fn bound() -> (Socket, SocketAddr) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    (socket, address)
}

fn listening() -> (TcpListener, SocketAddr) {
    let (socket, address) = bound();
    socket.listen(16).unwrap();
    (socket.into(), address)
}

fn connect(proxy: &Proxy) -> TcpStream {
    let client = TcpStream::connect(proxy.address()).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client
}

fn receive(server: &TcpListener) -> [u8; 4] {
    let (mut connection, _) = server.accept().unwrap();
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut bytes = [0; 4];
    connection.read_exact(&mut bytes).unwrap();
    bytes
}

fn wait_for_client_bytes(proxy: &Proxy, bytes: u64) {
    let start = Instant::now();
    while proxy.counters().unwrap().client_bytes < bytes {
        assert!(start.elapsed() < TIMEOUT, "the proxy did not receive {bytes} bytes");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn tries_each_address_and_resets_the_client_if_all_fail() {
    let (_closed, dead) = bound();
    let (server, live) = listening();
    let proxy = Proxy::start(vec![dead, live]).unwrap();
    connect(&proxy).write_all(b"ping").unwrap();
    assert_eq!(&receive(&server), b"ping");

    proxy.set_server(vec![dead]).unwrap();
    // The reset can arrive before `connect` returns.
    let result = TcpStream::connect(proxy.address()).and_then(|mut client| {
        client.set_read_timeout(Some(TIMEOUT))?;
        client.read(&mut [0])
    });
    assert_eq!(result.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[test]
#[cfg(target_os = "linux")]
fn an_unresponsive_server_does_not_block_other_connections() {
    // Linux ignores connection attempts while the accept queue is full.
    let (full, unresponsive) = bound();
    full.listen(0).unwrap();
    let _queued = TcpStream::connect(unresponsive).unwrap();
    let proxy = Proxy::start(vec![unresponsive]).unwrap();
    let mut pending = connect(&proxy);
    pending.write_all(b"wait").unwrap();
    wait_for_client_bytes(&proxy, 4);

    let (server, live) = listening();
    proxy.set_server(vec![live]).unwrap();
    let mut client = connect(&proxy);
    client.write_all(b"ping").unwrap();
    assert_eq!(&receive(&server), b"ping");
    assert_eq!(
        proxy.cut(super::Disconnect::Reset).unwrap(),
        2,
        "the first connection must still be pending"
    );
    assert_eq!(pending.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[test]
fn holds_and_counts_the_traffic_of_a_new_connection() {
    let (server, address) = listening();
    let proxy = Proxy::start(vec![address]).unwrap();
    proxy.set_policy(Toward::Both, Policy::Hold).unwrap();
    let mut client = connect(&proxy);
    client.write_all(b"ping").unwrap();
    wait_for_client_bytes(&proxy, 4);
    let (mut connection, _) = server.accept().unwrap();
    connection.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    let mut bytes = [0; 4];
    connection.read_exact(&mut bytes).unwrap_err();

    proxy.set_policy(Toward::Both, Policy::Pass).unwrap();
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    connection.read_exact(&mut bytes).unwrap();
    assert_eq!(&bytes, b"ping");
    let counters = proxy.counters().unwrap();
    assert_eq!((counters.accepted, counters.open, counters.server_bytes), (1, 1, 0));
}

#[test]
fn commands_fail_after_the_thread_has_died() {
    #[derive(Debug)]
    struct Panics;
    impl Filter for Panics {
        fn receive(&mut self, _: Toward, _: &[u8], _: bool) -> Vec<(Item, Duration)> {
            panic!("this ends the proxy thread");
        }
    }
    let (_server, address) = listening();
    let proxy = Proxy::start_filtered(0, vec![address], || Panics).unwrap();
    let mut client = connect(&proxy);
    client.write_all(b"ping").unwrap();
    assert_eq!(client.read(&mut [0]).unwrap(), 0);
    assert_eq!(proxy.counters().unwrap_err().to_string(), "the proxy has stopped");
    proxy.set_policy(Toward::Both, Policy::Hold).unwrap_err();
}
