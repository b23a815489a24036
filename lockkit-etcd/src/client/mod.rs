//! Connections to the endpoints of a cluster, and failover with hedged requests.

mod connection;
mod connector;
mod endpoint;
mod identity;
mod leader_route;
mod request;
mod tls;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use etcd_client::{
    Client, Error as EtcdError, GetOptions, GetResponse, LeaseTimeToLiveResponse, Txn, TxnResponse,
};
use lockkit_core::support::{ErrorClass, Outcome};
use lockkit_core::{BootInstant, Core, Deadline, Error, until_handed_off};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::error::{BackendError, Code, response_timeout};
pub(crate) use connector::Connector;
pub(crate) use endpoint::Endpoint;
use identity::ClusterIdentity;
pub(crate) use identity::{FromCluster, majority};
pub(crate) use leader_route::LeaderRoute;
use request::{Completed, PendingRequest, next_completed};

/// An inspection reads thousands of claims with their labels, which can exceed gRPC's default of 4 MiB.
const MAX_READ_BYTES: usize = 32 << 20;

/// The endpoints of a cluster. Calls go to the preferred one until it fails, then to the next.
pub(crate) struct Endpoints {
    pub(crate) core: Core,
    endpoints: Vec<Arc<Endpoint>>,
    pub(crate) identity: ClusterIdentity,
    /// Counts failovers. Modulo the number of endpoints, it selects the preferred one.
    epoch: AtomicUsize,
    preferred_changed: Notify,
    /// In nanoseconds. Rises immediately after a slow response and decays gradually.
    latency_estimate: AtomicU64,
}

/// The result of a successful call.
#[derive(Debug)]
pub(crate) struct Response<T> {
    pub(crate) value: T,
    /// The time just before the successful request was sent.
    pub(crate) sent: BootInstant,
    /// Whether another copy of the request may have taken effect, or may still do so.
    pub(crate) in_doubt: bool,
}

/// The result of a failed call.
#[derive(Debug)]
pub(crate) struct CallError {
    pub(crate) error: BackendError,
    /// Whether any copy of the request has an unknown outcome. `error` describes only the last one.
    pub(crate) in_doubt: bool,
}

impl CallError {
    pub(crate) fn is_lease_not_found(&self) -> bool {
        self.error.code == Some(Code::LeaseNotFound)
    }

    pub(crate) fn is_invalid_request(&self) -> bool {
        self.error.class == ErrorClass::Configuration
    }

    /// See [`Code::OutOfSpace`]: the write may have been applied nevertheless.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.error.code == Some(Code::OutOfSpace)
    }
}

impl From<CallError> for Error {
    fn from(call: CallError) -> Self {
        call.error.into()
    }
}

const MIN_HEDGE_DELAY: Duration = Duration::from_millis(40);

/// How many copies of a request may be pending, beyond one for each endpoint.
const EXTRA_COPIES: usize = 2;

impl Endpoints {
    pub(crate) fn new(endpoints: Vec<Endpoint>, core: Core) -> Self {
        let identity = ClusterIdentity::new(core.clone(), endpoints.len());
        let endpoints = endpoints.into_iter().map(Arc::new).collect();
        Self {
            core,
            endpoints,
            identity,
            epoch: Default::default(),
            preferred_changed: Notify::new(),
            latency_estimate: Default::default(),
        }
    }

    pub(crate) fn all(&self) -> &[Arc<Endpoint>] {
        &self.endpoints
    }

    /// The preferred endpoint, and the epoch to pass to [`fail_over`](Self::fail_over) if it fails.
    pub(crate) fn preferred(&self) -> (Arc<Endpoint>, usize) {
        let epoch = self.epoch.load(Ordering::Acquire);
        (Arc::clone(self.at(epoch)), epoch)
    }

    fn at(&self, epoch: usize) -> &Arc<Endpoint> {
        &self.endpoints[epoch % self.endpoints.len()]
    }

    /// Resolves once the client has failed over since `epoch`.
    pub(crate) async fn failed_over(&self, epoch: usize) {
        loop {
            let changed = self.preferred_changed.notified();
            if self.epoch.load(Ordering::Acquire) != epoch {
                return;
            }
            changed.await;
        }
    }

    /// Reports that a stream to the endpoint of `epoch` failed, and prefers the next endpoint. The
    /// failed one gets a new driver client, in case the cause was a rotated password or certificate.
    pub(crate) fn fail_over(&self, epoch: usize) {
        if self.prefer_next(epoch) {
            self.at(epoch).connection.discard_current();
        }
    }

