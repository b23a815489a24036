//! Lists the servers of a cluster or Sentinel deployment, for diagnostics.

use lockkit_core::Member;
use lockkit_core::url::Address;
use redis::{Cmd, Value};

use super::primary_discovery::field;
use super::slots;
use crate::client::request::command;
use crate::error::{BackendError, server_error};
use crate::format::reply;

/// Each subcommand, and the role of the servers that it lists.
const SENTINEL_SUBCOMMANDS: [(&str, &str); 3] =
    [("MASTER", "primary"), ("REPLICAS", "replica"), ("SENTINELS", "sentinel")];

/// The commands that list a Sentinel deployment. The queried sentinel does not list itself.
pub(super) fn sentinel_commands(master: &str) -> Vec<Cmd> {
    SENTINEL_SUBCOMMANDS
        .map(|(name, _)| command(&[b"SENTINEL", name.as_bytes(), master.as_bytes()]))
        .into()
}

/// Parses the reply to `CLUSTER NODES`.
pub(super) fn parse_cluster(
    queried: &Address,
    replies: &[Value],
) -> Result<Vec<Member>, BackendError> {
    check_rejection(queried, replies)?;
    let description =
        replies.first().and_then(|description| reply::text(description).ok()).unwrap_or_default();
    Ok(description.lines().filter_map(|line| parse_node(queried, line)).collect())
}

/// Parses a line of the form `ID HOST:PORT@BUS,NAME FLAG,FLAG …`.
fn parse_node(queried: &Address, line: &str) -> Option<Member> {
    let mut fields = line.split(' ').skip(1);
    let endpoint = fields.next()?;
    let flags = fields.next()?;
    let has = |flag| flags.split(',').any(|candidate| candidate == flag);
    let role = if has("slave") { "replica" } else { "primary" };
    let (endpoint, names) = endpoint.split_once(',').unwrap_or((endpoint, ""));
    let (host, port) =
        endpoint.split_once('@').map_or(endpoint, |(endpoint, _)| endpoint).rsplit_once(':')?;
    let port = port.parse().ok()?;
    // Newer servers append fields such as `shard-id=…` to the host name.
    let name = names.split(',').next().filter(|name| !name.is_empty() && !name.contains('='));
    let hosts = std::iter::once(host).chain(name);
    // A node whose address is unknown has port 0.
    let addresses = hosts.filter_map(|host| slots::node_address(queried, host, port));
    (!has("handshake")).then(|| Member::new(role, addresses.map(|a| a.to_string()).collect()))
}

/// Parses the replies to [`sentinel_commands`].
pub(super) fn parse_sentinel(
    queried: &Address,
    replies: &[Value],
) -> Result<Vec<Member>, BackendError> {
    check_rejection(queried, replies)?;
    let mut members = Vec::new();
    for ((_, role), description) in SENTINEL_SUBCOMMANDS.into_iter().zip(replies) {
        let servers = match description {
            Value::Array(all) if matches!(all.first(), Some(Value::Array(_))) => all,
            one => std::slice::from_ref(one),
        };
        members.extend(servers.iter().filter_map(|description| {
            let host = field(description, "ip")?;
            let port = field(description, "port")?;
            let address = slots::node_address(queried, &host, port.parse().ok()?)?;
            Some(Member::new(role, vec![address.to_string()]))
        }));
    }
    Ok(members)
}

fn check_rejection(queried: &Address, replies: &[Value]) -> Result<(), BackendError> {
    match replies.first() {
        Some(Value::ServerError(error)) => Err(server_error(queried, error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &str) -> Value {
        Value::BulkString(text.as_bytes().to_vec())
    }

    fn queried() -> Address {
        Address { host: "me".to_owned(), port: 1 }
    }

    fn summaries(members: &[Member]) -> Vec<String> {
        members.iter().map(|m| format!("{} {}", m.role, m.addresses.join(" "))).collect()
    }

    #[test]
    fn cluster_nodes_are_parsed() {
        let reply = "a 10.0.0.1:7000@17000 master - 0 1 1 connected 0-5460\n\
                    b :7001@17001 myself,slave a 0 1 1 connected\n\
                    c ::1:7002@17002,three,shard-id=x slave,fail a 0 1 1 disconnected\n\
                    d 10.0.0.4:7003@17003,,shard-id=y master - 0 1 1 connected\n\
                    e :0@0 master,noaddr - 0 1 1 disconnected\n\
                    f 10.0.0.9:7009@17009 handshake - 0 0 0 connected\n\
                    malformed\n";
        let members = parse_cluster(&queried(), &[bytes(reply)]).unwrap();
        let expected = [
            "primary 10.0.0.1:7000",
            "replica me:7001",
            "replica [::1]:7002 three:7002",
            "primary 10.0.0.4:7003",
            "primary ",
        ];
        assert_eq!(summaries(&members), expected);
    }

    #[test]
    fn sentinel_members_are_parsed() {
        let description = |port: &str| Value::Array(["ip", "h", "port", port].map(bytes).into());
        let replies = [
            description("1"),
            Value::Array(vec![description("2"), description("3")]),
            Value::Array(vec![]),
        ];
        let members = parse_sentinel(&queried(), &replies).unwrap();
        assert_eq!(summaries(&members), ["primary h:1", "replica h:2", "replica h:3"]);
        assert_eq!(parse_sentinel(&queried(), &[Value::Nil, Value::Int(1)]).unwrap(), []);
    }
}
