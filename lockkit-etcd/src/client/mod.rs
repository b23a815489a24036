//! Connections to the endpoints of a cluster, and failover with hedged requests.

mod connection;
mod connector;
mod endpoint;
mod identity;
mod request;
mod tls;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use etcd_client::{Client, Error as EtcdError, Txn, TxnResponse};
use lockkit_core::support::Outcome;
use lockkit_core::{BootInstant, Core, Error, on_lock_thread, runs_tasks, until_taken_over};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::error::{BackendError, Code};
use connection::Connection;
pub(crate) use connector::Connector;
pub(crate) use endpoint::Endpoint;
use identity::ClusterIdentity;
pub(crate) use identity::{FromCluster, majority};
use request::{Completed, PendingRequest, next_completed};

/// The endpoints of a cluster. Calls go to the preferred one until it fails, then to the next.
#[derive(Debug)]
pub(crate) struct Endpoints {
    endpoints: Vec<Arc<Endpoint>>,
    pub(crate) identity: ClusterIdentity,
    /// Counts failovers. Modulo the number of endpoints, it selects the preferred one.
    epoch: AtomicUsize,
    pub(crate) preferred_changed: Notify,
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

impl Endpoints {
    pub(crate) fn new(endpoints: Vec<Endpoint>, core: Core) -> Self {
        let identity = ClusterIdentity::new(core, endpoints.len());
        let endpoints = endpoints.into_iter().map(Arc::new).collect();
        let (epoch, latency_estimate) = Default::default();
        Self { endpoints, identity, epoch, preferred_changed: Notify::new(), latency_estimate }
    }

    pub(crate) fn all(&self) -> &[Arc<Endpoint>] {
        &self.endpoints
    }

    /// The preferred endpoint, and the epoch to pass to [`fail_over`](Self::fail_over) if it fails.
    pub(crate) fn preferred(&self) -> (Arc<Endpoint>, usize) {
        let epoch = self.epoch.load(Ordering::Acquire);
        (Arc::clone(&self.endpoints[epoch % self.endpoints.len()]), epoch)
    }

    /// Reports that a stream to the endpoint of `epoch` failed, and prefers the next endpoint. The
    /// failed one gets a new driver client, in case the cause was a rotated password or certificate.
    pub(crate) fn fail_over(&self, epoch: usize) {
        if self.prefer_next(epoch) {
            self.endpoints[epoch % self.endpoints.len()].connection(None).discard_current();
        }
    }

    /// Returns `false` if another call has already failed over since `epoch`.
    fn prefer_next(&self, epoch: usize) -> bool {
        let next = epoch.wrapping_add(1);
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
        self.endpoints.iter().for_each(|endpoint| endpoint.discard_idle());
    }

    /// How long to wait for one endpoint before also trying the next: an equal share of `timeout`,
    /// or longer if the cluster is slow. Hedging too early adds load and leaves requests in doubt.
    pub(crate) fn hedge_delay(&self, timeout: Duration) -> Duration {
        match u32::try_from(self.endpoints.len()) {
            Ok(n) if n > 1 => self.share_of(timeout, n),
            _ => timeout,
        }
    }

    fn share_of(&self, timeout: Duration, shares: u32) -> Duration {
        let slow = self.expected_latency().min(timeout * 3 / 4);
        slow.max(timeout / shares).max(MIN_HEDGE_DELAY).min(timeout)
    }

    /// How long to wait for `request` before sending another copy.
    fn hedge_delay_of<T>(&self, request: &PendingRequest<'_, T>, timeout: Duration) -> Duration {
        let mut delay = self.hedge_delay(timeout);
        // Even with one endpoint, leave time to retry on the background connection or a new one.
        if request.connection.caller_runtime().is_some() {
            delay = delay.min(timeout / 2);
        }
        if request.was_idle {
            delay = delay.min(self.share_of(timeout, 3));
        }
        delay
    }

    pub(crate) fn expected_latency(&self) -> Duration {
        Duration::from_nanos(self.latency_estimate.load(Ordering::Relaxed)) * 3 / 2
    }

    fn record_latency(&self, sent: BootInstant) {
        let latency = u64::try_from(BootInstant::now().since(sent).as_nanos()).unwrap_or(u64::MAX);
        let before = self.latency_estimate.load(Ordering::Relaxed);
        self.latency_estimate.store(latency.max(before / 4 * 3 + latency / 4), Ordering::Relaxed);
    }

    pub(crate) async fn txn(
        &self,
        caller_runtime: Option<&Handle>,
        txn: Txn,
        timeout: Duration,
    ) -> Result<Response<TxnResponse>, CallError> {
        let send = |client: Arc<Client>| {
            let txn = txn.clone();
            async move { client.kv_client().txn(txn).await }
        };
        self.call_from(caller_runtime, timeout, send).await
    }

    /// Like [`call_from`](Self::call_from), using only the background runtime's connections.
    pub(crate) async fn call<T: FromCluster, F>(
        &self,
        timeout: Duration,
        send: impl Fn(Arc<Client>) -> F + Send + Sync,
    ) -> Result<Response<T>, CallError>
    where
        F: Future<Output = Result<T, EtcdError>> + Send,
    {
        self.call_from(None, timeout, send).await
    }