    /// Returns `false` if another call has already failed over since `epoch`.
    fn prefer_next(&self, epoch: usize) -> bool {
        self.prefer(epoch, epoch.wrapping_add(1))
    }

    /// Moves from `epoch` to `next`, unless another call has already failed over.
    fn prefer(&self, epoch: usize, next: usize) -> bool {
        let changed =
            self.epoch.compare_exchange(epoch, next, Ordering::AcqRel, Ordering::Acquire).is_ok();
        if changed && self.endpoints.len() > 1 {
            self.preferred_changed.notify_waiters();
        }
        changed
    }

    /// Called when one idle connection turns out to be stale. Whatever dropped it has probably
    /// dropped the other idle ones too.
    fn discard_idle(&self) {
        let connections = self.endpoints.iter().map(|endpoint| &endpoint.connection);
        connections.filter(|each| each.is_idle()).for_each(|each| each.discard_current());
    }

    /// How long to wait for one copy of a request before sending another: an equal share of
    /// `op_timeout`, or longer if the cluster is slow. Hedging too early adds load and leaves requests
    /// in doubt.
    pub(crate) fn hedge_delay(&self, deadline: Deadline) -> Duration {
        let share = deadline.op_timeout() / u32::try_from(self.endpoints.len()).unwrap_or(u32::MAX);
        let limit = (deadline.op_timeout() - deadline.short_delay()).max(deadline.timeout() / 3);
        self.expected_latency().min(limit).max(share).max(MIN_HEDGE_DELAY)
    }

    /// Prefers the endpoint after that of `epoch`, which is slow or unresponsive.
    fn pass_over(&self, epoch: usize) {
        if self.endpoints.len() > 1 {
            self.prefer_next(epoch);
        }
    }

    /// Prefers the endpoint of `epoch` again, because it was the first to respond.
    fn return_to(&self, epoch: usize) {
        let count = self.endpoints.len();
        for _ in 1..count {
            let current = self.epoch.load(Ordering::Acquire);
            if current % count == epoch % count || !self.prefer_next(current) {
                return;
            }
        }
    }

    pub(crate) fn expected_latency(&self) -> Duration {
        Duration::from_nanos(self.latency_estimate.load(Ordering::Relaxed)) * 3 / 2
    }

    fn record_latency(&self, sent: BootInstant) {
        let latency = u64::try_from(BootInstant::now().since(sent).as_nanos()).unwrap_or(u64::MAX);
        let before = self.latency_estimate.load(Ordering::Relaxed);
        self.latency_estimate.store(latency.max(before / 4 * 3 + latency / 4), Ordering::Relaxed);
    }

    /// Reads `key`, or the range that starts there.
    pub(crate) async fn get(
        &self,
        key: &[u8],
        options: Option<&GetOptions>,
        deadline: Deadline,
    ) -> Result<Response<GetResponse>, CallError> {
        let send = |client: Arc<Client>| async move {
            let mut kv = client.kv_client().max_decoding_message_size(MAX_READ_BYTES);
            kv.get(key, options.cloned()).await
        };
        self.call(deadline, send).await
    }

    pub(crate) async fn txn(
        &self,
        txn: Txn,
        deadline: Deadline,
    ) -> Result<Response<TxnResponse>, CallError> {
        let send = |client: Arc<Client>| {
            let txn = txn.clone();
            async move { client.kv_client().txn(txn).await }
        };
        self.call(deadline, send).await
    }

    /// Sends a request to the preferred endpoint, and to the next one after each failure or hedge
    /// delay, if the client's budget allows that copy. The first response wins, so the request must be
    /// safe to apply more than once, even after this call has returned.
    pub(crate) fn call<T: FromCluster, F>(
        &self,
        deadline: Deadline,
        send: impl Fn(Arc<Client>) -> F + Send + Sync,
    ) -> impl Future<Output = Result<Response<T>, CallError>>
    where
        F: Future<Output = Result<T, EtcdError>> + Send,
    {
        self.call_along(None, deadline, send)
    }

    /// Reads the TTL of a lease, which only the leader knows.
    pub(crate) async fn look_up_lease(
        &self,
        id: i64,
        deadline: Deadline,
    ) -> Result<Response<LeaseTimeToLiveResponse>, CallError> {
        let send =
            |client: Arc<Client>| async move { client.lease_client().time_to_live(id, None).await };
        self.call_along(Some(LeaderRoute::default()), deadline, send).await
    }

