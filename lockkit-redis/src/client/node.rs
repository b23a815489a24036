//! The connections of one client to one server.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::PerRuntime;
use lockkit_core::url::Address;
use redis::{Cmd, Value};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::connection::ManagedConnection;
use super::connector::{Connector, Peer};
use super::replica_wait::{REPLICA_WAIT_CONNECTIONS, SharedWait};
use super::request::{Encoding, Request, Response, command};
use super::role::RoleCheck;
use crate::error::BackendError;

/// The connections of one client to one server, each opened when it is first needed.
#[derive(Debug)]
pub(crate) struct Node {
    address: Address,
    connector: Arc<Connector>,
    peer: Peer,
    role_check: RoleCheck,
    renewal_wait: SharedWait,
    renewals: Arc<ManagedConnection>,
    background: Arc<ManagedConnection>,
    replica_wait: [Arc<ManagedConnection>; REPLICA_WAIT_CONNECTIONS],
    callers: PerRuntime<Arc<ManagedConnection>>,
}

/// Selects the connection that carries a request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ConnectionRole<'a> {
    /// The connection on the caller's runtime, whose responses wake the caller without a thread
    /// switch.
    Caller(&'a Handle),
    /// Reserved for renewals, so that other requests cannot delay them.
    Renewal,
    /// All other requests on the background runtime.
    Background,
    /// A reserved connection that `WAIT` may block.
    ReplicaWait(usize),
}

impl Node {
    pub(crate) fn new(address: Address, connector: Arc<Connector>) -> Arc<Self> {
        Self::with_peer(address, connector, Peer::Server)
    }

    pub(crate) fn with_peer(address: Address, connector: Arc<Connector>, peer: Peer) -> Arc<Self> {
        let connection =
            || ManagedConnection::new(address.clone(), Arc::clone(&connector), peer, None);
        let (renewals, background, replica_wait) =
            (connection(), connection(), std::array::from_fn(|_| connection()));
        Arc::new(Self {
            address,
            connector,
            peer,
            role_check: RoleCheck::default(),
            renewal_wait: SharedWait::default(),
            renewals,
            background,
            replica_wait,
            callers: PerRuntime::default(),
        })
    }

    pub(crate) fn address(&self) -> &Address {
        &self.address
    }

    pub(crate) fn connection(&self, role: ConnectionRole<'_>) -> Arc<ManagedConnection> {
        match role {
            ConnectionRole::Caller(runtime) => self.caller_connection(runtime),
            ConnectionRole::Renewal => Arc::clone(&self.renewals),
            ConnectionRole::Background => Arc::clone(&self.background),
            ConnectionRole::ReplicaWait(index) => {
                Arc::clone(&self.replica_wait[index % REPLICA_WAIT_CONNECTIONS])
            }
        }
    }

    /// Sends `request`. Returns one reply for each of its commands, and whether the server has been
    /// demoted to a replica. The server's role is queried only if `checks_role` is set.
    pub(crate) async fn send(
        &self,
        role: ConnectionRole<'_>,
        request: &Request,
        encoding: Encoding,
        checks_role: bool,
    ) -> Result<(Response, bool), BackendError> {
        let connection = self.connection(role);
        let role_query = checks_role.then(|| self.role_check.query()).flatten();
        let commands = |request: &Request| {
            let mut commands = request.commands(encoding);
            if let Some(query) = role_query {
                commands.push(command(&[query.command]));
            }
            commands
        };
        let (mut response, confirmed) = match (role, request) {
            (ConnectionRole::Renewal, Request::Replicated { request, replicas, timeout }) => {
                let send =
                    self.renewal_wait.send(&connection, commands(request), *replicas, *timeout);
                let (response, confirmed) = Box::pin(send).await?;
                (response, Some(confirmed))
            }
            _ => (connection.send(commands(request)).await?, None),
        };
        let demoted = match role_query.and_then(|query| Some((query, response.values.pop()?))) {
            Some((query, reply)) => {
                Box::pin(self.role_check.is_demoted(&connection, query, &reply)).await?
            }
            None => false,
        };
        if encoding.asking {
            // Drop the reply to the `ASKING` that precedes each command.
            response.values = response.values.into_iter().skip(1).step_by(2).collect();
        }
        response.values.extend(confirmed);
        Ok((response, demoted))
    }

    /// Sends administrative commands to this server, without following redirects.
    pub(crate) async fn query(
        &self,
        commands: Vec<Cmd>,
        limit: Duration,
    ) -> Result<Vec<Value>, BackendError> {
        match timeout(limit, self.background.send(commands)).await {
            Ok(response) => Ok(response?.values),
            Err(_) => Err(BackendError::unknown(format!(
                "request to {} timed out after {limit:?}",
                self.address
            ))),
        }
    }

    fn caller_connection(&self, runtime: &Handle) -> Arc<ManagedConnection> {
        self.callers.of(runtime, || {
            let (address, connector) = (self.address.clone(), Arc::clone(&self.connector));
            ManagedConnection::new(address, connector, self.peer, Some(runtime.clone()))
        })
    }

    /// Closes each connection once its in-flight requests have finished.
    pub(crate) fn disconnect(&self) {
        self.renewals.disconnect();
        self.background.disconnect();
        self.replica_wait.iter().for_each(|connection| connection.disconnect());
        self.callers.all().iter().for_each(|connection| connection.disconnect());
    }
}
