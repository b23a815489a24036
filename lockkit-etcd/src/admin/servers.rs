//! Reports the health and membership of the cluster.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, GetOptions, Txn, TxnOp};
use lockkit_core::url::Address;
use lockkit_core::{Member, Result, Server, Work};
use tokio::time;

use crate::client::Endpoint;
use crate::config::DEFAULT_PORT;
use crate::error::{from_driver, response_timeout};
use crate::format::probe_key;
use crate::shared::Shared;

impl Shared {
    /// Checks that a majority responds and that the user can read and write under the prefix. etcd
    /// authorizes both branches of a transaction, so the write never has to run.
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
            match read_status(endpoint, self.core.op_timeout()).await {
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

async fn read_status(endpoint: &Endpoint, timeout: Duration) -> Result<Server> {
    let name = endpoint.name();
    let request = async {
        let client = endpoint.connection(None).client().await?.client;
        client.maintenance_client().status().await.map_err(|error| from_driver(name, error))
    };
    let status =
        time::timeout(timeout, request).await.map_err(|_| response_timeout(name, timeout))??;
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
    Ok(server)
}
