//! Decides whether a connection may carry attempts.
//!
//! A connection leads to one server for its whole life, so it is examined once, before its first
//! attempt. That takes one round trip. The gate stays closed while the server is
//! [refused](super::refusals) or in its grace period. Other requests never pass through it.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit_core::support::{Finding, GracePeriod, Incarnation, Mutex, Outcome};
use lockkit_core::url::Address;
use lockkit_core::{BootInstant, Deadline, Prefix};
use redis::{Cmd, Value};
use tokio::sync::Mutex as AsyncMutex;

use super::connection::ManagedConnection;
use super::connector::OpenConnection;
use super::info::{self, Info};
use super::node::{ConnectionRole, Node};
use super::request::{command, pipeline};
use super::route::{finish_handed_off, with_deadline};
use super::{Client, incarnation, refusals, task};
use crate::error::{BackendError, Code, replica_error, server_error};

/// How long a refusal is trusted. It ends by itself once its cause has been removed.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// How long the first attempt waits for the other hosts of the URL.
const MAX_HOST_WAIT: Duration = Duration::from_millis(500);

/// What a client has found out about its servers.
pub(crate) struct Gate {
    prefix: Prefix,
    /// By the first slot of a cluster's shard. Other deployments have only `None`.
    grace_periods: Mutex<HashMap<Option<u16>, Arc<GracePeriod>>>,
    hosts: AsyncMutex<Option<HostComparison>>,
    has_examined: AtomicBool,
    evicts_claims: AtomicBool,
}

/// The result of comparing the hosts of the URL.
struct HostComparison {
    at: BootInstant,
    /// The host that belongs to another deployment, if any.
    found: Option<(Address, Finding)>,
}

impl Gate {
    pub(crate) fn new(prefix: Prefix) -> Self {
        Self {
            prefix,
            grace_periods: Mutex::default(),
            hosts: AsyncMutex::default(),
            has_examined: AtomicBool::new(false),
            evicts_claims: AtomicBool::new(false),
        }
    }
}

/// The gate of one connection.
#[derive(Debug, Default)]
pub(super) struct ConnectionGate {
    is_open: AtomicBool,
    /// Locked during the examination, which concurrent attempts share.
    verdict: AsyncMutex<Option<Verdict>>,
}

impl ConnectionGate {
    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }
}

#[derive(Debug, Clone)]
enum Verdict {
    /// The server grants locks after its grace period. It has none if it hides its identity.
    Suitable(Option<Arc<GracePeriod>>),
    Refused {
        error: BackendError,
        at: BootInstant,
    },
}

impl Client {
    /// Lets `connection` carry attempts.
    ///
    /// # Errors
    /// If its server is refused, in its grace period or unavailable.
    pub(super) async fn open_gate(
        &self,
        node: &Arc<Node>,
        connection: &Arc<ManagedConnection>,
        deadline: Deadline,
    ) -> Result<(), BackendError> {
        let (open, grace_period) = self.examine(node, connection, deadline).await?;
        if let Some(grace_period) = grace_period {
            grace_period.check().map_err(|error| not_sent(&error).context(node.address()))?;
        }
        open.state.gate.is_open.store(true, Ordering::Release);
        Ok(())
    }

    /// Examines `node` ahead of the first attempt, and returns its reply to `INFO`. An attempt repeats a
    /// failed examination, and reports its error.
    pub(crate) async fn inspect_server(
        &self,
        node: &Arc<Node>,
        deadline: Deadline,
    ) -> Result<Arc<Info>, BackendError> {
        let connection = node.connection(ConnectionRole::Background);
        let examine = async {
            if !self.core.is_read_only() {
                let _ = deadline.limit(self.examine(node, &connection, deadline)).await;
            }
        };
        tokio::join!(info::fetch(node, deadline), Box::pin(examine)).0
    }

    /// Fails if the server of `slot` is refused. A client that holds a lock may still record its job.
    pub(crate) async fn check_may_record(
        &self,
        slot: u16,
        deadline: Deadline,
    ) -> Result<(), BackendError> {
        if self.core.holds_claims() {
            return Ok(());
        }
        match self.examine_slot(slot, ConnectionRole::Background, deadline).await {
            Err(error) if !error.is_retryable() => Err(error),
            // The write follows redirects, and reports its own error.
            _ => Ok(()),
        }
    }

