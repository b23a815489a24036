//! Reports each server's version, clock, role and settings, for diagnostics.
//!
//! The clocks of the primaries and replicas of a cluster or Sentinel group are compared with each
//! other.

use std::time::SystemTime;

use lockkit_core::url::Address;
use lockkit_core::{ClockSample, Deadline, OperationCounter, Result, Server};
use redis::Value;

use super::deployment::{self, Usage};
use crate::client::info::Info;
use crate::client::node::Node;
use crate::client::request::command;
use crate::client::task::join_few;
use crate::contender::single::SinglePrimaryBackend;
use crate::error::BackendError;
use crate::format::reply;

pub(super) async fn query_server(
    node: &Node,
    usage: Usage,
    deadline: Deadline,
) -> Result<Server, BackendError> {
    let sent = SystemTime::now();
    let commands = vec![command(&[b"TIME"]), command(&[b"INFO"])];
    let replies = node.query_by(commands, deadline.restarted()).await?;
    let clock = parse_clock(replies.first(), sent);
    let info = Info::from_reply(replies.get(1));
    let mut server = describe(&node.address().to_string(), &info);
    server.clock = clock;
    for finding in deployment::check_server(&info, usage) {
        server.add(finding);
    }
    server.add(deployment::grace_period(node.core(), &info));
    if info.get("aof_enabled") == "1" {
        server.add(deployment::fsync(read_fsync_policy(node, deadline).await.as_deref()));
    }
    Ok(server)
}

fn parse_clock(time: Option<&Value>, sent: SystemTime) -> Option<ClockSample> {
    ClockSample::of_micros(reply::time(time?).ok()?, sent)
}

async fn read_fsync_policy(node: &Node, deadline: Deadline) -> Option<String> {
    let get = vec![command(&[b"CONFIG", b"GET", b"appendfsync"])];
    let replies = node.query_by(get, deadline.restarted()).await.ok()?;
    let (_, value) = replies.first()?.as_map_iter()?.next()?;
    reply::text(value).ok()
}

fn describe(name: &str, info: &Info) -> Server {
    let mut server = Server::new(name);
    let field = |name| Some(info.get(name)).filter(|value| !value.is_empty());
    server.version = info.version();
    let done = field("total_commands_processed").and_then(|done| done.parse().ok());
    server.work = done.map(|done| OperationCounter { done, what: "commands" });
    let mut fact = |topic, text: &str| server.add_detail(topic, text);
    match field("role") {
        Some("master") => {
            let replicas = field("connected_slaves").unwrap_or("0");
            fact("role", &format!("a primary with {} replicas", replicas.escape_debug()));
        }
        Some("slave") => fact("role", "a replica"),
        _ => {}
    }
    if field("aof_enabled") == Some("1") {
        fact("disk", "the append-only file is enabled (`appendonly yes`)");
    }
    match (field("maxmemory"), field("maxmemory_policy")) {
        (Some("0"), _) => fact("memory", "no memory limit, so no key is evicted"),
        (Some(_), Some("noeviction")) => fact("memory", "no key is evicted (`noeviction`)"),
        _ => {}
    }
    server
}

impl SinglePrimaryBackend {
    /// Reads the clocks of the replicas that respond, with the settings of `primary`. A primary
    /// replicates absolute expiries, so these clocks decide after a failover.
    pub(super) async fn replica_clocks(
        &self,
        primary: &Node,
        deadline: Deadline,
    ) -> Vec<(String, ClockSample)> {
        let members = self.client.topology.members().await.unwrap_or_default();
        let replicas = members.iter().filter(|member| member.role == "replica");
        let read = async |name: &String| {
            let node = primary.sibling(Address::parse(name, 0)?);
            let sent = SystemTime::now();
            let replies = node.query_by(vec![command(&[b"TIME"])], deadline.restarted()).await;
            node.disconnect();
            Some((name.clone(), parse_clock(replies.ok()?.first(), sent)?))
        };
        let clocks = replicas.filter_map(|member| member.addresses.first()).map(read).collect();
        join_few(clocks).await.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_info_fields_are_omitted() {
        assert_eq!(describe("s", &Info::parse("")), Server::new("s"));
        let reply = "redis_version:7.0.15\r\ntotal_commands_processed:12\r\nrole:master\r\n\
                    connected_slaves:2\r\naof_enabled:0\r\nmaxmemory:0\r\n";
        let server = describe("s", &Info::parse(reply));
        assert_eq!(server.version.as_deref(), Some("7.0.15"));
        assert_eq!(server.work, Some(OperationCounter { done: 12, what: "commands" }));
        let topic: Vec<_> = server.findings.iter().map(|finding| finding.topic).collect();
        assert_eq!(topic, ["role", "memory"]);
    }
}
