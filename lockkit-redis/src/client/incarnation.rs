//! Reads a server's incarnation from `INFO`, and encodes the record of the earlier ones.

use std::time::Duration;

use lockkit_core::Prefix;
use lockkit_core::support::{Identity, Incarnation, Sighting, Survives};
use redis::{Cmd, Value};

use super::info::Info;
use super::request::command;
use crate::format::keys::Keys;
use crate::format::{reply, scripts};

/// The uptime includes the time for loading the data, during which no holder can verify its claim. Servers
/// load several times as many bytes per second.
const MIN_LOAD_RATE: f64 = 10e6;

/// Nor can it while a primary of a cluster rejects commands, which it does for this long after loading.
const CLUSTER_START_DELAY: Duration = Duration::from_secs(2);

/// `time` is the reply to a `TIME` that followed `info`. Returns `None` if the server hides its identity.
pub(super) fn parse(info: &Info, time: Option<&Value>) -> Option<Incarnation> {
    if info.run_id().is_empty() {
        return None;
    }
    let now = Duration::from_micros(reply::time(time?).ok()?);

    // The server subtracts whole seconds, so it has started before the end of the second that they name.
    let reported = info.get("uptime_in_seconds").parse().map_or(Duration::MAX, Duration::from_secs);
    let fraction = Duration::new(0, now.subsec_nanos());
    let running = reported.saturating_add(fraction).saturating_sub(Duration::from_secs(1));
    let delay =
        if info.get("cluster_enabled") == "1" { CLUSTER_START_DELAY } else { Duration::ZERO };
    let uptime = running.saturating_sub(max_loading_time(info)).saturating_sub(delay);

    // A promotion moves the former primary's replication ID here. `master_replid` would also change when
    // the first replica connects.
    let predecessor = info.get("master_replid2").trim_start_matches('0');
    Some(Incarnation {
        identity: Identity::new(predecessor, info.run_id()),
        survives: Survives::default(),
        now,
        uptime,
        primary_for: if predecessor.is_empty() { uptime } else { Duration::ZERO },
        may_restart_empty: true,
    })
}

fn max_loading_time(info: &Info) -> Duration {
    if info.get("rdb_last_load_keys_loaded") == "0" && info.get("aof_enabled") == "0" {
        return Duration::ZERO;
    }
    let bytes = info.get("used_memory_dataset").parse::<f64>().unwrap_or_default();
    Duration::try_from_secs_f64(bytes / MIN_LOAD_RATE).unwrap_or_default()
}

/// The lowest slot of the node that has sent this reply to `CLUSTER NODES`. It names the node's shard.
pub(super) fn first_slot(nodes: &Value) -> Option<u16> {
    /// The fields of a line that precede the slots.
    const FIXED_FIELDS: usize = 8;
    const FLAGS: usize = 2;
    let text = reply::text(nodes).ok()?;
    let is_own = |line: &&str| {
        let flags = line.split(' ').nth(FLAGS).unwrap_or_default();
        flags.split(',').any(|flag| flag == "myself")
    };
    let ranges = text.lines().find(is_own)?.split_whitespace().skip(FIXED_FIELDS);
    ranges.filter_map(|range| range.split('-').next()?.parse().ok()).min()
}

/// Stores the sighting of `incarnation`, and returns all that the `shard` has.
pub(super) fn record(prefix: &Prefix, shard: Option<u16>, incarnation: &Incarnation) -> Cmd {
    let sighting = incarnation.sighting();
    command(&[
        b"EVAL",
        scripts::RECORD_SERVER.text.as_bytes(),
        b"1",
        &Keys::servers(prefix, shard),
        sighting.name().as_bytes(),
        sighting.value().to_string().as_bytes(),
    ])
}

/// Parses the reply to [`record`]. A rejection has no sightings.
pub(super) fn sightings(reply: &Value) -> Vec<Sighting> {
    let parse = |(name, value): (&Value, &Value)| {
        Sighting::parse(&reply::text(name).ok()?, reply::text(value).ok()?.parse().ok()?)
    };
    reply.as_map_iter().into_iter().flatten().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Value {
        Value::BulkString(text.into())
    }

    fn incarnation(fields: &str) -> Option<Incarnation> {
        let time = Value::Array(vec![text("1800000000"), text("250000")]);
        parse(&Info::parse(fields), Some(&time))
    }

    #[test]
    fn the_uptime_is_a_lower_bound_that_excludes_loading() {
        for (fields, millis) in [
            ("uptime_in_seconds:0", 0),
            ("uptime_in_seconds:3", 2250),
            ("uptime_in_seconds:3\ncluster_enabled:1", 250),
            ("uptime_in_seconds:30\nused_memory_dataset:200000000", 9250),
            (
                "uptime_in_seconds:3\nused_memory_dataset:9000000\nrdb_last_load_keys_loaded:0\naof_enabled:0",
                2250,
            ),
        ] {
            let found = incarnation(&format!("run_id:a\n{fields}")).unwrap();
            assert_eq!(found.uptime, Duration::from_millis(millis), "{fields}");
        }
    }

    #[test]
    fn only_a_restart_or_a_promotion_changes_the_identity() {
        let identity = |fields| incarnation(fields).unwrap().identity;
        let first = identity("run_id:a\nmaster_replid:1\nmaster_replid2:000");
        assert_eq!(first, identity("run_id:a\nmaster_replid:2\nmaster_replid2:000"));
        assert_ne!(first, identity("run_id:b\nmaster_replid:1\nmaster_replid2:000"));
        assert_ne!(first, identity("run_id:a\nmaster_replid:2\nmaster_replid2:001"));
        assert!(incarnation("role:master").is_none());
    }

    #[test]
    fn a_shard_is_named_by_its_lowest_slot() {
        let nodes = "a h:1@2 master - 0 0 1 connected 0-99\n\
                     b h:3@4 myself,master - 0 0 2 connected 700-800 150 [99-<-a]\n";
        assert_eq!(first_slot(&text(nodes)), Some(150));
        assert_eq!(first_slot(&text("b h:3@4 myself,master - 0 0 2 connected\n")), None);
    }
}