    /// Whether a server can evict claims, because it has a `volatile-` policy. Before the client's first
    /// attempt, this examines the connection that the attempt will use.
    pub(crate) async fn evicts_claims(
        &self,
        slot: u16,
        role: ConnectionRole<'_>,
        deadline: Deadline,
    ) -> Result<bool, BackendError> {
        if !self.has_examined() {
            // The first attempt that waits for replicas reserves this connection.
            let role = if self.wait.is_some() { ConnectionRole::ReplicaWait(0) } else { role };
            let examined = Box::pin(self.examine_slot(slot, role, deadline)).await;
            // The attempt falls back to the background runtime too.
            if examined.as_ref().is_err_and(|error| error.code == Some(Code::RuntimeShutDown)) {
                Box::pin(self.examine_slot(slot, ConnectionRole::Background, deadline)).await?;
            } else {
                examined?;
            }
        }
        Ok(self.is_known_to_evict())
    }

    /// Like [`is_known_to_evict`](Self::is_known_to_evict), but also true before the first examination.
    pub(crate) fn may_evict(&self) -> bool {
        !self.has_examined() || self.is_known_to_evict()
    }

    /// Whether any server has passed its examination.
    pub(crate) fn has_examined(&self) -> bool {
        self.gate.has_examined.load(Ordering::Acquire)
    }

    pub(super) fn prefix(&self) -> &Prefix {
        &self.gate.prefix
    }

    pub(crate) fn is_known_to_evict(&self) -> bool {
        self.gate.evicts_claims.load(Ordering::Acquire)
    }

    /// Checks that the URL's hosts belong to one deployment. Returns the host that the finding is about.
    /// Only a finding is checked again, because an unresponsive host delays the result.
    pub(crate) async fn check_hosts(&self) -> Option<(Address, Finding)> {
        let mut hosts = self.gate.hosts.lock().await;
        if let Some(HostComparison { at, found }) = &*hosts
            && (found.is_none() || BootInstant::now() < *at + RECHECK_AFTER)
        {
            return found.clone();
        }
        let limit = MAX_HOST_WAIT.min(self.core.op_timeout() / 2);
        let found = self.topology.separate_hosts(limit).await.map(|(first, second)| {
            (second, refusals::separate_hosts(&first, self.topology.is_cluster()))
        });
        *hosts = Some(HostComparison { at: BootInstant::now(), found: found.clone() });
        found
    }

    async fn examine_slot(
        &self,
        slot: u16,
        role: ConnectionRole<'_>,
        deadline: Deadline,
    ) -> Result<(), BackendError> {
        let examine = async {
            let node = self.topology.node(slot).await?;
            let connection = node.connection(role);
            let examine = self.examine(&node, &connection, deadline);
            let examined = self.unless_replaced(slot, &node, deadline, examine).await;
            if examined.as_ref().is_err_and(BackendError::is_retryable) {
                self.topology.mark_suspect(&node);
            }
            examined.map(drop)
        };
        let examined = match role {
            ConnectionRole::Caller(runtime) => {
                finish_handed_off(runtime, deadline, pin!(examine)).await
            }
            _ => with_deadline(deadline, examine).await,
        };
        examined.map_err(|error| error.with_outcome(Outcome::NotSent))
    }

    /// Returns the connection that was examined, and the grace period of its server.
    async fn examine(
        &self,
        node: &Arc<Node>,
        connection: &Arc<ManagedConnection>,
        deadline: Deadline,
    ) -> Result<(OpenConnection, Option<Arc<GracePeriod>>), BackendError> {
        let (open, generation) = connection.get_running().await?;
        let mut verdict = open.state.gate.verdict.lock().await;
        verdict.take_if(|verdict| {
            matches!(verdict, Verdict::Refused { at, .. } if BootInstant::now() >= *at + RECHECK_AFTER)
        });
        let found = match &*verdict {
            Some(verdict) => verdict.clone(),
            None => {
                let session = Session { node, connection, generation, deadline };
                verdict.insert(self.find_verdict(session, &open).await?).clone()
            }
        };
        drop(verdict);
        match found {
            Verdict::Suitable(grace_period) => Ok((open, grace_period)),
            Verdict::Refused { error, .. } => Err(error),
        }
    }

