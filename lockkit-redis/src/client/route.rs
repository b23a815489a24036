//! Takes a request to the primary of its key, within its timeout.

use std::pin::pin;
use std::sync::Arc;

use lockkit_core::support::{Outcome, unless_stalled};
use lockkit_core::{Deadline, until_handed_off};
use redis::ServerErrorKind;
use tokio::runtime::Handle;
use tokio::time::sleep;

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
    /// See [`Encoding::read_only`].
    pub(super) read_only: bool,
    /// Whether it must pass the [gate](super::gate).
    pub(super) is_gated: bool,
    pub(super) deadline: Deadline,
}

// The less frequent paths are boxed to keep the future of an uncontended acquire small.
impl Client {
    /// On the caller's own connection, the deadline applies only once `lockkit-core` has handed the
    /// request off to the background runtime. Most requests therefore need no timer.
    pub(super) async fn dispatch(&self, call: &Call<'_>) -> Result<Response, BackendError> {
        let mut result = match call.role {
            ConnectionRole::Caller(runtime) if call.wait.is_none() => {
                let mut routed = pin!(self.route(call));
                match until_handed_off(routed.as_mut()).await {
                    Some(result) => result,
                    None => Box::pin(finish_handed_off(runtime, call.deadline, routed)).await,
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
        with_deadline(call.deadline, async {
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
        let mut primary = Arc::clone(&node);
        let mut encoding =
            Encoding { wait: call.wait, read_only: call.read_only, ..Encoding::default() };
        let mut redirects = 0;
        let mut sent_twice = false;
        // A replica in a cluster redirects all writes, even if it is writable.
        let checks_role = request.requires_primary() && !self.topology.is_cluster();
        loop {
            let mut suspect = SuspectOnDrop { topology: &self.topology, node: &node, armed: true };
            let exchanged = {
                let mut exchange = pin!(self.exchange(&node, call, &encoding, checks_role));
                match until_handed_off(exchange.as_mut()).await {
                    Some(exchanged) => exchanged,
                    None => {
                        Box::pin(self.unless_replaced(slot, &primary, call.deadline, exchange))
                            .await
                    }
                }
            };
            let (response, demoted) = match exchanged {
                Ok(exchanged) => exchanged,
                Err(mut error) => {
                    // The gate has the server's response, so there is no new primary to look for.
                    suspect.armed = error.is_retryable() && !error.is_grace_period();
                    if error.code == Some(Code::StaleConnection) {
                        self.topology.disconnect_idle();
                    }
                    if request.runs().is_some() {
                        let explained = node.explain_script_error(error, encoding, call.deadline);
                        error = Box::pin(explained).await;
                    }
                    return Err(error.in_doubt_if(sent_twice));
                }
            };
            sent_twice |= response.sent_twice;
            suspect.armed = false;
            drop(suspect);
            let Some((rejection, script)) = request.rejection(&response.values) else {
                return self.accept(&node, request, Response { sent_twice, ..response }, demoted);
            };
            let not_cached = rejection.kind() == Some(ServerErrorKind::NoScript);
            if not_cached && script.is_some() && !encoding.with_source {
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
            let redirect = match redirect {
                Some(redirect) if redirects < MAX_REDIRECTS => redirect,
                _ => {
                    let source = script.map_or("", |script| script.text);
                    return Err(
                        script_error(node.address(), rejection, source).in_doubt_if(sent_twice)
                    );
                }
            };
            redirects += 1;
            node = redirect.node;
            encoding.asking = redirect.asking;
            if !redirect.asking {
                primary = Arc::clone(&node);
            }
        }
    }

    /// Like [`Node::exchange`], but opens the gate of the connection if the request finds it closed.
    async fn exchange(
        &self,
        node: &Arc<Node>,
        call: &Call<'_>,
        encoding: &Encoding,
        checks_role: bool,
    ) -> Result<(Response, bool), BackendError> {
        match node.exchange(call, encoding, checks_role).await {
            Err(error) if error.code == Some(Code::ClosedGate) && !error.is_in_doubt() => {}
            exchanged => return exchanged,
        }
        Box::pin(async {
            self.open_gate(node, &node.connection(call.role), call.deadline).await?;
            node.exchange(call, encoding, checks_role).await
        })
        .await
    }

    /// Awaits a `request` to `primary`. While it is overdue, looks for a successor of that server.
    pub(super) async fn unless_replaced<T>(
        &self,
        slot: u16,
        primary: &Arc<Node>,
        deadline: Deadline,
        request: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        if self.topology.is_standalone() {
            return request.await;
        }
        let found_successor = async {
            sleep(deadline.hedge_delay()).await;
            loop {
                self.topology.mark_suspect(primary);
                let current = self.topology.node(slot).await;
                if current.is_ok_and(|current| current.address() != primary.address()) {
                    return;
                }
                // A holder must reach the successor within its grace period.
                sleep(deadline.short_delay().min(deadline.hedge_delay())).await;
            }
        };
        let replaced = async {
            tokio::select! {
                () = found_successor => {}
                () = self.topology.replaced(primary) => {}
            }
        };
        tokio::select! {
            biased;
            result = request => result,
            () = replaced => Err(BackendError::unknown(format!(
                "{} did not respond, and has been replaced as primary",
                primary.address()
            ))),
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
pub(super) async fn finish_handed_off<T>(
    runtime: &Handle,
    deadline: Deadline,
    request: impl Future<Output = Result<T, BackendError>> + Unpin,
) -> Result<T, BackendError> {
    let grace = deadline.one_request().hedge_delay();
    with_deadline(deadline, async {
        let stalled = "the request cannot complete: the caller's runtime, which drives the \
                       connection, is blocked or has shut down";
        unless_stalled(runtime, grace, request)
            .await
            .ok_or_else(|| BackendError::unknown(stalled))?
    })
    .await
}

pub(super) async fn with_deadline<T>(
    deadline: Deadline,
    request: impl Future<Output = Result<T, BackendError>>,
) -> Result<T, BackendError> {
    deadline.limit(request).await.map_err(|_| {
        let timeout = deadline.timeout();
        BackendError::unknown(format!(
            "request timed out after {timeout:.1?}: Redis did not respond"
        ))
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
