//! The background task that detects Sentinel failovers while a client is active.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use lockkit_core::support::jitter;
use lockkit_core::url::Address;
use tokio::time::{sleep, timeout};

use super::sentinel::Sentinels;
use crate::client::connector::{Connector, Peer};

/// How often all sentinels are polled. The subscription is faster, but covers only one sentinel.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The subscription moves to the next sentinel after this time without a message, because a paused
/// or partitioned sentinel is indistinguishable from a quiet one.
const ROTATE_AFTER: Duration = Duration::from_secs(10);

const RESUBSCRIBE_DELAY: Duration = Duration::from_millis(100);

const FAILOVER_CHANNEL: &str = "+switch-master";

/// Runs until the client is dropped or idle.
pub(super) async fn watch(client: Weak<Sentinels>) {
    tokio::select! {
        () = poll(&client) => {}
        () = listen(&client) => {}
    }
}

async fn poll(client: &Weak<Sentinels>) {
    loop {
        sleep(POLL_INTERVAL).await;
        match client.upgrade() {
            Some(client) if !client.disconnect_if_idle() => client.refresh(),
            _ => return,
        }
    }
}

async fn listen(client: &Weak<Sentinels>) {
    let Some((sentinels, connector, master)) = client.upgrade().map(|c| c.subscription_settings())
    else {
        return;
    };
    let start = fastrand::usize(..sentinels.len().max(1));
    for sentinel in sentinels.iter().cycle().skip(start) {
        listen_to(client, sentinel, &connector, &master).await;
        sleep(jitter(RESUBSCRIBE_DELAY)).await;
    }
}

/// Receives events from one sentinel until the connection fails or is quiet for [`ROTATE_AFTER`].
async fn listen_to(
    client: &Weak<Sentinels>,
    sentinel: &Address,
    connector: &Arc<Connector>,
    master: &str,
) {
    let Ok(mut messages) = connector.subscriber(sentinel, Peer::Sentinel).await else { return };
    let subscribed = timeout(connector.timeout(), messages.subscribe(FAILOVER_CHANNEL)).await;
    if !matches!(subscribed, Ok(Ok(()))) {
        return;
    }
    // Events published before the subscription were missed.
    if let Some(client) = client.upgrade() {
        client.refresh_again();
    }
    let mut messages = messages.into_on_message();
    while let Ok(Some(message)) = timeout(ROTATE_AFTER, messages.next()).await {
        // The payload is the primary's name, followed by its old and new addresses.
        let text = String::from_utf8_lossy(message.get_payload_bytes());
        if text.strip_prefix(master).is_some_and(|rest| rest.starts_with(' '))
            && let Some(client) = client.upgrade()
        {
            client.on_failover();
        }
    }
}
