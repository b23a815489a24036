//! Extends the description of the current server to the other hosts of the URL, any of which may
//! take over from it.

use std::collections::HashSet;
use std::sync::Arc;

use lockkit_core::Server;
use lockkit_core::support::{Check, Finding, Status};

use crate::server::deployment::Report;
use crate::server::driver::connection::{Purpose, ServerProperties};
use crate::server::hosts::connector::Connector;
use crate::server::hosts::survey::{self, Host};

/// Returns `current`, with the findings about all hosts, followed by the other hosts that respond.
pub(crate) async fn describe_all(connector: &Arc<Connector>, mut current: Server) -> Vec<Server> {
    let limit = connector.connect_timeout().max(connector.op_timeout());
    let hosts = survey::visit(connector, Purpose::Checking, limit).await;
    let mut others = Vec::new();
    let mut clocks = Vec::new();
    for Host { name, checked } in &hosts {
        let Some((properties, report)) = checked else {
            current.add_unchecked_host(name);
            continue;
        };
        clocks.extend(properties.clock.map(|clock| (name.to_string(), clock)));
        if **name != current.name {
            others.push(describe(name, properties, report));
        }
    }
    if let Some(finding) = survey::find_separate_writers(&hosts) {
        current.add(finding);
    }
    let general = [connector.core.compare_clocks(&clocks), unknown_standby(&hosts)];
    current.findings.extend(general.into_iter().flatten());
    [vec![current], others].concat()
}

fn describe(name: &str, properties: &ServerProperties, report: &Report) -> Server {
    let mut server = Server::new(name);
    server.clock = properties.clock;
    let role = if properties.is_primary { "accepts writes" } else { "is read-only" };
    server.add_detail("role", role);
    for finding in &report.findings {
        // Only a primary's settings decide whether a grant is replicated.
        let is_about_role = matches!(finding.check, Check::Replication | Check::Replica);
        if finding.status != Status::Passed && (properties.is_primary || !is_about_role) {
            server.add(finding.clone());
        }
    }
    server
}

/// The check of the primary covers only the replicas that are connected to it. The URL may list
/// another one that is disconnected, cascaded or unrelated.
fn unknown_standby(hosts: &[Host]) -> Option<Finding> {
    let checked = hosts.iter().filter_map(|host| host.checked.as_ref());
    let (_, primary) = checked.clone().find(|(properties, _)| properties.is_primary)?;
    let standbys = checked.filter(|(properties, _)| !properties.is_primary);
    let standbys = standbys.map(|(_, report)| &report.identity);
    let is_related = standbys.clone().all(|standby| standby.store == primary.identity.store);
    // Several hosts can lead to one server.
    let servers: HashSet<_> = standbys.map(|standby| &standby.writer).collect();
    if is_related && primary.replicas.is_none_or(|replicas| servers.len() as u64 <= replicas) {
        return None;
    }
    let cause = "a read-only server in the URL does not replicate from the primary, so it may take \
                 over without a grant";
    let finding = Finding::new(Check::Replication, Status::NotChecked, cause);
    Some(finding.remedy("list only the primary and its synchronous replicas"))
}
