//! Takes a request to the primary of its key, within its timeout.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{Outcome, unless_stalled};
use lockkit_core::until_taken_over;
use redis::{ServerErrorKind, Value};
use tokio::runtime::Handle;

use super::Client;
use super::node::{ConnectionRole, Node};
use super::replica_wait::Wait;
use super::request::{Encoding, Request, Response};
use super::topology::Topology;
use crate::error::{BackendError, BackendErrorExt, Code, script_error};

const MAX_REDIRECTS: u32 = 4;

/// A request, and how to send it.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) slot: u16,
    pub(super) role: ConnectionRole<'a>,
    pub(super) request: &'a Request,
    /// Each copy of the request is followed by its own `WAIT`.
    pub(super) wait: Option<Wait>,
    pub(super) timeout: Duration,
}

// The less frequent paths are boxed to keep the future of an uncontended acquire small.
impl Client {
    /// On the caller's own connection, the timeout starts only when `lockkit-core` hands the request
    /// off to the background runtime. Most requests therefore need no timer.
    pub(super) async fn dispatch(&self, call: &Call<'_>) -> Result<Response, BackendError> {
        let mut result = match call.role {
            ConnectionRole::Caller(runtime) if call.wait.is_none() => {
                let mut routed = pin!(self.route(call));
                match until_taken_over(routed.as_mut()).await {
                    Some(result) => result,
                    None => Box::pin(finish_handed_off(runtime, call.timeout, routed)).await,
                }
            }
            _ => Box::pin(self.route_in_background(*call)).await,
        };
        // The guard has outlived the runtime on which it was acquired.
        if result.as_ref().is_err_and(|error| error.code == Some(Code::RuntimeShutDown))
            && let ConnectionRole::Caller(_) = call.role
        {
            result = Box::pin(self.route_in_background(*call)).await;
        }
        if self.is_closed() {
            self.topology.disconnect();
        }
        result
    }

    /// Uses a connection that the background runtime drives.
    async fn route_in_background(&self, mut call: Call<'_>) -> Result<Response, BackendError> {
        with_timeout(call.timeout, async {
            let mut reserved = None;
            call.role = match call.role {
                ConnectionRole::Caller(_) | ConnectionRole::Background => match call.wait {
                    Some(_) => {
                        let reservation = self.replica_wait_pool.reserve().await;
                        ConnectionRole::ReplicaWait(reserved.insert(reservation).index)
                    }
                    None => ConnectionRole::Background,
                },
                role => role,
            };
            self.route(&call).await
        })
        .await
    }

    /// Repeats the request after a redirect or a `NOSCRIPT` error. The caller enforces the timeout.
    async fn route(&self, call: &Call<'_>) -> Result<Response, BackendError> {
        let Call { slot, request, .. } = *call;
        // Even if a discovery query went unacknowledged, the request itself has not been sent.
        let mut node =
            self.topology.node(slot).await.map_err(|e| e.with_outcome(Outcome::NotSent))?;
        let mut encoding = Encoding { wait: call.wait, ..Encoding::default() };
        let (mut redirects, mut sent_twice) = (0, false);
        // A replica in a cluster redirects all writes, even if it is writable.
        let checks_role = request.requires_primary() && !self.topology.is_cluster();
        loop {
            let mut suspect = SuspectOnDrop { topology: &self.topology, node: &node, armed: true };
            let (response, demoted) = match node.exchange(call, &encoding, checks_role).await {
                Ok(exchanged) => exchanged,
                Err(mut error) => {
                    if error.code == Some(Code::StaleConnection) {
                        self.topology.disconnect_idle();
                    }
                    if request.runs().is_some() {
                        let explained = node.explain_script_error(error, encoding, call.timeout);
                        error = Box::pin(explained).await;
                    }
                    return Err(error.in_doubt_if(sent_twice));
                }
            };
            sent_twice |= response.sent_twice;
            suspect.armed = false;
            drop(suspect);
            let Some(Value::ServerError(rejection)) = response.values.first() else {
                return self.accept(&node, request, Response { sent_twice, ..response }, demoted);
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

    /// Returns `response`, unless `node` is no longer the primary.
    fn accept(
        &self,
        node: &Arc<Node>,
        request: &Request,
        response: Response,
        demoted: bool,
    ) -> Result<Response, BackendError> {
        let unknown = |cause| Err(BackendError::unknown(format!("{} {cause}", node.address())));
        if response.values.is_empty() {
            return unknown("sent an empty response");
        }
        if self.topology.has_replaced(node) {
            return unknown("responded after it was replaced as primary");
        }
        if demoted {
            // The host name may already resolve to the new primary, or the sentinels may already
            // report it.
            node.disconnect();
            self.topology.mark_suspect(node);
            return unknown("was demoted to a replica");
        }
        if request.runs().is_some() {
            node.on_script_succeeded();
        }
        Ok(response)
    }
}

/// Awaits a `request` on a connection of the caller's `runtime`, after it has been handed off.
async fn finish_handed_off(
    runtime: &Handle,
    timeout: Duration,
    request: impl Future<Output = Result<Response, BackendError>> + Unpin,
) -> Result<Response, BackendError> {
    let grace = timeout / 2;
    with_timeout(timeout.saturating_add(grace), async {
        let stalled = "the request cannot complete: the caller's runtime, which drives the \
                       connection, is blocked or has shut down";
        unless_stalled(runtime, grace, request)
            .await
            .ok_or_else(|| BackendError::unknown(stalled))?
    })
    .await
}

async fn with_timeout(
    timeout: Duration,
    request: impl Future<Output = Result<Response, BackendError>>,
) -> Result<Response, BackendError> {
    tokio::time::timeout(timeout, request).await.map_err(|_| {
        BackendError::unknown(format!("request timed out after {timeout:?}: Redis did not respond"))
    })?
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
