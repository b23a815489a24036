//! Fetches and parses the slot map of a Redis Cluster: which primary serves each hash slot.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use lockkit_core::url::Address;
use redis::Value;
use tokio::time::sleep;

use crate::client::node::Node;
use crate::client::request::command;
use crate::error::{BackendError, most_actionable, server_error};
use crate::format::reply;
use crate::format::slot::SLOTS;

/// How long to wait for a node's slot map before also querying the next node.
const HEDGE_DELAY: Duration = Duration::from_millis(50);

/// The slot assignment as reported by one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SlotMap {
    /// Each inclusive range of slots, as `(first slot, last slot, address of the primary)`.
    pub(super) ranges: Vec<(u16, u16, Address)>,
    /// The node's `cluster_current_epoch`. It increases when slots move to another primary, so the
    /// map with the higher epoch is newer.
    pub(super) epoch: u64,
    /// Whether the node considers the cluster operational.
    pub(super) healthy: bool,
}

/// Queries `nodes` in order, and returns the first healthy map whose epoch is at least `min_epoch`.
///
/// If no node reports such a map, returns the healthy map with the highest epoch or, if none is
/// healthy, the unhealthy map with the highest epoch.
pub(super) async fn fetch_map(
    nodes: &[Arc<Node>],
    min_epoch: u64,
    timeout: Duration,
) -> Result<SlotMap, BackendError> {
    let mut nodes = nodes.iter();
    let mut pending = FuturesUnordered::new();
    let mut best: Option<SlotMap> = None;
    let mut errors = Vec::new();
    loop {
        pending.extend(nodes.next().map(|node| query_node(node, timeout)));
        let has_more_nodes = nodes.len() > 0;
        let result = tokio::select! {
            result = pending.next() => result,
            () = sleep(HEDGE_DELAY), if has_more_nodes => continue,
        };
        match result {
            Some(Ok(map)) if map.healthy && map.epoch >= min_epoch => return Ok(map),
            Some(Ok(map)) => {
                let rank = |map: &SlotMap| (map.healthy, map.epoch);
                best = best.filter(|best| rank(best) >= rank(&map)).or(Some(map));
            }
            Some(Err(error)) => errors.push(error),
            None => break,
        }
    }
    best.ok_or_else(|| {
        most_actionable(errors).unwrap_or_else(|| {
            BackendError::not_sent("cannot fetch the slot map: no cluster node is known")
        })
    })
}

async fn query_node(node: &Node, timeout: Duration) -> Result<SlotMap, BackendError> {
    let commands = vec![command(&[b"CLUSTER", b"SLOTS"]), command(&[b"CLUSTER", b"INFO"])];
    let address = node.address();
    let replies = node.query(commands, timeout).await?;
    if let Some(Value::ServerError(error)) = replies.first() {
        return Err(
            if error.details().is_some_and(|text| text.contains("cluster support disabled")) {
                BackendError::configuration(format!(
                    "{address} is not a cluster node; use `redis:` as the URL scheme"
                ))
            } else {
                server_error(address, error)
            },
        );
    }
    parse(address, &replies)
        .ok_or_else(|| BackendError::rejected(format!("{address} sent a malformed slot map")))
}

/// Parses the replies to `CLUSTER SLOTS` and `CLUSTER INFO`. Returns `None` if they are malformed.
fn parse(queried: &Address, replies: &[Value]) -> Option<SlotMap> {
    let [Value::Array(ranges), info @ ..] = replies else { return None };
    let ranges = ranges.iter().map(|r| parse_range(queried, r)).collect::<Option<Vec<_>>>()?;
    let info = info.first().and_then(|info| reply::text(info).ok()).unwrap_or_default();
    let field = |name: &str| info.lines().find_map(|line| line.trim_end().strip_prefix(name));
    let epoch = field("cluster_current_epoch:").and_then(|epoch| epoch.parse().ok());
    let healthy = field("cluster_state:").is_none_or(|state| state == "ok");
    Some(SlotMap { ranges, epoch: epoch.unwrap_or(0), healthy })
}