    /// Implements [`call`](Self::call). With a `route`, failures do not change the preferred endpoint.
    async fn call_along<T: FromCluster, F>(
        &self,
        mut route: Option<LeaderRoute>,
        deadline: Deadline,
        send: impl Fn(Arc<Client>) -> F + Send + Sync,
    ) -> Result<Response<T>, CallError>
    where
        F: Future<Output = Result<T, EtcdError>> + Send,
    {
        if deadline.has_passed() {
            let error = BackendError::not_sent("the request timed out before it was sent to etcd");
            return Err(CallError { error, in_doubt: false });
        }
        let needs_leader = route.is_some();
        let mut start = || {
            let target = match &mut route {
                Some(route) => route.advance(self),
                None => self.preferred(),
            };
            PendingRequest::new(target, deadline, &self.identity, &send)
        };
        // The first endpoint is tried twice, because its connection may only have been stale.
        let mut retries_left = self.endpoints.len();
        // Each endpoint's driver client logs in separately.
        let mut logins_left = self.endpoints.len();
        let mut in_doubt = false;
        let mut was_overdue = false;
        let mut pending = vec![start()];
        loop {
            // While the caller's task polls this future, a timer would only wake the background
            // runtime needlessly.
            let inline = until_handed_off(pin!(next_completed(&mut pending))).await;
            let completed = match inline {
                Some(completed) => Ok(completed),
                None => {
                    let hedge_at = Instant::now() + self.hedge_delay(deadline);
                    timeout_at(hedge_at.min(deadline.end()), next_completed(&mut pending)).await
                }
            };
            let Ok(Some(Completed { epoch, client, endpoint, was_idle, sent, result })) = completed
            else {
                if let Some(request) = pending.last()
                    && !needs_leader
                {
                    self.pass_over(request.epoch);
                }
                if deadline.has_passed() {
                    return Err(time_out(&pending, deadline, in_doubt));
                }
                was_overdue = true;
                if !self.core.allows_copy(deadline) {
                    continue;
                }
                if pending.len() >= self.endpoints.len() + EXTRA_COPIES {
                    // The oldest copies are kept, because the cluster may only be slow.
                    in_doubt |= pending.remove(self.endpoints.len()).was_sent();
                }
                pending.push(start());
                continue;
            };
            let error = match result {
                Ok(value) => {
                    if let Some(route) = route {
                        route.finish(self, epoch);
                    } else {
                        self.record_latency(sent);
                        if was_overdue {
                            self.return_to(epoch);
                        }
                    }
                    in_doubt |= pending.iter().any(PendingRequest::was_sent);
                    return Ok(Response { value, sent, in_doubt });
                }
                Err(error) => error,
            };
            match (error.outcome, client) {
                (_, Some(client))
                    if error.code.is_some_and(Code::needs_login) && logins_left > 0 =>
                {
                    logins_left -= 1;
                    retries_left += 1;
                    // Any other client has been discarded, and its replacement logs in.
                    if endpoint.connection.is_external() {
                        // The retry reports any authentication error. Without the box, this rarely
                        // used future would multiply the size of every call's future.
                        let _ = deadline.limit(Box::pin(client.refresh_token())).await;
                    }
                }
                (Outcome::Rejected, _) => {
                    in_doubt |= pending.iter().any(PendingRequest::was_sent);
                    return Err(CallError { error, in_doubt });
                }
                (outcome, _) => {
                    in_doubt |= outcome == Outcome::Unknown;
                    if was_idle && outcome == Outcome::Unknown {
                        self.discard_idle();
                    }
                    if !needs_leader {
                        self.prefer_next(epoch);
                    }
                }
            }
            if retries_left > 0 && !deadline.has_passed() {
                retries_left -= 1;
                pending.push(start());
            } else if pending.is_empty() {
                return Err(CallError { error, in_doubt });
            }
        }
    }

    /// Closes all connections. Later calls use temporary ones.
    pub(crate) fn close(&self) {
        for endpoint in &self.endpoints {
            endpoint.connection.close();
        }
    }
}

/// The error of a call whose `pending` copies have had no response. Their connections are kept,
/// because the cluster may only be slow.
fn time_out<T>(pending: &[PendingRequest<'_, T>], deadline: Deadline, in_doubt: bool) -> CallError {
    pending.iter().for_each(|request| request.endpoint.connection.record_timeout());
    let error = match pending.last() {
        Some(request) => request.timeout_error(deadline.timeout()),
        None => response_timeout("etcd", deadline.timeout()),
    };
    CallError { error, in_doubt: in_doubt || pending.iter().any(PendingRequest::was_sent) }
}
