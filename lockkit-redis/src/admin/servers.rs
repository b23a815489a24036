//! Reports each server's version, clock, role and settings, for diagnostics.
//!
//! The clocks of the primaries and replicas of a cluster or Sentinel group are compared with each
//! other.

use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use lockkit_core::url::Address;
use lockkit_core::{Reading, Result, Server, Work};
use redis::Value;

use super::deployment::{self, Usage};
use crate::client::info::Info;
use crate::client::node::Node;
use crate::client::request::command;
use crate::contender::redlock::RedlockBackend;
use crate::contender::single::SinglePrimaryBackend;
use crate::error::BackendError;
use crate::format::reply;

async fn query_server(
    node: &Node,
    usage: Usage,
    timeout: Duration,
) -> Result<Server, BackendError> {
    let sent = SystemTime::now();
    let commands = vec![command(&[b"TIME"]), command(&[b"INFO"])];
    let replies = node.query(commands, timeout).await?;
    let clock = parse_clock(replies.first(), sent);
    let info = Info::from_reply(replies.get(1));
    let mut server = describe(&node.address().to_string(), &info);
    server.clock = clock;
    for finding in deployment::check_server(&info, usage) {
        server.add(finding);
    }
    if info.get("aof_enabled") == "1" {
        server.add(deployment::fsync(read_fsync_policy(node, timeout).await.as_deref()));
    }
    Ok(server)
}

fn parse_clock(time: Option<&Value>, sent: SystemTime) -> Option<Reading> {
    Reading::of_micros(reply::time(time?).ok()?, sent)
}

async fn read_fsync_policy(node: &Node, timeout: Duration) -> Option<String> {
    let get = vec![command(&[b"CONFIG", b"GET", b"appendfsync"])];
    let replies = node.query(get, timeout).await.ok()?;
    let (_, value) = replies.first()?.as_map_iter()?.next()?;
    reply::text(value).ok()
}

fn describe(name: &str, info: &Info) -> Server {
    let mut server = Server::new(name);
    let field = |name| Some(info.get(name)).filter(|value| !value.is_empty());
    server.version = info.version();
    let done = field("total_commands_processed").and_then(|done| done.parse().ok());
    server.work = done.map(|done| Work { done, what: "commands" });
    let mut fact = |topic, text: &str| server.facts.push((topic, text.to_owned()));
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
    pub(crate) async fn servers(&self) -> Result<Vec<Server>> {
        let mut servers = Vec::new();
        let mut failed = Vec::new();
        let primaries = self.client.topology.primaries().await?;
        for node in &primaries {
            match query_server(node, self.usage(), self.core.op_timeout()).await {
                Ok(server) => servers.push(server),
                Err(error) => failed.push((node.address(), error)),
            }
        }
        let with_clock = |server: &Server| Some((server.name.clone(), server.clock?));
        let mut clocks: Vec<_> = servers.iter().filter_map(with_clock).collect();
        let (Some(first), Some(primary)) = (servers.first_mut(), primaries.first()) else {
            return failed.pop().map_or(Ok(Vec::new()), |(_, error)| Err(error.into()));
        };
        failed.iter().for_each(|(host, _)| first.add_unchecked_host(host));
        clocks.extend(self.replica_clocks(primary).await);
        if let Some(finding) = self.core.compare_clocks(&clocks) {
            first.add_general(finding);
        }
        if let Some((host, finding)) = self.check_hosts().await {
            let name = host.to_string();
            if !servers.iter().any(|server| server.name == name) {
                servers.push(Server::new(&name));
            }
            if let Some(server) = servers.iter_mut().find(|server| server.name == name) {
                server.add(finding);
            }
        }
        Ok(servers)
    }

    /// Reads the clocks of the replicas that respond, with the settings of `primary`. A primary
    /// replicates absolute expiries, so these clocks decide after a failover.
    async fn replica_clocks(&self, primary: &Node) -> Vec<(String, Reading)> {
        let members = self.client.topology.members().await.unwrap_or_default();
        let replicas = members.iter().filter(|member| member.what == "replica");
        let read = async |name: &String| {
            let node = primary.sibling(Address::parse(name, 0)?);
            let sent = SystemTime::now();
            let replies = node.query(vec![command(&[b"TIME"])], self.core.op_timeout()).await;
            node.disconnect();
            Some((name.clone(), parse_clock(replies.ok()?.first(), sent)?))
        };
        let clocks = join_all(replicas.filter_map(|member| member.addresses.first()).map(read));
        clocks.await.into_iter().flatten().collect()
    }
}

impl RedlockBackend {
    pub(crate) async fn servers(&self) -> Result<Vec<Server>> {
        let (mut servers, mut failed) = (Vec::new(), Vec::new());
        for (index, instance) in self.instances.iter().enumerate() {
            match query_server(&instance.node, Usage::RedlockInstance, self.core.op_timeout()).await
            {
                Ok(server) => servers.push(server),
                Err(error) => failed.push((index, error)),
            }
        }
        let Some(first) = servers.first_mut() else {
            return Err(self.quorum_error(&failed, self.majority()));
        };
        for (index, _) in failed {
            first.add_unchecked_host(self.instances[index].node.address());
        }
        Ok(servers)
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
        assert_eq!(server.work, Some(Work { done: 12, what: "commands" }));
        let topic: Vec<_> = server.facts.iter().map(|(topic, _)| *topic).collect();
        assert_eq!(topic, ["role", "memory"]);
    }
}
