//! Finds leftover keys and subscriptions on servers without TLS.

use std::net::SocketAddr;

use conformance_tests::servers::{Resp, Result, ServerError};
use lockkit_core::url::ConnectUrl;

use super::prefix;

/// Parses the server addresses in `url`.
pub(crate) fn hosts(url: &ConnectUrl) -> Result<Vec<SocketAddr>> {
    let hosts = url.rest().trim_start_matches('/').split('/').next().unwrap_or_default();
    let hosts = hosts.split(',').map(|host| host.parse::<SocketAddr>().ok());
    hosts
        .collect::<Option<_>>()
        .ok_or_else(|| ServerError::new("the URL's hosts must have the form `ip:port`"))
}

/// Searches all servers in `url`.
pub(crate) fn find_leftovers(url: &ConnectUrl) -> Result<Vec<String>> {
    find_leftovers_on(url, &hosts(url)?)
}

/// Lists the keys and subscribed channels under the URL's prefix on `hosts`.
pub(crate) fn find_leftovers_on(url: &ConnectUrl, hosts: &[SocketAddr]) -> Result<Vec<String>> {
    let prefix = prefix(url)?;
    let mut leftovers = Vec::new();
    for &host in hosts {
        let mut server = Resp::tcp(host)?;
        let mut cursor = "0".to_owned();
        loop {
            let pattern = format!("{prefix}*");
            let page = server.call(&["SCAN", &cursor, "MATCH", &pattern, "COUNT", "1000"])?;
            let page = page.checked()?;
            let [next, keys] = page.members() else {
                return Err(ServerError::new("malformed `SCAN` reply"));
            };
            for key in keys.members() {
                let kind = server.call(&[&b"TYPE"[..], key.bytes()])?.text();
                // The key may have been deleted since the scan.
                if kind != "none" {
                    leftovers.push(format!("{kind} {key:?} on {host}"));
                }
            }
            cursor = next.text();
            if cursor == "0" {
                break;
            }
        }
        // Redisson-compatible channels have an additional prefix.
        for pattern in [format!("{prefix}*"), format!("redisson_lock__channel:{{{prefix}*")] {
            let channels = server.call(&["PUBSUB", "CHANNELS", &pattern])?.checked()?;
            let line = |channel| format!("a subscriber of {channel:?} on {host}");
            leftovers.extend(channels.members().iter().map(line));
        }
    }
    Ok(leftovers)
}
