//! The background task, one per lease, that sends keep-alives and finally revokes the lease.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{LeaseKeepAliveStream, LeaseKeeper};
use lockkit_core::BootInstant;
use lockkit_core::support::{Backoff, Outcome};
use tokio::time;

use super::lease::{Action, ServerLease};
use super::quorum::Acknowledgement;
use crate::client::{Endpoints, Response};
use crate::error::{BackendError, Code, from_driver, lease_not_found, response_timeout};

/// Runs until `lease` has expired or been revoked.
pub(crate) async fn run(lease: Arc<ServerLease>, endpoints: Arc<Endpoints>) {
    let max_delay = (lease.ttl() / 12).clamp(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
    let backoff = Backoff::exponential(FIRST_RETRY_DELAY, max_delay);
    let mut task = KeepAliveTask { lease, endpoints, stream: None, backoff, retry_at: None };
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
    backoff: Backoff,
    retry_at: Option<BootInstant>,
}

/// A keep-alive stream to one endpoint.
struct Stream {
    requests: LeaseKeeper,
    responses: LeaseKeepAliveStream,
}

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(10);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Caps the default timeout of a keep-alive. A paused leader also stalls the streams to its
/// followers, and only a new stream reaches the next leader.
const MAX_DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);

impl KeepAliveTask {
    /// The timeout of one keep-alive. It is at least the timeout of the renewal that is waiting for
    /// the keep-alive.
    fn timeout(&self) -> Duration {
        self.lease.refresh_interval().min(MAX_DEFAULT_TIMEOUT).max(self.lease.caller_timeout())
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
        self.lease.record_error(error.to_string());
        self.retry_at = Some(BootInstant::now() + self.backoff.next_delay());
    }

    /// Succeeds if the current leader does not have the lease. A keep-alive cannot establish that:
    /// a deposed leader lacks the leases that its successor granted, and the driver hides the Raft
    /// term of that response.
    async fn confirm_loss(&self) -> Result<(), BackendError> {
        let (id, (_, epoch)) = (self.lease.id(), self.endpoints.preferred());
        let look_up = |client: Arc<etcd_client::Client>| async move {
            client.lease_client().time_to_live(id, None).await
        };
        let Response { value, sent, .. } = match self.endpoints.call(self.timeout(), look_up).await
        {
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

    /// Sends one keep-alive. The stream is kept only if that succeeds.
    async fn keep_alive(&mut self) -> Result<(), BackendError> {
        let (mut stream, timeout) = match self.stream.take() {
            // Leave time to try the next endpoint if this one does not respond.
            Some(stream) => (stream, self.endpoints.hedge_delay(self.timeout())),
            None => (self.open().await?, self.timeout()),
        };
        let keep_alive = time::timeout(timeout, stream.extend())
            .await
            .map_err(|_| response_timeout("etcd", timeout))??;
        if !self.lease.record_keep_alive(keep_alive) {
            return Err(BackendError::unknown(
                "the keep-alive was acknowledged by a deposed leader",
            ));
        }
        self.stream = Some(stream);
        Ok(())
    }

    /// Opens a stream to the preferred endpoint. The driver sends a keep-alive while doing so, but
    /// that keep-alive is not recorded, because the driver hides the Raft term of the response.
    async fn open(&mut self) -> Result<Stream, BackendError> {
        let (endpoint, epoch) = self.endpoints.preferred();
        let connection = endpoint.connection(None);
        let timeout = self.timeout();
        let id = self.lease.id();
        let mut generation = None;
        let open = async {
            let connected = connection.client().await?;
            generation = Some(connected.generation);
            let stream = connected.client.lease_client().keep_alive(id).await;
            let stream = stream.map_err(|error| from_driver(endpoint.name(), error));
            if stream.as_ref().is_err_and(|error| error.code == Some(Code::StaleAuthToken)) {
                // The retry reports any authentication error.
                let _ = connected.client.refresh_token().await;
            }
            stream
        };
        let connected = time::timeout(timeout, open)
            .await
            .unwrap_or_else(|_| Err(response_timeout(endpoint.name(), timeout)));
        match connected {
            Ok((requests, responses)) => Ok(Stream { requests, responses }),
            Err(error) => {
                if error.code != Some(Code::LeaseNotFound) {
                    self.endpoints.fail_over(epoch);
                }
                if let Some(generation) = generation.filter(|_| error.is_in_doubt()) {
                    connection.discard(generation);
                }
                Err(error)
            }
        }
    }

    async fn revoke(mut self) {
        self.stream = None;
        let id = self.lease.id();
        loop {
            let revoke = |client: Arc<etcd_client::Client>| async move {
                client.lease_client().revoke(id).await
            };
            match self.endpoints.call(self.timeout(), revoke).await {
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

impl Stream {
    async fn extend(&mut self) -> Result<Acknowledgement, BackendError> {
        let sent = BootInstant::now();
        let convert = |error| from_driver("the keep-alive stream", error);
        self.requests.keep_alive().await.map_err(convert)?;
        match self.responses.message().await.map_err(convert)? {
            Some(response) if response.ttl() > 0 => {
                Ok(Acknowledgement::new(sent, response.header()))
            }
            Some(_) => Err(lease_not_found()),
            None => Err(BackendError::unknown("etcd closed the keep-alive stream")),
        }
    }
}
