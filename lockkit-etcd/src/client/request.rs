//! One copy of a hedged request, sent to one endpoint.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use etcd_client::{Client, Error as EtcdError};
use lockkit_core::{BootInstant, Deadline, until_handed_off};

use super::endpoint::Endpoint;
use super::identity::{ClusterIdentity, FromCluster};
use crate::error::{BackendError, Code, connect_timeout, response_timeout};

/// The driver client, if connecting succeeded, and the result of the request.
type RequestOutput<T> = (Option<Arc<Client>>, Result<T, BackendError>);

pub(super) struct PendingRequest<'a, T> {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) epoch: usize,
    /// Whether the connection was idle when the request started.
    was_idle: bool,
    /// When the request was sent, in nanoseconds since boot. Zero while still connecting.
    sent: Arc<AtomicU64>,
    future: Pin<Box<dyn Future<Output = RequestOutput<T>> + Send + 'a>>,
}

pub(super) struct Completed<T> {
    pub(super) epoch: usize,
    pub(super) client: Option<Arc<Client>>,
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) was_idle: bool,
    pub(super) sent: BootInstant,
    pub(super) result: Result<T, BackendError>,
}

impl<'a, T> PendingRequest<'a, T> {
    pub(super) fn new<F>(
        (endpoint, epoch): (Arc<Endpoint>, usize),
        deadline: Deadline,
        identity: &'a ClusterIdentity,
        send: &'a (impl Fn(Arc<Client>) -> F + Send + Sync),
    ) -> Self
    where
        T: FromCluster,
        F: Future<Output = Result<T, EtcdError>> + Send + 'a,
    {
        let sent = Arc::new(AtomicU64::new(0));
        let was_idle = endpoint.connection.is_idle();
        let future = {
            let endpoint = Arc::clone(&endpoint);
            let sent = Arc::clone(&sent);
            async move {
                let connection = &endpoint.connection;
                let connected = match connection.client().await {
                    Ok(connected) => connected,
                    Err(error) => return (None, Err(error)),
                };
                sent.store(BootInstant::now().as_nanos(), Ordering::Release);
                let client = Arc::clone(&connected.client);
                let name = endpoint.name();
                let mut request = pin!(send(Arc::clone(&client)));
                // Most requests complete in the caller's task, and then need no timer.
                let result = match until_handed_off(request.as_mut()).await {
                    Some(result) => Ok(result),
                    None => Box::pin(connection.unless_dead(&connected, deadline, request)).await,
                };
                let error = match result {
                    Err(dead) => dead,
                    Ok(Ok(response)) => {
                        connected.confirm();
                        let verified = identity.verify(name, response.cluster_id());
                        return (Some(client), verified.map(|()| response));
                    }
                    Ok(Err(error)) => connection.on_error(name, error, connected.generation),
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
        Self { endpoint, epoch, was_idle, sent, future: Box::pin(future) }
    }

    pub(super) fn was_sent(&self) -> bool {
        self.sent.load(Ordering::Acquire) > 0
    }

    pub(super) fn timeout_error(&self, waited: Duration) -> BackendError {
        let name = self.endpoint.name();
        if self.was_sent() { response_timeout(name, waited) } else { connect_timeout(name, waited) }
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
                let PendingRequest { epoch, sent, endpoint, was_idle, .. } = pending.remove(index);
                if result.is_ok() {
                    endpoint.connection.record_response();
                }
                let sent = BootInstant::from_nanos(sent.load(Ordering::Acquire));
                return Poll::Ready(Some(Completed {
                    epoch,
                    client,
                    endpoint,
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
