//! Connections, request routing and failover.
//!
//! A request passes through three layers:
//!
//! | Layer | Work | Repeats the request |
//! | --- | --- | --- |
//! | [`Client::call`] | Finds the key's server in the [`Topology`], and applies the timeout | If it was not executed: after a redirect, a `NOSCRIPT` error or the shutdown of the caller's runtime |
//! | [`Node::exchange`](node::Node::exchange) | Selects a connection, and checks the server's role | Never |
//! | `ManagedConnection::round_trip` | Writes the commands and reads their replies | Once, if the connection was closed while idle |
//!
//! An attempt must also pass the [`gate`] of its connection.
//!
//! A request that may have been executed is repeated only by the contender or by `lockkit-core`.

pub(crate) mod connection;
pub(crate) mod connector;
mod gate;
mod incarnation;
pub(crate) mod info;
pub(crate) mod node;
mod proxy;
mod records;
pub(crate) mod refusals;
pub(crate) mod replica_wait;
pub(crate) mod request;
mod role;
mod route;
pub(crate) mod task;
mod tls;
pub(crate) mod topology;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit_core::support::ErrorClass;
use lockkit_core::{Core, Deadline, Prefix};
use redis::{ServerError, Value};

use self::gate::Gate;
use self::node::ConnectionRole;
use self::replica_wait::{Confirmation, ReplicaWaitPool, Wait};
use self::request::{Request, Response};
use self::route::Call;
use self::topology::Topology;
use crate::error::{BackendError, driver_error, publish_error};
use crate::format::redisson;

/// Sends each request to the primary that serves its key.
pub(crate) struct Client {
    pub(crate) core: Core,
    pub(crate) topology: Topology,
    gate: Gate,
    /// `None` without `wait_replicas`.
    wait: Option<Wait>,
    replica_wait_pool: ReplicaWaitPool,
    closed: AtomicBool,
    /// Whether every denied notification to or from Redisson deserves a warning.
    pub(crate) expects_redisson: bool,
    warned_of_redisson: AtomicBool,
}

impl Client {
    pub(crate) fn new(
        core: Core,
        topology: Topology,
        prefix: Prefix,
        wait: Option<Wait>,
        expects_redisson: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            core,
            topology,
            gate: Gate::new(prefix),
            wait,
            replica_wait_pool: ReplicaWaitPool::new(),
            closed: AtomicBool::new(false),
            expects_redisson,
            warned_of_redisson: AtomicBool::new(false),
        })
    }

    /// Sends `request` and returns one reply per command. The first reply is never an error, but
    /// later ones may be. Fails if the request [needs replicas](Request::needs_replicas) and too few
    /// confirm it.
    ///
    /// A failure to notify waiters is only a warning, because the operation has taken effect.
    pub(crate) async fn call(
        &self,
        slot: u16,
        role: ConnectionRole<'_>,
        request: &Request,
        deadline: Deadline,
    ) -> Result<Response, BackendError> {
        let (response, confirmation) = self.call_unconfirmed(slot, role, request, deadline).await?;
        confirmation.check("the write took effect on the primary, but")?;
        Ok(response)
    }

    /// Like [`call`](Self::call), but the caller checks the confirmation, because it needs the reply
    /// in either case.
    pub(crate) async fn call_unconfirmed(
        &self,
        slot: u16,
        role: ConnectionRole<'_>,
        request: &Request,
        deadline: Deadline,
    ) -> Result<(Response, Confirmation), BackendError> {
        let recording = self.with_records(slot, role, request, deadline).await?;
        let request = recording.as_ref().unwrap_or(request);
        // A quarter of `op_timeout` is reserved for a rollback.
        let limit = deadline.op_timeout() - deadline.short_delay();
        let wait = if request.needs_replicas() { self.wait } else { None };
        let wait = wait.map(|wait| Wait { timeout: wait.timeout.min(limit), ..wait });
        let is_gated = request.is_attempt();
        let call = Call { slot, role, request, wait, read_only: false, is_gated, deadline };
        let mut response = match self.dispatch(&call).await {
            // Older servers and existing ACLs lack the read-only commands, so they are only a fallback.
            Err(denied) if denied.class == ErrorClass::Permission && request.only_reads() => {
                Box::pin(self.dispatch(&Call { read_only: true, ..call }))
                    .await
                    .map_err(|_| denied)?
            }
            result => result?,
        };
        let confirmation = wait.map(|wait| Confirmation::parse(wait, response.values.pop()));
        if let Some(error) = self.take_publish_error(&mut response) {
            self.core.warn(format!(
                "waiters fall back to polling, because publishing a notification failed: {}",
                publish_error(&error)
            ));
        }
        Ok((response, confirmation.unwrap_or_default()))
    }

    /// Like [`call`](Self::call), for the preflight check: every command and notification must
    /// succeed, but the replicas need not confirm.
    pub(crate) async fn check(
        &self,
        slot: u16,
        request: &Request,
        deadline: Deadline,
    ) -> Result<(), BackendError> {
        // One brief `WAIT` shows whether the user may run it.
        let wait = if matches!(request, Request::Set { .. }) { self.wait } else { None };
        let wait = wait.map(|wait| Wait { timeout: Duration::from_millis(1), ..wait });
        let role = ConnectionRole::Background;
        let call = Call { slot, role, request, wait, read_only: false, is_gated: false, deadline };
        let mut response = self.dispatch(&call).await?;
        if let Some(error) = self.take_publish_error(&mut response) {
            return Err(publish_error(&error));
        }
        let mut results = response.values.into_iter().map(Value::extract_error);
        results.find_map(Result::err).map_or(Ok(()), |e| Err(driver_error(&"the server", e)))
    }

    /// Returns the error of a notification to lockkit's waiters. A denied notification to Redisson
    /// causes at most one warning, because the user may not run Redisson at all.
    fn take_publish_error(&self, response: &mut Response) -> Option<ServerError> {
        for error in response.take_publish_errors() {
            if error.code() != redisson::DENIED {
                return Some(error);
            }
            self.warn_about_redisson(&error);
        }
        None
    }

    fn warn_about_redisson(&self, error: &ServerError) {
        let denied = error.details().unwrap_or_default();
        let matters = self.expects_redisson || denied == redisson::DENIED_PLAIN_LOCK;
        if matters && !self.warned_of_redisson.swap(true, Ordering::Relaxed) {
            let (command, target) = denied.split_once(' ').unwrap_or((denied, ""));
            self.core.warn(format!(
                "Redisson's waiters may sleep for a whole TTL after a release, because the ACL \
                 denied `{command}` on `{target}`; notifying all of them requires \
                 `&redisson_lock__channel:* &redisson_rwlock:* ~redisson_lock_queue:* \
                 ~redisson_lock_timeout:* +lrange` and, in a cluster, `+spublish`"
            ));
        }
    }

    /// Closes all connections. Later cleanup requests still work, but leave no connection open.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.topology.disconnect();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }
}
