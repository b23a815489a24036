//! The background task, one per lease, that sends keep-alives and finally revokes the lease.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcd_client::{LeaseKeepAliveStream, LeaseKeeper, LeaseTimeToLiveResponse};
use lockkit_core::support::{Backoff, ErrorClass, Outcome, race};
use lockkit_core::{BootInstant, Deadline, Priority};
use tokio::time;

use super::lease::{Action, ServerLease};
use super::proxy;
use super::quorum::Acknowledgement;
use crate::client::{CallError, Endpoint, Endpoints, FromCluster, LeaderRoute, Response};
use crate::error::{BackendError, Code, from_driver, lease_not_found, response_timeout};

/// Runs until `lease` has expired or been revoked.
pub(crate) async fn run(lease: Arc<ServerLease>, endpoints: Arc<Endpoints>) {
    let max_delay = (lease.ttl() / 12).clamp(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
    let backoff = Backoff::exponential(FIRST_RETRY_DELAY, max_delay);
    let route = LeaderRoute::default();
    let mut task = KeepAliveTask { lease, endpoints, stream: None, route, backoff, retry_at: None };
    loop {
        let (at, extend) = match task.lease.next_action() {
            Action::Stop => return,
            Action::Revoke => return task.revoke().await,
            Action::CheckAt(at) => (at, false),
            Action::ExtendAt(at) => (task.retry_at.map_or(at, |retry_at| at.max(retry_at)), true),
        };
        let now = BootInstant::now();
        if now < at {
            // The next action may have changed even without a notification.
            let _ = time::timeout(at.since(now), task.lease.changed.notified()).await;
        } else if extend {
            task.extend().await;
        }
    }
}

struct KeepAliveTask {
    lease: Arc<ServerLease>,
    endpoints: Arc<Endpoints>,
    stream: Option<Stream>,
    /// Where the next new stream goes, until a keep-alive succeeds.
    route: LeaderRoute,
    backoff: Backoff,
    retry_at: Option<BootInstant>,
}

/// A keep-alive stream to one endpoint.
struct Stream {
    endpoint: Arc<Endpoint>,
    requests: LeaseKeeper,
    responses: LeaseKeepAliveStream,
}

/// Where one copy of a keep-alive is sent.
enum Target {
    Stream(Box<Stream>),
    /// On a new stream.
    Endpoint(Arc<Endpoint>),
}

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(10);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

impl KeepAliveTask {
    /// A response is of use for as long as the lease lasts.
    fn deadline(&self) -> Deadline {
        self.endpoints.core.deadline_for_ttl(self.lease.ttl(), self.lease.ttl())
    }

    async fn extend(&mut self) {
        let Err(mut error) = self.keep_alive().await else {
            self.backoff.reset();
            self.retry_at = None;
            return;
        };
        if error.code == Some(Code::LeaseNotFound) {
            match self.confirm_loss().await {
                Ok(()) => return self.lease.mark_lost(),
                Err(unconfirmed) => error = unconfirmed,
            }
        }
        self.lease.record_error(error);
        self.retry_at = Some(BootInstant::now() + self.backoff.next_delay());
    }

    /// Succeeds if the current leader does not have the lease. A keep-alive cannot establish that:
    /// a deposed leader lacks the leases that its successor granted, and the driver hides the Raft
    /// term of that response.
    async fn confirm_loss(&self) -> Result<(), BackendError> {
        let (_, epoch) = self.endpoints.preferred();
        let Response { value, sent, .. } = match self.look_up().await {
            Ok(response) => response,
            // No retry can succeed, and reporting a loss is always safe.
            Err(call) if call.error.outcome == Outcome::Rejected => return Ok(()),
            Err(call) => return Err(call.error),
        };
        if self.lease.is_from_deposed_leader(Acknowledgement::new(sent, value.header())) {
            self.endpoints.fail_over(epoch);
        } else if value.granted_ttl() == 0 {
            return Ok(());
        }
        Err(BackendError::unknown("the keep-alive reached a member with outdated leases"))
    }

    async fn look_up(&self) -> Result<Response<LeaseTimeToLiveResponse>, CallError> {
        let deadline = self.deadline().with_priority(Priority::Renewal);
        self.endpoints.look_up_lease(self.lease.id(), deadline).await
    }

    /// Sends one keep-alive, and copies on new streams while it is overdue. A paused leader also stalls
    /// the streams to its followers, and only a new stream reaches the next leader.
    async fn keep_alive(&mut self) -> Result<(), BackendError> {
        let deadline = self.deadline();
        let mut stream = self.stream.take();
        let mut route = mem::take(&mut self.route);
        let task = &*self;
        let send = |_| {
            let (target, epoch) = match stream.take() {
                Some(stream) => (Target::Stream(Box::new(stream)), None),
                None => {
                    let (endpoint, epoch) = route.advance(&task.endpoints);
                    (Target::Endpoint(endpoint), Some(epoch))
                }
            };
            async move { task.send_to(target, deadline).await.map(|stream| (stream, epoch)) }
        };
        let delay = self.endpoints.hedge_delay(deadline);
        let sent = deadline.limit(race(delay, delay, send)).await;
        self.route = route;
        let (stream, epoch) = sent.map_err(|_| response_timeout("etcd", deadline.timeout()))??;
        self.stream = stream;
        let route = mem::take(&mut self.route);
        if let Some(epoch) = epoch {
            route.finish(&self.endpoints, epoch);
        }
        Ok(())
    }

    /// Sends a keep-alive, and returns its stream if that can be used again.
    async fn send_to(
        &self,
        target: Target,
        deadline: Deadline,
    ) -> Result<Option<Stream>, BackendError> {
        let requested = BootInstant::now();
        let stream = match target {
            Target::Stream(stream) => Some(*stream),
            Target::Endpoint(endpoint) => self.open(endpoint, deadline).await?,
        };
        let Some(mut stream) = stream else {
            return self.verify_extension(requested).await.map(|()| None);
        };
        if !self.lease.record_keep_alive(stream.extend(&self.endpoints).await?) {
            return Err(deposed_leader());
        }
        Ok(Some(stream))
    }

    /// Records how long the lease lasts after a keep-alive that was `requested` from a proxy.
    async fn verify_extension(&self, requested: BootInstant) -> Result<(), BackendError> {
        let Response { value, sent, .. } = self.look_up().await.map_err(|call| call.error)?;
        if value.granted_ttl() == 0 {
            return Err(lease_not_found());
        }
        let elapsed = BootInstant::now().since(requested);
        let shortfall = proxy::shortfall(self.lease.ttl(), value.ttl(), elapsed)?;
        let lookup = Acknowledgement::new(sent, value.header());
        if self.lease.record_extension(lookup, shortfall) { Ok(()) } else { Err(deposed_leader()) }
    }

    /// Opens a stream to `endpoint`. The driver sends a keep-alive while doing so, but
    /// that keep-alive is not recorded, because the driver hides the Raft term of the response.
    ///
    /// Closes the stream again and returns `None` if the endpoint may be a [`proxy`], which would
    /// delay further responses and keep extending the lease by itself.
    async fn open(
        &self,
        endpoint: Arc<Endpoint>,
        deadline: Deadline,
    ) -> Result<Option<Stream>, BackendError> {
        let connection = &endpoint.connection;
        let is_proxy = AtomicBool::new(false);
        let open = async {
            let connected = connection.client().await?;
            let is_member = async {
                let result = proxy::is_grpc_proxy(&connected.client).await;
                is_proxy.store(matches!(result, Ok(true)), Ordering::Relaxed);
                Ok(matches!(result, Ok(false)))
            };
            let mut leases = connected.client.lease_client();
            let open = async { tokio::try_join!(leases.keep_alive(self.lease.id()), is_member) };
            let error = match connection.unless_dead(&connected, deadline, open).await? {
                Ok(((requests, responses), is_member)) => {
                    let endpoint = Arc::clone(&endpoint);
                    return Ok(is_member.then_some(Stream { endpoint, requests, responses }));
                }
                Err(error) => connection.on_error(endpoint.name(), error, connected.generation),
            };
            if error.class == ErrorClass::Permission {
                // The password or the certificate may have been rotated.
                connection.discard(connected.generation);
            }
            // Any other client has been discarded, and its replacement logs in.
            if error.code == Some(Code::StaleAuthToken) && connection.is_external() {
                // The retry reports any authentication error.
                let _ = connected.client.refresh_token().await;
            }
            Err(error)
        };
        let proxy_is_silent = async {
            time::sleep(self.endpoints.hedge_delay(deadline).max(deadline.op_timeout())).await;
            if !is_proxy.load(Ordering::Relaxed) {
                std::future::pending::<()>().await;
            }
            time::sleep(proxy::KEEP_ALIVE_DELAY).await;
        };
        tokio::select! {
            opened = open => opened,
            () = proxy_is_silent => Err(proxy::not_extended()),
        }
    }

    async fn revoke(mut self) {
        self.stream = None;
        let id = self.lease.id();
        loop {
            let revoke = |client: Arc<etcd_client::Client>| async move {
                client.lease_client().revoke(id).await
            };
            match self.endpoints.call(self.deadline(), revoke).await {
                Ok(_) => break,
                Err(error) if error.is_lease_not_found() => break,
                // Without keep-alives, the lease expires anyway.
                Err(_) if BootInstant::now() >= self.lease.expires_at() => break,
                Err(_) => time::sleep(self.backoff.next_delay()).await,
            }
        }
        self.lease.mark_revoked();
    }
}

fn deposed_leader() -> BackendError {
    BackendError::unknown("the keep-alive was acknowledged by a deposed leader")
}

impl Stream {
    async fn extend(&mut self, endpoints: &Endpoints) -> Result<Acknowledgement, BackendError> {
        let sent = BootInstant::now();
        let convert = |error| from_driver("the keep-alive stream", error);
        self.requests.keep_alive().await.map_err(convert)?;
        match self.responses.message().await.map_err(convert)? {
            Some(response) if response.ttl() > 0 => {
                // A cluster that was restored from a snapshot has copies of the leases.
                endpoints.identity.verify(self.endpoint.name(), response.cluster_id())?;
                Ok(Acknowledgement::new(sent, response.header()))
            }
            Some(_) => Err(lease_not_found()),
            None => Err(BackendError::unknown("etcd closed the keep-alive stream")),
        }
    }
}