    /// Sends a request to the preferred endpoint, and to the next one after each failure or hedge
    /// delay. The first response wins, so the request must be safe to apply more than once, even
    /// after this call has returned.
    ///
    /// Only the first copy uses the connection of `caller_runtime`, which may stall or shut down.
    pub(crate) async fn call_from<T: FromCluster, F>(
        &self,
        mut caller_runtime: Option<&Handle>,
        timeout: Duration,
        send: impl Fn(Arc<Client>) -> F + Send + Sync,
    ) -> Result<Response<T>, CallError>
    where
        F: Future<Output = Result<T, EtcdError>> + Send,
    {
        let deadline = Instant::now() + timeout;
        let mut hedge_delay = timeout;
        // The first endpoint is tried twice, because its connection may only have been stale.
        let mut tries_left = self.endpoints.len() + 1;
        let (mut in_doubt, mut last_error) = (false, None);
        // Each driver client logs in separately, and a call may use every endpoint's and the caller's.
        let mut logins_left = self.endpoints.len() + 1;
        let mut pending = Vec::new();
        loop {
            let now = Instant::now();
            if tries_left > 0 && now < deadline {
                tries_left -= 1;
                let (target, runtime) = (self.preferred(), caller_runtime.take());
                let request = PendingRequest::new(target, runtime, &self.identity, &send);
                hedge_delay = self.hedge_delay_of(&request, timeout);
                pending.push(request);
            }
            let hedge_at =
                if tries_left > 0 { (now + hedge_delay).min(deadline) } else { deadline };
            let inline = if on_lock_thread() {
                None
            } else {
                // The caller's task is polling this future. `lockkit-core` moves it to the
                // background runtime if it takes too long, so a timer here would only wake that
                // runtime needlessly.
                until_taken_over(pin!(next_completed(&mut pending))).await
            };
            let completed = match inline {
                Some(completed) => Ok(completed),
                None => timeout_at(hedge_at, next_completed(&mut pending)).await,
            };
            let completed = match completed {
                Ok(Some(completed)) => completed,
                Ok(None) => break,
                Err(_) => {
                    let would_retry_same_server = self.endpoints.len() == 1 && hedge_at < deadline;
                    let last = pending.last().map(|request| Arc::clone(&request.connection));
                    if pending.last().is_some_and(PendingRequest::is_on_stale_connection) {
                        self.discard_idle();
                    } else if let Some(connection) = last.filter(|_| would_retry_same_server)
                        && is_driven(&connection, hedge_delay / 4).await
                    {
                        // The server is slow. A retry would add load.
                        (tries_left, hedge_delay) = (0, timeout);
                        continue;
                    }
                    if let Some(request) = pending.last_mut() {
                        request.overdue = true;
                        last_error = Some(request.timeout_error(hedge_delay));
                        self.prefer_next(request.epoch);
                    }
                    if hedge_at < deadline {
                        continue;
                    }
                    break;
                }
            };
            let Completed { epoch, client, connection, was_idle, sent, result } = completed;
            let error = match result {
                Ok(value) => {
                    self.record_latency(sent);
                    in_doubt |= pending.iter().any(PendingRequest::was_sent);
                    pending
                        .iter()
                        .filter(|request| request.overdue)
                        .for_each(PendingRequest::discard_connection);
                    return Ok(Response { value, sent, in_doubt });
                }
                Err(error) => error,
            };
            match (error.outcome, client) {
                (_, Some(client))
                    if error.code.is_some_and(Code::needs_login) && logins_left > 0 =>
                {
                    (logins_left, tries_left) = (logins_left - 1, tries_left + 1);
                    // Any other client has been discarded, and its replacement logs in.
                    if connection.is_external() {
                        // The retry reports any authentication error. Without the box, this rarely
                        // used future would multiply the size of every call's future.
                        let _ = timeout_at(deadline, Box::pin(client.refresh_token())).await;
                    }
                }
                (Outcome::Rejected, _) => {
                    in_doubt |= pending.iter().any(PendingRequest::was_sent);
                    return Err(CallError { error, in_doubt });
                }
                (outcome, _) => {
                    in_doubt |= outcome == Outcome::Unknown;
                    if was_idle {
                        self.discard_idle();
                    }
                    self.prefer_next(epoch);
                }
            }
            last_error = Some(error);
        }
        for request in &pending {
            in_doubt |= request.was_sent();
            request.discard_connection();
        }
        let error = last_error.unwrap_or_else(|| {
            BackendError::not_sent("the request timed out before it was sent to etcd")
        });
        Err(CallError { error, in_doubt })
    }

    /// Closes all connections. Later calls use temporary ones.
    pub(crate) fn close(&self) {
        for endpoint in &self.endpoints {
            endpoint.close();
        }
    }
}

/// Whether a retry on the background connection would gain nothing: `connection` is that
/// connection, or it is open and its runtime runs a task within `limit`.
async fn is_driven(connection: &Connection, limit: Duration) -> bool {
    match connection.caller_runtime() {
        Some(runtime) => connection.has_responded() && runs_tasks(runtime, limit).await,
        None => true,
    }
}
