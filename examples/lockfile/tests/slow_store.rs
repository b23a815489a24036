//! A hedged backend waits for a response for as long as the lease allows.

#![cfg(test)] // Lets clippy treat helper functions as test code.

use std::time::Duration;

use conformance_tests::servers::{Framing, Proxy, Toward};
use lockfile::remote::{RemoteLock, serve};
use lockkit_core::LockExt;
use lockkit_core::url::ConnectUrl;
use tokio::net::TcpListener;

const TTL: Duration = Duration::from_secs(8);

/// Without `Core::set_hedged`, no request may take longer than TTL/6.
#[tokio::test]
async fn a_round_trip_of_a_quarter_of_the_ttl_costs_no_lock() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::start_framed(listener.local_addr().unwrap(), Framing::Raw).unwrap();
    tokio::spawn(serve(listener));
    let url = format!("remote://{}?ttl={}s&op_timeout=500ms", proxy.address(), TTL.as_secs());
    let lock = RemoteLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap();
    let guard = lock.acquire("key").await.unwrap();

    proxy.delay(Toward::Client, TTL / 4);
    let lost = tokio::time::timeout(TTL * 3 / 2, guard.lost()).await;
    assert!(lost.is_err(), "a slow store cost the lock: {lost:?}");
}
