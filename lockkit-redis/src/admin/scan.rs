//! Finds keys with `SCAN`.

use std::sync::Arc;

use lockkit_core::Deadline;
use redis::Value;

use crate::client::info;
use crate::client::node::Node;
use crate::client::request::command;
use crate::client::topology::Topology;
use crate::error::{BackendError, server_error};
use crate::format::reply;
use crate::format::slot::SLOTS;

/// The number of keys that the server examines per page, including unrelated keys. It is small
/// enough not to delay other clients noticeably.
const SCAN_COUNT: &[u8] = b"1000";

/// Returns one page of the keys that match `pattern`, and the next cursor. The cursor is zero
/// before the first page and after the last.
pub(super) async fn scan_page(
    node: &Node,
    pattern: &[u8],
    cursor: u64,
    deadline: Deadline,
) -> Result<(Vec<Vec<u8>>, u64), BackendError> {
    let cursor = cursor.to_string();
    let scan = [&b"SCAN"[..], cursor.as_bytes(), b"MATCH", pattern, b"COUNT", SCAN_COUNT];
    parse_page(query(node, &scan, deadline).await?).ok_or_else(|| {
        BackendError::rejected(format!("{} sent a malformed reply to SCAN", node.address()))
    })
}

fn parse_page(page: Value) -> Option<(Vec<Vec<u8>>, u64)> {
    let Value::Array(parts) = page else { return None };
    let Ok([next, Value::Array(keys)]) = <[Value; 2]>::try_from(parts) else { return None };
    let keys = keys.into_iter().filter_map(|key| match key {
        Value::BulkString(key) => Some(key),
        _ => None,
    });
    Some((keys.collect(), reply::text(&next).ok()?.parse().ok()?))
}

/// Returns the keys that match `pattern` on all primaries, possibly with duplicates.
///
/// A cursor is valid only for one server process, and a key that moves between two nodes can evade
/// both scans. This therefore fails if a restart, failover or slot migration overlaps the scan.
pub(super) async fn scan_all(
    topology: &Topology,
    pattern: &[u8],
    deadline: Deadline,
) -> Result<Vec<Vec<u8>>, BackendError> {
    let nodes = topology.primaries().await?;
    let scan = async {
        let before = fingerprint(topology, &nodes, deadline).await?;
        let mut keys = Vec::new();
        for node in &nodes {
            let mut cursor = Some(0);
            while let Some(current) = cursor {
                let (page, next) = scan_page(node, pattern, current, deadline).await?;
                keys.extend(page);
                cursor = (next != 0).then_some(next);
            }
        }
        let is_unchanged = before == fingerprint(topology, &nodes, deadline).await?
            && !nodes.iter().any(|node| topology.has_replaced(node));
        if is_unchanged { Ok(keys) } else { Err(may_be_incomplete()) }
    };
    scan.await.inspect_err(|_| nodes.iter().for_each(|node| topology.mark_suspect(node)))
}

/// Describes the server processes, as far as `INFO` is permitted, and their slots. Fails in a
/// cluster unless `nodes` own all slots and migrate none.
async fn fingerprint(
    topology: &Topology,
    nodes: &[Arc<Node>],
    deadline: Deadline,
) -> Result<Vec<String>, BackendError> {
    let mut parts = Vec::new();
    let mut slots = 0_usize;
    for node in nodes {
        parts.push(info::fetch(node, deadline.restarted()).await?.run_id().to_owned());
        if topology.is_cluster() {
            let members = query(node, &[b"CLUSTER", b"NODES"], deadline).await?;
            let members = reply::text(&members).unwrap_or_default();
            let (assignment, count) = own_slots(&members).ok_or_else(may_be_incomplete)?;
            parts.push(assignment);
            slots += count;
        }
    }
    if topology.is_cluster() && slots != usize::from(SLOTS) {
        return Err(may_be_incomplete());
    }
    Ok(parts)
}

/// Reads the queried node's own line in the reply to `CLUSTER NODES`. Returns its configuration
/// epoch and slots as text, and the number of slots, or `None` if a slot is migrating.
fn own_slots(members: &str) -> Option<(String, usize)> {
    let mut lines = members.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let own = lines.find(|fields| fields.get(2).is_some_and(|flags| flags.contains("myself")))?;
    let [_, _, _, _, _, _, epoch, _, ranges @ ..] = &own[..] else { return None };
    let count = ranges.iter().map(|&range| {
        // A migrating slot has the form `[slot->-node]` or `[slot-<-node]`, which does not parse.
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let span = last.parse::<u16>().ok()?.checked_sub(first.parse().ok()?)?;
        Some(usize::from(span) + 1)
    });
    Some((format!("{epoch} {}", ranges.join(" ")), count.sum::<Option<usize>>()?))
}

fn may_be_incomplete() -> BackendError {
    BackendError::rejected(
        "the listing may be incomplete: a server has restarted or failed over, or a cluster slot \
         is migrating or unassigned",
    )
}

async fn query(node: &Node, parts: &[&[u8]], deadline: Deadline) -> Result<Value, BackendError> {
    match node.query_by(vec![command(parts)], deadline.restarted()).await?.into_iter().next() {
        Some(Value::ServerError(rejection)) => Err(server_error(node.address(), &rejection)),
        reply => Ok(reply.unwrap_or(Value::Nil)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settled_slots_of_the_queried_node_count() {
        let members = |slots: &str| {
            format!(
                "a h:1@2 master - 0 0 1 connected 20-16383\n\
                 b h:3@4 myself,master - 0 0 7 connected {slots}\n"
            )
        };
        assert_eq!(own_slots(&members("0-9 12")), Some(("7 0-9 12".to_owned(), 11)));
        assert_eq!(own_slots(&members("")), Some(("7 ".to_owned(), 0)));
        for slots in ["0-9 [3->-a]", "0-9 [20-<-a]", "9-0"] {
            assert_eq!(own_slots(&members(slots)), None, "{slots}");
        }
        assert_eq!(own_slots(""), None);
    }
}
