//! The connections of one client to one server.

use std::iter::once;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit_core::support::{Outcome, can_drive_connections, rounded};
use lockkit_core::url::Address;
use lockkit_core::{BootInstant, Core, Deadline, PerRuntime};
use redis::{Cmd, Value};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::connection::{ManagedConnection, ResponseLimits};
use super::connector::{Connector, Peer};
use super::info::LatestInfo;
use super::replica_wait::{REPLICA_WAIT_CONNECTIONS, SharedWait};
use super::request::{Encoding, Response, command, pipeline};
use super::role::RoleCheck;
use super::route::Call;
use crate::error::{BackendError, Code, server_error};

/// The connections of one client to one server, each opened when it is first needed.
pub(crate) struct Node {
    address: Address,
    connector: Arc<Connector>,
    peer: Peer,
    role_check: RoleCheck,
    pub(crate) latest_info: LatestInfo,
    /// Whether a script has succeeded on this server.
    has_run_script: AtomicBool,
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
        let renewals = connection();
        let background = connection();
        let replica_wait = std::array::from_fn(|_| connection());
        Arc::new(Self {
            address,
            connector,
            peer,
            role_check: RoleCheck::default(),
            latest_info: LatestInfo::default(),
            has_run_script: AtomicBool::new(false),
            renewals,
            background,
            replica_wait,
            callers: PerRuntime::default(),
        })
    }

    /// Returns a node for another server, with the same credentials and TLS settings.
    pub(crate) fn sibling(&self, address: Address) -> Arc<Self> {
        Self::new(address, Arc::clone(&self.connector))
    }

    pub(crate) fn core(&self) -> &Core {
        self.connector.core()
    }

    /// Whether the server has ever reported to this client that it is a primary.
    pub(super) fn was_primary(&self) -> bool {
        self.role_check.was_primary()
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

    /// Sends a request. Returns one reply for each of its commands, and whether the server has been
    /// demoted to a replica. The server's role is queried only if `checks_role` is set. The caller
    /// enforces the timeout.
    pub(super) async fn exchange(
        &self,
        call: &Call<'_>,
        encoding: &Encoding,
        checks_role: bool,
    ) -> Result<(Response, bool), BackendError> {
        // Each copy of the deadline would enlarge the future of every request.
        let Call { role, request, ref deadline, is_gated, .. } = *call;
        let mut connection = self.connection(role);
        let is_renewal = matches!(role, ConnectionRole::Renewal);
        let blocks_for = encoding.wait.map_or(Duration::ZERO, |wait| wait.timeout);
        // Check in advance if it would be too late or unsafe to repeat the request. Attempts must also
        // not pile up on a stalled connection, because the server could run them much later.
        let is_risky =
            (blocks_for > deadline.short_delay() && !is_renewal) || request.is_forced_release();
        if is_risky && connection.is_idle(BootInstant::now())
            || request.is_attempt() && connection.is_suspect()
        {
            Box::pin(self.confirm_or_replace(&connection, *deadline)).await?;
        }
        // Held locks come first, so new claims do not compete for the remaining connections.
        if !request.is_attempt() && !connection.is_open() {
            connection = Box::pin(self.open_or_borrow(connection, deadline.short_delay())).await;
        }
        let role_query = if checks_role { self.role_check.query() } else { None };
        let shared_wait = if is_renewal { encoding.wait } else { None };
        let wait = if is_renewal { None } else { encoding.wait };
        let mut commands = request.commands(Encoding { wait, ..*encoding });
        if let Some(query) = role_query {
            commands.add_command(command(&[query.command]));
        }
        let limits = || ResponseLimits { deadline: *deadline, blocks_for, is_gated };
        let (mut response, confirmed) = match shared_wait {
            Some(wait) => {
                let send = Box::pin(SharedWait::round_trip(&connection, &commands, wait, limits()));
                let (response, confirmed) = self.monitor(send).await?;
                (response, Some(confirmed))
            }
            None => (self.monitor(pin!(connection.round_trip(&commands, limits()))).await?, None),
        };
        let demoted = match role_query.and_then(|query| Some((query, response.values.pop()?))) {
            Some((query, reply)) => {
                let limits = ResponseLimits { is_gated: false, ..limits() };
                Box::pin(self.role_check.is_demoted(&connection, query, &reply, limits)).await?
            }
            None => false,
        };
        // The caller may block its runtime, and would then not notice the end of its connection.
        if is_gated
            && matches!(role, ConnectionRole::Caller(_))
            && !self.background.is_open()
            && !self.renewals.is_open()
        {
            self.background.start_watching();
        }
        if encoding.asking {
            // Drop the reply to the `ASKING` that precedes each command.
            response.values = response.values.into_iter().skip(1).step_by(2).collect();
        }
        response.values.extend(confirmed);
        Ok((response, demoted))
    }

    /// Returns `wanted` if it opens within `limit`, and otherwise any open connection. A server can
    /// refuse new connections and still serve the others: at its connection limit, or after a
    /// password has changed.
    async fn open_or_borrow(
        &self,
        wanted: Arc<ManagedConnection>,
        limit: Duration,
    ) -> Arc<ManagedConnection> {
        let any_open = || {
            // The callers' connections are last, because their runtimes may be blocked.
            let callers = self.callers.all();
            let all = once(&self.background).chain(&self.replica_wait).chain([&self.renewals]);
            all.chain(&callers).find(|connection| connection.is_open()).cloned()
        };
        if any_open().is_none() || matches!(timeout(limit, wanted.get()).await, Ok(Ok(_))) {
            return wanted;
        }
        any_open().unwrap_or(wanted)
    }

    /// Sends read-only administrative commands to this server, without following redirects. Repeats
    /// them if the connection was stale.
    pub(crate) async fn query_by(
        &self,
        commands: Vec<Cmd>,
        deadline: Deadline,
    ) -> Result<Vec<Value>, BackendError> {
        let commands = pipeline(commands);
        let send = || Box::pin(self.background.round_trip(&commands, deadline.into()));
        let query = async {
            match self.monitor(send()).await {
                Err(error) if error.code == Some(Code::StaleConnection) => send().await,
                result => result,
            }
        };
        let response = deadline.limit(query).await.map_err(|_| {
            BackendError::unknown(format!(
                "request to {} timed out after {limit:?}",
                self.address,
                limit = rounded(deadline.timeout())
            ))
        })??;
        Ok(response.values)
    }

    /// Like [`query_by`](Self::query_by), for a request with a limit of its own, such as a discovery.
    pub(crate) async fn query(
        &self,
        commands: Vec<Cmd>,
        limit: Duration,
    ) -> Result<Vec<Value>, BackendError> {
        self.query_by(commands, self.core().deadline(limit)).await
    }

    /// Ensures that the next request on `connection` does not use a stale socket.
    async fn confirm_or_replace(
        &self,
        connection: &Arc<ManagedConnection>,
        deadline: Deadline,
    ) -> Result<(), BackendError> {
        let ping = pipeline([command(&[b"PING"])]);
        match self.monitor(pin!(connection.round_trip(&ping, deadline.into()))).await {
            // A connection that has failed is replaced by the next request.
            Err(error) if !error.is_in_doubt() => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) fn on_script_succeeded(&self) {
        // Read first, so that threads do not contend for the cache line.
        if !self.has_run_script.load(Ordering::Relaxed) {
            self.has_run_script.store(true, Ordering::Relaxed);
        }
    }

    /// Replaces the `error` of a script request if the server lacks the command that runs scripts.
    ///
    /// The reply to an unknown command quotes the arguments. Helper keys are not UTF-8, so the
    /// `redis` crate cannot parse that reply and reports a failed connection.
    pub(crate) async fn explain_script_error(
        &self,
        error: BackendError,
        encoding: Encoding,
        deadline: Deadline,
    ) -> BackendError {
        if !error.is_in_doubt() || self.has_run_script.load(Ordering::Relaxed) {
            return error;
        }
        let without_arguments = command(&[encoding.script_command()]);
        let replies = self.query(vec![without_arguments], deadline.short_delay()).await;
        let Ok([Value::ServerError(rejection)]) = replies.as_deref() else { return error };
        match server_error(&self.address, rejection) {
            cause if cause.is_retryable() => error,
            cause => cause.with_outcome(Outcome::Unknown),
        }
    }

    /// Awaits a `request`. If its connection fails or is stale, makes the others reconnect too, so
    /// that a retry does not fail for the same reason.
    pub(super) async fn monitor<T>(
        &self,
        request: impl Future<Output = Result<T, BackendError>> + Unpin,
    ) -> Result<T, BackendError> {
        let sent = BootInstant::now();
        let result = request.await;
        if result.as_ref().is_err_and(BackendError::is_in_doubt) {
            self.disconnect_if(|connection| connection.is_silent_since(sent));
        }
        result
    }

    fn caller_connection(&self, runtime: &Handle) -> Arc<ManagedConnection> {
        self.callers.of(runtime, || {
            if !can_drive_connections(runtime) {
                return Arc::clone(&self.background);
            }
            let address = self.address.clone();
            let connector = Arc::clone(&self.connector);
            ManagedConnection::new(address, connector, self.peer, Some(runtime.clone()))
        })
    }

    /// Makes the idle connections reconnect, except the one for renewals.
    pub(crate) fn disconnect_idle(&self) {
        let now = BootInstant::now();
        self.disconnect_if(|connection| connection.is_idle(now));
    }

    /// Never closes the renewal connection on suspicion, because a new one might be refused.
    fn disconnect_if(&self, is_suspect: impl Fn(&ManagedConnection) -> bool) {
        let callers = self.callers.all();
        let all = callers.iter().chain(&self.replica_wait).chain([&self.background]);
        all.filter(|connection| is_suspect(connection)).for_each(|each| each.disconnect());
    }

    /// Closes each connection once its in-flight requests have finished.
    pub(crate) fn disconnect(&self) {
        self.renewals.disconnect();
        self.disconnect_if(|_| true);
    }
}
