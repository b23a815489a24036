//! Reports the health and membership of the cluster.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, GetOptions, Txn, TxnOp};
use lockkit_core::url::Address;
use lockkit_core::{Member, Result, Server, Work};
use tokio::time;

use crate::client::Endpoint;
use crate::config::DEFAULT_PORT;
use crate::error::response_timeout;
use crate::format::probe_key;
use crate::session::proxy;
use crate::shared::Shared;

/// Behind a gRPC proxy, a renewal needs time for the proxy's delay and two round trips.
const MIN_PROXY_OP_TIMEOUT: Duration =
    proxy::KEEP_ALIVE_DELAY.saturating_add(Duration::from_millis(100));

/// Leaves time to retry a renewal, although the lease's expiry is known only to within a second.
const MIN_PROXY_TTL: Duration = Duration::from_secs(4);

impl Shared {
    /// Checks that a majority responds and that the user can read and write under the prefix. etcd
    /// authorizes both branches of a transaction, so the write never has to run. The permission to
    /// write also covers deletes.
    pub(crate) async fn ping(&self) -> Result<()> {
        let key = probe_key(&self.prefix);
        let never = Compare::version(key.clone(), CompareOp::Less, 0);
        let txn = Txn::new()
            .when([never])
            .and_then([TxnOp::put(key.clone(), Vec::new(), None)])
            .or_else([TxnOp::get(key, Some(GetOptions::new().with_keys_only()))]);
        self.endpoints.txn(None, txn, self.core.op_timeout()).await?;
        Ok(())
    }

    /// Returns the status of every endpoint that responds. Fails only if none does.
    pub(crate) async fn servers(&self) -> Result<Vec<Server>> {
        let (mut servers, mut last_error) = (Vec::new(), None);
        for endpoint in self.endpoints.all() {
            match read_status(endpoint, self.core.op_timeout(), self.core.settings().ttl).await {
                Ok(mut server) => {
                    // All members apply the same Raft log, so count it only once.
                    server.work = server.work.filter(|_| servers.is_empty());
                    servers.push(server);
                }
                Err(error) => last_error = Some(error),
            }
        }
        match last_error {
            Some(error) if servers.is_empty() => Err(error),
            _ => Ok(servers),
        }
    }

    pub(crate) async fn members(&self) -> Result<Vec<Member>> {
        let send = |client: Arc<Client>| async move { client.cluster_client().member_list().await };
        let response = self.endpoints.call(self.core.op_timeout(), send).await?.value;
        // A gRPC proxy lists itself instead of the members, in a response without a header.
        if response.header().is_none() {
            return Ok(Vec::new());
        }
        Ok(response.members().iter().map(describe_member).collect())
    }
}

fn describe_member(member: &etcd_client::Member) -> Member {
    let role = if member.is_learner() { "learner" } else { "member" };
    // A member publishes its name and client URLs when it first starts.
    let name = match member.name() {
        "" => format!("{:x}, which has never run", member.id()),
        name => format!("`{name}`"),
    };
    let urls = member.client_urls().iter().filter_map(|url| url.split_once("://"));
    let hosts =
        urls.filter_map(|(_, host)| Address::parse(host.trim_end_matches('/'), DEFAULT_PORT));
    Member::new(format!("{role} {name}"), hosts.map(|host| host.to_string()).collect())
}

async fn read_status(endpoint: &Endpoint, timeout: Duration, ttl: Duration) -> Result<Server> {
    let (name, connection) = (endpoint.name(), endpoint.connection(None));
    let request = async {
        let connected = connection.client().await?;
        let mut maintenance = connected.client.maintenance_client();
        let (status, is_proxy) =
            tokio::join!(maintenance.status(), proxy::is_grpc_proxy(&connected.client));
        // A member without a leader rejects the watch, but its status is still of interest.
        let status = status.map(|status| (status, is_proxy.unwrap_or(false)));
        status.map_err(|error| connection.on_error(name, error, connected.generation))
    };
    let (status, is_proxy) = time::timeout(timeout, request).await.map_err(|_| {
        connection.discard_current();
        response_timeout(name, timeout)
    })??;
    let mut server = Server::new(name);
    server.version = Some(status.version().to_owned());
    // Each write is one Raft log entry on every member.
    server.work = Some(Work { done: status.raft_applied_index(), what: "log entries" });
    if status.leader() == 0 {
        server.dangers.push(("leader", "has no leader and cannot serve requests".to_owned()));
    }
    if status.is_learner() {
        server.dangers.push(("role", "is a learner, which does not serve locks".to_owned()));
    }
    let mebibytes = status.db_size() / (1024 * 1024);
    server.facts.push(("disk", format!("the database size is {mebibytes} MiB")));
    let errors = status.errors().iter();
    server.dangers.extend(errors.map(|error| ("alarm", error.escape_debug().to_string())));
    if is_proxy {
        let fact = "is a gRPC proxy; the other details describe one of the members behind it";
        server.facts.push(("proxy", fact.to_owned()));
    }
    if is_proxy && (ttl < MIN_PROXY_TTL || timeout < MIN_PROXY_OP_TIMEOUT) {
        let danger = format!(
            "delays keep-alives, so locks may be lost unless `ttl` is at least {MIN_PROXY_TTL:?} \
             and `op_timeout` at least {MIN_PROXY_OP_TIMEOUT:?}"
        );
        server.dangers.push(("proxy", danger));
    }
    Ok(server)
}