    async fn find_verdict(
        &self,
        session: Session<'_>,
        open: &OpenConnection,
    ) -> Result<Verdict, BackendError> {
        let node = session.node;
        let mut commands = vec![command(&[b"INFO"]), command(&[b"TIME"])];
        if self.topology.is_cluster() {
            commands.push(command(&[b"CLUSTER", b"NODES"]));
        }
        let (replies, hosts) = tokio::join!(session.query(commands), self.check_hosts());
        let replies = replies?;
        let info = Info::from_reply(replies.first());
        self.check_is_serving(node, &info, replies.first())?;

        let about_server = [refusals::eviction(&info), refusals::replica(&info)];
        let findings = about_server.into_iter().flatten().map(|each| each.on(node.address()));
        let findings: Vec<_> = findings.chain(hosts.map(|(host, each)| each.on(host))).collect();
        if let Err(error) = self.core.check_refusals(&findings) {
            return Ok(Verdict::Refused { error: not_sent(&error), at: BootInstant::now() });
        }
        if refusals::evicts_only_volatile_keys(&info) {
            self.gate.evicts_claims.store(true, Ordering::Release);
        }
        self.gate.has_examined.store(true, Ordering::Release);

        let Some(incarnation) = incarnation::parse(&info, replies.get(1)) else {
            return Ok(Verdict::Suitable(None));
        };
        let shard = replies.get(2).and_then(incarnation::first_slot);
        let grace_period = self.observe(session, open, shard, &incarnation).await?;
        Ok(Verdict::Suitable(Some(grace_period)))
    }

    /// Fails for a server that cannot grant locks now, but may do so later as another incarnation.
    fn check_is_serving(
        &self,
        node: &Arc<Node>,
        info: &Info,
        reply: Option<&Value>,
    ) -> Result<(), BackendError> {
        // A script that runs for too long makes the server reject `INFO`, which is no lack of evidence.
        if let Some(Value::ServerError(error)) = reply
            && error.code() == "BUSY"
        {
            return Err(server_error(node.address(), error));
        }
        if info.get("loading") == "1" {
            return Err(BackendError::not_sent(format!("{} is loading its data", node.address())));
        }
        // Only the URL of a standalone server can name a replica on purpose.
        let is_intended =
            info.is_writable_replica() && self.topology.is_standalone() && !node.was_primary();
        if info.is_replica() && !is_intended {
            // The host name may resolve to the primary by now, or the other servers may report it.
            node.disconnect();
            self.topology.mark_suspect(node);
            return Err(replica_error(node.address()));
        }
        Ok(())
    }

    /// Passes `incarnation` and the stored sightings to the grace period of its `shard`.
    async fn observe(
        &self,
        session: Session<'_>,
        open: &OpenConnection,
        shard: Option<u16>,
        incarnation: &Incarnation,
    ) -> Result<Arc<GracePeriod>, BackendError> {
        let new = || Arc::new(GracePeriod::new(&self.core));
        let grace_period =
            Arc::clone(self.gate.grace_periods.lock().entry(shard).or_insert_with(new));
        let Some(length) = self.core.grace_period() else { return Ok(grace_period) };
        if grace_period.knows(incarnation) {
            return Ok(grace_period);
        }

        let record = incarnation::record(&self.gate.prefix, shard, incarnation);
        let stored = if incarnation.primary_for >= length {
            // The server's age rules out a period, so only its successor needs the record.
            let mut open = open.clone();
            task::spawn(async move {
                let _ = open.multiplexed.send_packed_command(&record).await;
                drop(open);
            });
            Vec::new()
        } else {
            let replies = session.query(vec![record]).await?;
            // The period must not run while the holders cannot verify their claims.
            if let Some(Value::ServerError(error)) = replies.first()
                && error.code() == "CLUSTERDOWN"
            {
                return Err(server_error(session.node.address(), error));
            }
            replies.first().map_or_default(incarnation::sightings)
        };
        grace_period.observe(incarnation, &stored);
        Ok(grace_period)
    }
}

/// The connection that is being examined.
#[derive(Clone, Copy)]
struct Session<'a> {
    node: &'a Arc<Node>,
    connection: &'a Arc<ManagedConnection>,
    generation: u64,
    deadline: Deadline,
}

impl Session<'_> {
    /// Fails if the replies may come from a later connection. No attempt has been sent in either case.
    async fn query(self, commands: Vec<Cmd>) -> Result<Vec<Value>, BackendError> {
        let commands = pipeline(commands);
        let request = Box::pin(self.connection.round_trip(&commands, self.deadline.into()));
        let response = self.node.monitor(request).await;
        let response = response.map_err(|error| error.with_outcome(Outcome::NotSent))?;
        if self.connection.generation() != self.generation {
            let address = self.node.address();
            return Err(BackendError::not_sent(format!("the connection to {address} was closed")));
        }
        Ok(response.values)
    }
}

fn not_sent(error: &lockkit_core::Error) -> BackendError {
    BackendError::from_error(error, Outcome::NotSent)
}
