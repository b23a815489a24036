//! Connections, request routing and failover.
//!
//! [`Client`] looks up a key's server in the [`Topology`], applies the timeout and follows
//! redirects. That server's [`Node`] selects one of its connections, which reconnects on demand.

mod batch;
pub(crate) mod connection;
pub(crate) mod connector;
pub(crate) mod info;
pub(crate) mod node;
mod proxy;
pub(crate) mod replica_wait;
pub(crate) mod request;
mod role;
mod stale;
mod task;
mod tls;
pub(crate) mod topology;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit_core::support::{Outcome, unless_stalled};
use lockkit_core::{Core, until_taken_over};
use redis::{ServerError, ServerErrorKind, Value};
use tokio::runtime::Handle;

use self::node::{ConnectionRole, Node};
use self::replica_wait::{Confirmation, ReplicaWaitPool, Wait};
use self::request::{Encoding, Request, Response};
use self::topology::Topology;
use crate::error::{
    BackendError, BackendErrorExt, Code, driver_error, publish_error, script_error,
};
use crate::format::redisson;

const MAX_REDIRECTS: u32 = 4;

/// Sends each request to the primary that serves its key.
#[derive(Debug)]
pub(crate) struct Client {
    core: Core,
    pub(crate) topology: Topology,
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
        wait: Option<Wait>,
        expects_redisson: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            core,
            topology,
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
    pub(crate) async fn send(
        &self,
        slot: u16,
        role: ConnectionRole<'_>,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, BackendError> {
        let (response, confirmation) = self.send_unconfirmed(slot, role, request, timeout).await?;
        confirmation.check("the write took effect on the primary, but")?;
        Ok(response)
    }

    /// Like [`send`](Self::send), but the caller checks the confirmation, because it needs the reply
    /// in either case.
    pub(crate) async fn send_unconfirmed(
        &self,
        slot: u16,
        role: ConnectionRole<'_>,
        request: &Request,
        timeout: Duration,
    ) -> Result<(Response, Confirmation), BackendError> {
        // A quarter of the timeout is reserved for a rollback.
        let wait = self.wait.filter(|_| request.needs_replicas());
        let wait = wait.map(|wait| Wait { timeout: wait.timeout.min(timeout * 3 / 4), ..wait });
        let mut response = self.dispatch(slot, role, request, wait, timeout).await?;
        let confirmation = wait.map(|wait| Confirmation::parse(wait, response.values.pop()));
        if let Some(error) = self.take_publish_error(&mut response) {
            self.core.warn(format!(
                "waiters fall back to polling, because publishing a notification failed: {}",
                publish_error(&error)
            ));
        }
        Ok((response, confirmation.unwrap_or_default()))
    }

    /// Like [`send`](Self::send), for the preflight check: every command and notification must
    /// succeed, but the replicas need not confirm.
    pub(crate) async fn check(
        &self,
        slot: u16,
        request: &Request,
        timeout: Duration,
    ) -> Result<(), BackendError> {
        // One brief `WAIT` shows whether the user may run it.
        let wait = self.wait.filter(|_| matches!(request, Request::Set { .. }));
        let wait = wait.map(|wait| Wait { timeout: Duration::from_millis(1), ..wait });
        let mut response =
            self.dispatch(slot, ConnectionRole::Background, request, wait, timeout).await?;
        if let Some(error) = self.take_publish_error(&mut response) {
            return Err(publish_error(&error));
        }
        let mut results = response.values.into_iter().map(Value::extract_error);
        results.find_map(Result::err).map_or(Ok(()), |e| Err(driver_error(&"the server", e)))
    }

    /// Returns the error of a notification to lockkit's waiters. A denied notification to Redisson
    /// causes at most one warning, because the user may not run Redisson at all.
    fn take_publish_error(&self, response: &mut Response) -> Option<ServerError> {
        let error = response.take_publish_error()?;
        if error.code() != redisson::DENIED {
            return Some(error);
        }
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
        None
    }

    async fn dispatch(
        &self,
        slot: u16,
        role: ConnectionRole<'_>,
        request: &Request,
        wait: Option<Wait>,
        timeout: Duration,
    ) -> Result<Response, BackendError> {
        // The less frequent paths are boxed to keep the future of an uncontended acquire small.
        let result = match role {
            ConnectionRole::Caller(_) | ConnectionRole::Background if wait.is_some() => {
                Box::pin(with_timeout(timeout, async {
                    let reserved = self.replica_wait_pool.reserve().await;
                    let role = ConnectionRole::ReplicaWait(reserved.index);
                    self.route(slot, role, request, wait, timeout).await
                }))
                .await
            }
            ConnectionRole::Caller(runtime) => {
                self.send_from_caller(slot, runtime, request, timeout).await
            }
            _ => {
                Box::pin(with_timeout(timeout, self.route(slot, role, request, wait, timeout)))
                    .await
            }
        };
        if self.is_closed() {
            self.topology.disconnect();
        }
        result
    }

