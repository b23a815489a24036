//! Reports each server's version, clock, role and settings, for diagnostics.

use std::time::{Duration, SystemTime};

use lockkit_core::{Reading, Result, Server, Work};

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
    let time = replies.first().and_then(|time| reply::time(time).ok());
    let clock = time.and_then(|micros| Reading::of_micros(micros, sent));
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
        let (mut last_error, nodes) = (None, self.client.topology.primaries().await?);
        for node in nodes {
            match query_server(&node, self.usage(), self.core.op_timeout()).await {
                Ok(server) => servers.push(server),
                Err(error) => last_error = Some(error),
            }
        }
        if let Some(error) = last_error.filter(|_| servers.is_empty()) {
            return Err(error.into());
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
        if servers.is_empty() {
            Err(self.quorum_error(&failed, self.majority()))
        } else {
            Ok(servers)
        }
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
