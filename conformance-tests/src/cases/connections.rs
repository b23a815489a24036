//! Connections that have gone stale or are slow to open, while the servers are healthy.

use std::time::Duration;

use lockkit_core::LockExt;
use lockkit_core::url::ConnectUrl;

use crate::cases::case::case_group;
use crate::fixture::check::{must_acquire, release};
use crate::fixture::context::{Test, close};
use crate::fixture::network::Network;
use crate::fixture::timing::stretched;
use crate::servers::{Disconnect, Proxy, Stale};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "connections";
    try_succeeds_after_idle_connections_were_closed [Network];
    try_succeeds_if_idle_connections_are_reset_on_use [Network];
    try_succeeds_if_idle_connections_drop_traffic [Network];
    handshake_may_take_longer_than_op_timeout [Network ConnectTimeout];
}

/// Backends need only suspect a connection that has been idle for a second.
const IDLE: Duration = Duration::from_millis(1200);

async fn try_succeeds_after_idle_connections_were_closed(t: Test) {
    try_after(&t, |proxy| _ = proxy.disconnect(Disconnect::Finish)).await;
}

async fn try_succeeds_if_idle_connections_are_reset_on_use(t: Test) {
    try_after(&t, |proxy| proxy.forget(Stale::Reset)).await;
}

async fn try_succeeds_if_idle_connections_drop_traffic(t: Test) {
    try_after(&t, |proxy| proxy.forget(Stale::Discard)).await;
}

/// Checks that the first call after `make_stale` gets the store's decision, on a free key and on a
/// busy one.
async fn try_after(t: &Test, make_stale: impl Fn(&Proxy)) {
    let free = t.key("free");
    let busy = t.key("busy");
    let other = t.client().await;
    let held = must_acquire(&*other, t.request(&busy).ttl(t.long_ttl())).await;
    let op_timeout = stretched(Duration::from_secs(4));
    let request = |key| t.request(key).ttl(t.long_ttl()).op_timeout(op_timeout);
    let (client, network) = t.proxied_client().await;
    for (key, is_free) in [(&free, true), (&busy, false)] {
        release(&must_acquire(&*client, request(&free)).await).await;
        tokio::time::sleep(IDLE).await;
        network.each(&make_stale);
        let guard = client.try_acquire(request(key)).await.expect("failed on a stale connection");
        assert_eq!(guard.is_some(), is_free);
        if let Some(guard) = guard {
            release(&guard).await;
        }
    }
    release(&held).await;
    // Delivers the end of the forgotten connections to the servers.
    network.heal();
    assert!(close(&client).await, "the client did not close");
}

async fn handshake_may_take_longer_than_op_timeout(t: Test) {
    let op_timeout = Duration::from_millis(800);
    let handshake = Duration::from_millis(1300);
    let (network, url) = Network::intercept(t.url());
    network.each(|proxy| proxy.delay_handshakes(handshake));
    let separator = if url.contains('?') { '&' } else { '?' };
    let url =
        format!("{url}{separator}connect_timeout=10s&op_timeout={}ms", op_timeout.as_millis());
    let url = ConnectUrl::parse(&url).expect("the URL must not set these timeouts itself");

    let pinged = t.subject().connect(&url).await.expect("failed to connect");
    pinged.ping().await.expect("`connect_timeout` had no effect on a ping");
    assert!(close(&pinged).await, "the client did not close");

    let client = t.subject().connect(&url).await.expect("failed to connect");
    let guard = client.try_acquire(t.request(&t.key("a")).ttl(t.long_ttl())).await;
    let guard = guard.expect("`connect_timeout` had no effect on a try").expect("the key is free");
    // The release may need a connection of its own, and is then completed in the background.
    drop(guard);
    assert!(close(&client).await, "the client did not close");
}
