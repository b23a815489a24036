//! Reports the health and membership of the cluster.

use std::sync::Arc;

use etcd_client::{Client, Compare, CompareOp, GetOptions, Txn, TxnOp};
use lockkit_core::support::Finding;
use lockkit_core::url::Address;
use lockkit_core::{Deadline, Member, OperationCounter, Result, Server};

use crate::config::DEFAULT_PORT;
use crate::deployment::HostStatus;
use crate::error::{BackendError, Code};
use crate::format::probe_key;
use crate::shared::Shared;

impl Shared {
    /// Commits a log entry that changes nothing. It needs the permission to read and write under the
    /// prefix, which also covers deletes, because etcd authorizes both branches of a transaction.
    pub(super) async fn write_nothing(&self, deadline: Deadline) -> Result<(), BackendError> {
        let key = probe_key(&self.prefix);
        let never = Compare::version(key.clone(), CompareOp::Less, 0);
        let txn = Txn::new()
            .when([never])
            .and_then([TxnOp::put(key.clone(), Vec::new(), None)])
            .or_else([TxnOp::get(key, Some(GetOptions::new().with_keys_only()))]);
        let response = self.endpoints.txn(txn, deadline).await;
        response.map(drop).map_err(|failed| failed.error)
    }

    /// Checks that a majority responds and that the user can lock. The first ping also runs the
    /// deployment checks.
    pub(super) async fn probe(&self, deadline: Deadline) -> Result<()> {
        let response = self.write_nothing(deadline);
        let (response, ()) = tokio::join!(response, self.deployment.ensure_checked());
        self.deployment.admit()?;
        match response {
            // Held locks can still be renewed, inspected and released.
            Err(error) if error.code == Some(Code::OutOfSpace) => self.core.warn(error.message()),
            response => response?,
        }
        // The check may have timed out while the connection was still opening.
        self.deployment.ensure_checked().await;
        self.deployment.admit()
    }

    /// Returns the status of every endpoint that responds. Fails only if none does.
    pub(super) async fn read_statuses(&self) -> Result<Vec<Server>> {
        let mut members = Vec::new();
        let mut statuses = Vec::new();
        let mut failures = Vec::new();
        for endpoint in self.endpoints.all() {
            match self.deployment.read_status(endpoint).await {
                Ok(status) => {
                    members.push(endpoint);
                    statuses.push(status);
                }
                Err(error) => {
                    if error.is_in_doubt() {
                        endpoint.connection.discard_current();
                    }
                    failures.push((endpoint.name(), error));
                }
            }
        }
        let mut servers = Vec::new();
        for (member, status) in members.into_iter().zip(&statuses) {
            let mut server = describe_server(status, self.deployment.findings(status, &statuses));
            // A gRPC proxy may serve the metrics of another member each time.
            if !status.is_proxy {
                server.add(self.check_fsync(member).await);
            }
            servers.push(server);
        }
        let Some((first, others)) = servers.split_first_mut() else {
            return failures.pop().map_or(Ok(Vec::new()), |(_, error)| Err(error.into()));
        };
        // All members apply the same Raft log, so count it only once.
        others.iter_mut().for_each(|server| server.work = None);
        failures.iter().for_each(|(host, _)| first.add_unchecked_host(host));
        Ok(servers)
    }

    pub(super) async fn read_members(&self, deadline: Deadline) -> Result<Vec<Member>> {
        let send = |client: Arc<Client>| async move { client.cluster_client().member_list().await };
        let response = self.endpoints.call(deadline, send).await?.value;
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

fn describe_server(host: &HostStatus, findings: Vec<Finding>) -> Server {
    let mut server = Server::new(&host.name);
    if let Some(details) = &host.details {
        server.version = Some(details.version().to_owned());
        // Each write is one Raft log entry on every member.
        server.work =
            Some(OperationCounter { done: details.raft_applied_index(), what: "log entries" });
        let mebibytes = details.db_size() / (1024 * 1024);
        server.add_detail("disk", format!("the database size is {mebibytes} MiB"));
    }
    if host.is_proxy {
        let fact = "is a gRPC proxy; the other details describe one of the members behind it";
        server.add_detail("proxy", fact);
    }
    for finding in findings {
        server.add(finding);
    }
    server
}
