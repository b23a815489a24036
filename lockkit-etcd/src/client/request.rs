//! One copy of a hedged request, sent to one endpoint.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use etcd_client::{Client, Error as EtcdError};
use lockkit_core::BootInstant;
use tokio::runtime::Handle;

use super::connection::Connection;
use super::endpoint::Endpoint;
use super::identity::{ClusterIdentity, FromCluster};
use crate::error::{BackendError, Code, connect_timeout, response_timeout};

/// The driver client, if connecting succeeded, and the result of the request.
type RequestOutput<T> = (Option<Arc<Client>>, Result<T, BackendError>);

pub(super) struct PendingRequest<'a, T> {
    endpoint: Arc<Endpoint>,
    pub(super) connection: Arc<Connection>,
    pub(super) epoch: usize,
    /// Whether the hedge delay has passed without a response.
    pub(super) overdue: bool,
    /// Whether the connection was idle when the request started.
    pub(super) was_idle: bool,
    /// When the request was sent, in nanoseconds since boot. Zero while still connecting.
    sent: Arc<AtomicU64>,
    /// The generation of the driver client that sent the request.
    generation: Arc<AtomicU64>,
    future: Pin<Box<dyn Future<Output = RequestOutput<T>> + Send + 'a>>,
}

pub(super) struct Completed<T> {
    pub(super) epoch: usize,
    pub(super) client: Option<Arc<Client>>,
    pub(super) connection: Arc<Connection>,
    pub(super) was_idle: bool,
    pub(super) sent: BootInstant,
    pub(super) result: Result<T, BackendError>,
}

impl<'a, T> PendingRequest<'a, T> {
    pub(super) fn new<F>(
        (endpoint, epoch): (Arc<Endpoint>, usize),
        caller_runtime: Option<&Handle>,
        identity: &'a ClusterIdentity,
        send: &'a (impl Fn(Arc<Client>) -> F + Send + Sync),
    ) -> Self
    where
        T: FromCluster,
        F: Future<Output = Result<T, EtcdError>> + Send + 'a,
    {
        let (sent, generation) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let connection = endpoint.connection(caller_runtime);
        let was_idle = connection.is_idle();
        let future = {
            let (endpoint, connection) = (Arc::clone(&endpoint), Arc::clone(&connection));
            let (sent, generation) = (Arc::clone(&sent), Arc::clone(&generation));
            async move {
                let connected = match connection.client().await {
                    Ok(connected) => connected,
                    Err(error) => return (None, Err(error)),
                };
                generation.store(connected.generation, Ordering::Release);
                sent.store(BootInstant::now().as_nanos(), Ordering::Release);
                let (client, name) = (connected.client, endpoint.name());
                let error = match send(Arc::clone(&client)).await {
                    Ok(response) => {
                        let verified = identity.verify(name, response.cluster_id());
                        return (Some(client), verified.map(|()| response));
                    }
                    Err(error) => connection.on_error(name, error, connected.generation),
                };
                let foreign = match error.code {
                    Some(Code::LeaseNotFound) if identity.has_several_hosts() => {
                        // Boxed, because this rarely used future would enlarge every request.
                        Box::pin(verify_host(&client, name, identity)).await.err()
                    }
                    _ => None,
                };
                (Some(client), Err(foreign.unwrap_or(error)))
            }
        };
        let (overdue, future) = (false, Box::pin(future));
        Self { endpoint, connection, epoch, overdue, was_idle, sent, generation, future }
    }

    pub(super) fn was_sent(&self) -> bool {
        self.sent.load(Ordering::Acquire) > 0
    }

    /// Whether the request was sent on an idle connection that has received nothing since.
    pub(super) fn is_on_stale_connection(&self) -> bool {
        self.was_idle
            && self.was_sent()
            && !self.connection.is_alive(self.generation.load(Ordering::Acquire))
    }

    pub(super) fn timeout_error(&self, waited: Duration) -> BackendError {
        let name = self.endpoint.name();
        if self.was_sent() { response_timeout(name, waited) } else { connect_timeout(name, waited) }
    }

    /// Discards the connection of a request that never received a response.
    pub(super) fn discard_connection(&self) {
        if self.was_sent() {
            self.connection.discard(self.generation.load(Ordering::Acquire));
        }
    }
}

/// Fails if `host` turns out to belong to another cluster, which never had this client's leases. Its
/// error does not reveal that, because errors carry no cluster ID.
async fn verify_host(
    client: &Client,
    host: &str,
    identity: &ClusterIdentity,
) -> Result<(), BackendError> {
    let status = client.maintenance_client().status().await;
    identity.verify(host, status.map_or(0, |status| status.cluster_id()))
}

/// Removes and returns the first request that completes, or `None` if none is pending.
pub(super) async fn next_completed<T>(
    pending: &mut Vec<PendingRequest<'_, T>>,
) -> Option<Completed<T>> {
    poll_fn(|cx| {
        if pending.is_empty() {
            return Poll::Ready(None);
        }
        for index in 0..pending.len() {
            if let Poll::Ready((client, result)) = pending[index].future.as_mut().poll(cx) {
                let PendingRequest { epoch, sent, connection, was_idle, .. } =
                    pending.remove(index);
                if result.is_ok() {
                    connection.record_response();
                }
                let sent = BootInstant::from_nanos(sent.load(Ordering::Acquire));
                return Poll::Ready(Some(Completed {
                    epoch,
                    client,
                    connection,
                    was_idle,
                    sent,
                    result,
                }));
            }
        }
        Poll::Pending
    })
    .await
}