/// Parses one entry of the reply to `CLUSTER SLOTS`: `[first, last, [host, port, ..], ..]`.
fn parse_range(queried: &Address, value: &Value) -> Option<(u16, u16, Address)> {
    let Value::Array(parts) = value else { return None };
    let [Value::Int(first), Value::Int(last), Value::Array(primary), ..] = &parts[..] else {
        return None;
    };
    let slot = |n: &i64| u16::try_from(*n).ok().filter(|n| *n < SLOTS);
    let [host, Value::Int(port), ..] = &primary[..] else { return None };
    let host = match host {
        Value::Nil => String::new(),
        host => reply::text(host).ok()?,
    };
    Some((slot(first)?, slot(last)?, node_address(queried, &host, u16::try_from(*port).ok()?)?))
}

/// Parses the target of `MOVED slot host:port` or `ASK slot host:port`.
pub(super) fn parse_redirect(queried: &Address, detail: &str) -> Option<Address> {
    let (host, port) = detail.split_whitespace().nth(1)?.rsplit_once(':')?;
    node_address(queried, host, port.parse().ok()?)
}

/// Builds an address from a host and port that the server at `queried` reported. Returns `None` for
/// port 0, which means that the address is unknown.
///
/// A server reports an unknown host name as an empty string or `?`. The host of `queried` is then
/// used instead.
pub(super) fn node_address(queried: &Address, host: &str, port: u16) -> Option<Address> {
    let host = if host.is_empty() || host == "?" { &queried.host } else { host };
    (port != 0).then(|| Address { host: host.to_owned(), port })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(host: &str, port: u16) -> Address {
        Address { host: host.to_owned(), port }
    }

    fn bytes(text: &str) -> Value {
        Value::BulkString(text.as_bytes().to_vec())
    }

    fn slot_range(first: i64, last: i64, host: Value, port: i64) -> Value {
        let primary = Value::Array(vec![host, Value::Int(port), bytes("id")]);
        let replica = Value::Array(vec![bytes("r"), Value::Int(9), bytes("id")]);
        Value::Array(vec![Value::Int(first), Value::Int(last), primary, replica])
    }

    #[test]
    fn a_slot_map_is_parsed() {
        let ranges = Value::Array(vec![
            slot_range(0, 99, bytes("10.0.0.1"), 7000),
            slot_range(100, 16383, Value::Nil, 7001),
        ]);
        let info = bytes("cluster_state:ok\r\ncluster_current_epoch:42\r\n");
        let map = parse(&addr("me", 1), &[ranges.clone(), info]).unwrap();
        let expected = vec![(0, 99, addr("10.0.0.1", 7000)), (100, 16383, addr("me", 7001))];
        assert_eq!(map, SlotMap { ranges: expected, epoch: 42, healthy: true });
        let down = parse(&addr("me", 1), &[ranges.clone(), bytes("cluster_state:fail\r\n")]);
        assert!(!down.unwrap().healthy);
        assert!(parse(&addr("me", 1), &[ranges]).unwrap().healthy, "CLUSTER INFO is optional");
    }

    #[test]
    fn malformed_slot_maps_are_rejected() {
        for malformed in [
            Value::Nil,
            Value::Array(vec![Value::Int(1)]),
            Value::Array(vec![slot_range(0, 16384, bytes("h"), 1)]),
            Value::Array(vec![slot_range(-1, 1, bytes("h"), 1)]),
            Value::Array(vec![slot_range(0, 1, bytes("h"), 0)]),
            Value::Array(vec![slot_range(0, 1, bytes("h"), 70_000)]),
            Value::Array(vec![slot_range(0, 1, Value::Int(3), 1)]),
        ] {
            assert_eq!(
                parse(&addr("me", 1), std::slice::from_ref(&malformed)),
                None,
                "{malformed:?}"
            );
        }
        assert_eq!(parse(&addr("me", 1), &[]), None);
    }

    #[test]
    fn redirects_are_parsed() {
        let queried = addr("me", 1);
        assert_eq!(parse_redirect(&queried, "3999 10.0.0.1:6381"), Some(addr("10.0.0.1", 6381)));
        assert_eq!(parse_redirect(&queried, "3999 ::1:6381"), Some(addr("::1", 6381)));
        assert_eq!(parse_redirect(&queried, "3999 :6381"), Some(addr("me", 6381)));
        assert_eq!(parse_redirect(&queried, "3999 ?:6381"), Some(addr("me", 6381)));
        for malformed in ["", "3999", "3999 h", "3999 h:", "3999 h:0", "3999 h:70000"] {
            assert_eq!(parse_redirect(&queried, malformed), None, "{malformed}");
        }
    }
}