    /// Closes all connections. Later cleanup requests still work, but leave no connection open.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.topology.disconnect();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Sends `request` over the connection on the caller's `runtime`. The timeout starts only when
    /// `lockkit-core` hands the request off to the background runtime.
    async fn send_from_caller(
        &self,
        slot: u16,
        runtime: &Handle,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, BackendError> {
        let mut routed =
            pin!(self.route(slot, ConnectionRole::Caller(runtime), request, None, timeout));
        let result = match until_taken_over(routed.as_mut()).await {
            Some(result) => result,
            None => {
                let grace = timeout / 2;
                Box::pin(with_timeout(timeout.saturating_add(grace), async {
                    let stalled = "the request cannot complete: the caller's runtime, which \
                                   drives the connection, is blocked or has shut down";
                    unless_stalled(runtime, grace, routed)
                        .await
                        .ok_or_else(|| BackendError::unknown(stalled))?
                }))
                .await
            }
        };
        match result {
            // The guard has outlived the runtime on which it was acquired.
            Err(error) if error.code == Some(Code::RuntimeShutDown) => {
                let routed = self.route(slot, ConnectionRole::Background, request, None, timeout);
                Box::pin(with_timeout(timeout, routed)).await
            }
            result => result,
        }
    }

    /// Sends `request` to the primary of `slot`, and repeats it after a redirect or a `NOSCRIPT`
    /// error. Each copy has its own `wait`. The caller enforces `timeout`.
    async fn route(
        &self,
        slot: u16,
        role: ConnectionRole<'_>,
        request: &Request,
        wait: Option<Wait>,
        timeout: Duration,
    ) -> Result<Response, BackendError> {
        // Even if a discovery query went unacknowledged, `request` itself has not been sent.
        let mut node =
            self.topology.node(slot).await.map_err(|e| e.with_outcome(Outcome::NotSent))?;
        let mut encoding = Encoding { wait, ..Encoding::default() };
        let (mut redirects, mut sent_twice) = (0, false);
        // A replica in a cluster redirects all writes, even if it is writable.
        let checks_role = request.requires_primary() && !self.topology.is_cluster();
        loop {
            let mut suspect = SuspectOnDrop { topology: &self.topology, node: &node, armed: true };
            let result = node.send(role, request, encoding, checks_role, timeout).await;
            if result.as_ref().is_err_and(|error| error.code == Some(Code::StaleConnection)) {
                self.topology.disconnect_idle();
            }
            let result = match result {
                Err(error) if request.runs().is_some() => {
                    Err(Box::pin(node.explain_script_error(error, encoding, timeout)).await)
                }
                result => result,
            };
            let (response, demoted) = result.map_err(|error| error.in_doubt_if(sent_twice))?;
            sent_twice |= response.sent_twice;
            suspect.armed = false;
            drop(suspect);
            let unknown = |cause| Err(BackendError::unknown(format!("{} {cause}", node.address())));
            let rejection = match response.values.first() {
                Some(Value::ServerError(rejection)) => rejection,
                Some(_) if self.topology.has_replaced(&node) => {
                    return unknown("responded after it was replaced as primary");
                }
                Some(_) if demoted => {
                    // The host name may already resolve to the new primary, or the sentinels may
                    // already report it.
                    node.disconnect();
                    self.topology.mark_suspect(&node);
                    return unknown("was demoted to a replica");
                }
                Some(_) => {
                    if request.runs().is_some() {
                        node.on_script_succeeded();
                    }
                    return Ok(Response { sent_twice, ..response });
                }
                None => return unknown("sent an empty response"),
            };
            let not_cached = rejection.kind() == Some(ServerErrorKind::NoScript);
            if not_cached && request.runs().is_some() && !encoding.with_source {
                encoding.with_source = true;
                continue;
            }
            if rejection.kind() == Some(ServerErrorKind::Moved) && !self.topology.is_cluster() {
                if redirects == 0 {
                    // After a failover in a cluster with one shard, the host name leads to the new
                    // primary.
                    node.disconnect();
                    redirects += 1;
                    continue;
                }
                let text = format!(
                    "{} is a cluster node and does not serve this key; use `redis+cluster:` as \
                     the URL scheme",
                    node.address()
                );
                return Err(BackendError::configuration(text).in_doubt_if(sent_twice));
            }
            let redirect = Box::pin(self.topology.handle_rejection(slot, &node, rejection)).await;
            let Some(redirect) = redirect.filter(|_| redirects < MAX_REDIRECTS) else {
                let source = request.runs().map_or("", |script| script.text);
                return Err(script_error(node.address(), rejection, source).in_doubt_if(sent_twice));
            };
            redirects += 1;
            node = redirect.node;
            encoding.asking = redirect.asking;
        }
    }
}

/// Triggers rediscovery of the primary if a request fails or is cancelled before its response
/// arrives.
struct SuspectOnDrop<'a> {
    topology: &'a Topology,
    node: &'a Arc<Node>,
    armed: bool,
}

impl Drop for SuspectOnDrop<'_> {
    fn drop(&mut self) {
        if self.armed {
            self.topology.mark_suspect(self.node);
        }
    }
}

async fn with_timeout(
    timeout: Duration,
    request: impl Future<Output = Result<Response, BackendError>>,
) -> Result<Response, BackendError> {
    tokio::time::timeout(timeout, request).await.map_err(|_| {
        BackendError::unknown(format!("request timed out after {timeout:?}: Redis did not respond"))
    })?
}
